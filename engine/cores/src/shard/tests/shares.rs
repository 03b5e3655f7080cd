//! A shard's share of the node's limits.

use super::*;

fn shares(max_live_hooks: u64, shards: u16, cores: usize) -> (u64, u64) {
    let mut config = Config::tryout();
    config.wal.max_live_hooks = max_live_hooks;
    config.dedupe.max_keys = max_live_hooks;
    let facts = StoreFacts::fresh(shards);
    let store = store_config(&config, &facts, ShardId(0), cores);
    (store.max_live_hooks, store.dedupe_keys_max)
}

#[test]
fn limits_are_shared_by_the_shards_that_take_hooks() {
    assert_eq!(shares(16_000_000, 16, 2), (8_000_000, 8_000_000));
    assert_eq!(shares(16_000_000, 16, 16), (1_000_000, 1_000_000));
    assert_eq!(shares(1, 4, 4), (1, 1));
}

/// A full hook table aborts the process. At any configurable limit, the table must also have room for the
/// hooks that were admitted before the limit was noticed.
#[test]
fn no_accepted_limit_fills_the_table_of_a_shard() {
    let most = 1_000_000_000;
    let (hooks, keys) = shares(most, 1, 1);
    assert_eq!(keys, most);
    // The most that `queue.max_records`, `intake.pending.max_records` and the groups may hold.
    let taken_in = 10_000_000 + 10_000_000 + 6 * 65_536;
    assert!(hooks + taken_in <= u64::from(ankusa_wal::state::HOOKS_MAX));
}
