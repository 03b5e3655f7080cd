//! The claims table against its rules and against a naive model.

#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};

use ankusa_wal::hash_index::{Compact, Index, Tuning};
use proptest::prelude::*;

use super::*;

fn key(n: u8) -> KeyHash {
    KeyHash([n; 16])
}
fn id(n: u8) -> HookId {
    HookId([n; 16])
}
fn ticket(number: u64) -> Ticket {
    Ticket { core: 0, number }
}

/// Request `n` claims the first key.
fn claim(claims: &mut Claims, n: u8, now_s: u32) -> Option<Answer> {
    claims.claim(key(1), id(n), ticket(n.into()), now_s)
}

fn reply(n: u8, answer: Answer) -> Reply {
    Reply {
        to: ticket(n.into()),
        id: id(n),
        answer,
    }
}

#[test]
fn two_equal_keys_at_once_give_one_grant_and_the_second_hears_the_first_id() {
    let mut claims = Claims::new(10);
    let mut out = Vec::new();
    assert_eq!(claim(&mut claims, 1, 0), Some(Answer::Granted));
    assert_eq!(claim(&mut claims, 2, 0), None);
    assert!(claims.promote(key(1), id(1), 100, 0, &mut out));
    assert_eq!(out, [reply(2, Answer::Duplicate(id(1)))]);
    assert_eq!(claim(&mut claims, 3, 99), Some(Answer::Duplicate(id(1))));
    assert_eq!(claim(&mut claims, 4, 100), Some(Answer::Granted), "expired");
}

#[test]
fn a_release_hands_the_key_to_the_first_waiter_and_the_rest_go_on_waiting() {
    let mut claims = Claims::new(10);
    let mut out = Vec::new();
    claim(&mut claims, 1, 0);
    claim(&mut claims, 2, 0);
    claim(&mut claims, 3, 0);
    claims.release(key(1), id(1), &mut out);
    assert_eq!(out, [reply(2, Answer::Granted)]);
    out.clear();
    claims.release(key(1), id(1), &mut out);
    assert!(out.is_empty(), "only the holder releases");
    claims.promote(key(1), id(2), 50, 0, &mut out);
    assert_eq!(out, [reply(3, Answer::Duplicate(id(2)))]);
}

#[test]
fn a_cancelled_waiter_is_never_granted() {
    let mut claims = Claims::new(10);
    let mut out = Vec::new();
    claim(&mut claims, 1, 0);
    claim(&mut claims, 2, 0);
    claims.cancel(key(1), ticket(2));
    claims.release(key(1), id(1), &mut out);
    assert!(out.is_empty());
    assert_eq!(claims.pending_count(), 0);
}

#[test]
fn a_carried_claim_answers_waiters_and_newcomers_and_is_never_a_duplicate() {
    let mut claims = Claims::new(10);
    let mut out = Vec::new();
    claim(&mut claims, 1, 0);
    claim(&mut claims, 2, 0);
    claims.carry(key(1), id(1), &mut out);
    assert_eq!(out, [reply(2, Answer::Carried(id(1)))]);
    assert_eq!(claim(&mut claims, 3, 0), Some(Answer::Carried(id(1))));
    out.clear();
    assert!(claims.promote(key(1), id(1), 9, 0, &mut out));
    assert_eq!(claim(&mut claims, 4, 0), Some(Answer::Duplicate(id(1))));
}

#[test]
fn a_late_promotion_never_overwrites_another_holder() {
    let mut claims = Claims::new(10);
    let mut out = Vec::new();
    claim(&mut claims, 1, 0);
    claims.release(key(1), id(1), &mut out);
    claim(&mut claims, 2, 0);
    assert!(
        !claims.promote(key(1), id(1), 9, 0, &mut out),
        "pending under another id"
    );
    claims.promote(key(1), id(2), 9, 0, &mut out);
    assert!(
        !claims.promote(key(1), id(1), 9, 0, &mut out),
        "promoted under another id"
    );
    assert_eq!(claim(&mut claims, 3, 0), Some(Answer::Duplicate(id(2))));
}

#[test]
fn waiters_of_one_key_have_a_ceiling() {
    let mut claims = Claims::new(10);
    claims.claim(key(1), id(1), ticket(0), 0);
    for n in 0..WAITERS_MAX as u64 {
        assert_eq!(claims.claim(key(1), id(2), ticket(n + 1), 0), None);
    }
    assert_eq!(
        claims.claim(key(1), id(2), ticket(9999), 0),
        Some(Answer::Crowded)
    );
}

/// Distributes values as evenly as a keyed hash (splitmix64).
fn hash(n: u64) -> u64 {
    let mut hash = n.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    hash ^ (hash >> 31)
}

fn wide_key(n: u64) -> KeyHash {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&n.to_le_bytes());
    key[8..].copy_from_slice(&hash(n).to_le_bytes());
    KeyHash(key)
}

#[test]
fn a_key_costs_at_most_46_bytes_at_every_size_from_100_000_to_half_a_million() {
    let mut worst = 0.0f64;
    let mut table = KeyTable::new(10_000_000);
    for n in 1..=500_000 {
        table.insert(wide_key(n), id(1), 10, 0);
        if n >= 100_000 && n % 100 == 0 {
            worst = worst.max(table.memory_bytes() as f64 / table.len() as f64);
        }
    }
    assert!(worst <= 46.0, "{worst}");
}

#[test]
fn a_reservation_keeps_all_keys_and_an_excessive_one_is_freed() {
    const KEYS: u64 = 100_000;
    for (reserved, bytes_max) in [(KEYS, 46), (8 * KEYS, 48)] {
        let mut table = KeyTable::new(10_000_000);
        for n in 0..KEYS {
            if n == 5_000 {
                table.reserve((reserved - n) as usize);
            }
            table.insert(wide_key(n), id(1), 10, 0);
        }
        table.shrink();
        assert!((0..KEYS).all(|n| table.get(wide_key(n), 0) == Some(id(1))));
        let bytes = table.memory_bytes() / table.len();
        assert!(bytes <= bytes_max, "{bytes} bytes with {reserved} reserved");
    }
}

#[test]
#[ignore = "slow"]
fn no_insert_or_removal_moves_more_than_one_small_table_up_to_two_million_keys_and_back() {
    const KEYS: u32 = 2_000_000;
    let moved = Cell::new(0);
    let hash_of = |position: u32| {
        moved.set(moved.get() + 1);
        hash(position.into())
    };
    let mut index = Index::<Compact>::default();
    let (mut worst, mut worst_bytes) = (0, 0.0f64);
    for position in 0..KEYS {
        index.insert(hash(position.into()), position, hash_of);
        worst = worst.max(moved.take());
        if position >= 100_000 {
            worst_bytes = worst_bytes.max(index.memory_bytes() as f64 / index.len() as f64);
        }
    }
    assert!(
        worst <= Compact::TABLE_ENTRIES_MAX,
        "{worst} moved in one insert"
    );
    assert!(worst_bytes <= 9.0, "{worst_bytes} bytes an entry");
    for position in 0..KEYS {
        let is_it = |p| p == position;
        let found = index.remove(hash(position.into()), is_it, hash_of);
        assert_eq!(found, Some(position));
        worst = worst.max(moved.take());
    }
    assert!(
        worst <= Compact::TABLE_ENTRIES_MAX,
        "{worst} moved in one removal"
    );
    assert_eq!(index.len(), 0);
    assert!(index.memory_bytes() < KEYS as usize / 4);
}

#[derive(Clone, Debug)]
enum Op {
    /// Inserts a run of keys: the first key, their number and their TTL.
    Insert(u64, u64, u32),
    Remove(u64, u64),
    Sweep(usize),
    Tick(u32),
}

const KEYS: u64 = 6000;

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (0..KEYS, 1..2000u64, 1u32..30).prop_map(|(k, n, t)| Op::Insert(k, n, t)),
        2 => (0..KEYS, 1..2000u64).prop_map(|(k, n)| Op::Remove(k, n)),
        2 => (0usize..5000).prop_map(Op::Sweep),
        2 => (0u32..10).prop_map(Op::Tick),
    ]
}

/// The live keys, each with its insertion order, hook and expiry.
#[derive(Default)]
struct Model {
    rows: HashMap<u64, (u64, HookId, u32)>,
    order: BTreeMap<u64, u64>,
    written: u64,
}

impl Model {
    fn remove(&mut self, key: u64) {
        if let Some((written, ..)) = self.rows.remove(&key) {
            self.order.remove(&written);
        }
    }

    fn insert(&mut self, key: u64, id: HookId, expiry_s: u32) {
        self.remove(key);
        self.written += 1;
        self.rows.insert(key, (self.written, id, expiry_s));
        self.order.insert(self.written, key);
    }

    fn evict_oldest_live(&mut self, now_s: u32) {
        while let Some((_, key)) = self.order.pop_first() {
            if self.rows.remove(&key).unwrap().2 > now_s {
                return;
            }
        }
        panic!("no live key to evict");
    }

    fn get(&self, key: u64, now_s: u32) -> Option<HookId> {
        let (_, id, expiry_s) = *self.rows.get(&key)?;
        (expiry_s > now_s).then_some(id)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn loading_in_batches_equals_restoring_row_by_row(
        keys_max in prop_oneof![Just(16), Just(1500), Just(KEYS as usize)],
        // Runs of keys with one hook and expiry. 0 removes a key, and 3 has expired.
        runs in proptest::collection::vec(
            (0..KEYS, 1..1500u64, 0..4u8, prop_oneof![Just(0), Just(3), Just(10), Just(20)]),
            0..12,
        ),
    ) {
        let (mut batched, mut single) = (Claims::new(keys_max), Claims::new(keys_max));
        let mut loader = loader::Loader::default();
        for (first, count, hook, expiry_s) in runs {
            for key in (first..KEYS.min(first + count)).map(wide_key) {
                loader.push(&mut batched, (key, id(hook), expiry_s), 5);
                single.restore(key, id(hook), expiry_s, 5);
            }
        }
        loader.flush(&mut batched);
        prop_assert_eq!(batched.key_count(), single.key_count());
        prop_assert_eq!(batched.evicted_count(), single.evicted_count());
        for (key, now_s) in (0..KEYS).map(wide_key).flat_map(|key| [(key, 5), (key, 15)]) {
            prop_assert_eq!(batched.rows.get(key, now_s), single.rows.get(key, now_s));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn the_key_table_behaves_like_a_map_whose_oldest_live_key_goes_at_the_ceiling(
        keys_max in prop_oneof![Just(16), Just(1500), Just(KEYS as usize)],
        ops in proptest::collection::vec(op(), 0..40),
    ) {
        let mut table = KeyTable::new(keys_max);
        let mut model = Model::default();
        let mut now = 1u32;
        for (n, op) in ops.into_iter().enumerate() {
            match op {
                Op::Insert(first, count, ttl) => {
                    for key in first..(first + count).min(KEYS) {
                        let evicted = table.evicted_count();
                        table.insert(wide_key(key), id(n as u8), now + ttl, now);
                        model.remove(key);
                        if table.evicted_count() > evicted {
                            model.evict_oldest_live(now);
                        }
                        model.insert(key, id(n as u8), now + ttl);
                    }
                }
                Op::Remove(first, count) => {
                    for key in first..(first + count).min(KEYS) {
                        table.remove(wide_key(key));
                        model.remove(key);
                    }
                }
                Op::Sweep(n) => table.sweep(now, n),
                Op::Tick(n) => now += n,
            }
            prop_assert!(table.len() <= keys_max);
            for key in 0..KEYS {
                prop_assert_eq!(table.get(wide_key(key), now), model.get(key, now));
            }
        }
        // After all keys expire, only the minimal index remains.
        for _ in 0..20 {
            table.sweep(u32::MAX, 1000);
        }
        prop_assert!(table.is_empty());
        prop_assert!(table.memory_bytes() < 4096);
    }
}

#[test]
#[ignore = "slow"]
fn keys_that_outlive_their_neighbours_cost_no_more_and_expired_ones_go_without_a_sweep() {
    let mut table = KeyTable::new(10_000_000);
    let mut worst = 0.0f64;
    for n in 0..1_000_000 {
        let now_s = (n / 1000) as u32;
        let ttl_s = if n % 2 == 0 { 50 } else { 400 };
        table.insert(wide_key(n), id(1), now_s + ttl_s, now_s);
        if n > 100_000 && n % 100 == 0 {
            worst = worst.max(table.memory_bytes() as f64 / table.len() as f64);
        }
    }
    assert!(worst <= 48.0, "{worst} bytes a key");
    let live = 1000 * (50 + 400) / 2;
    assert!(table.len() < live * 4 / 3, "{} keys held", table.len());
}

#[test]
fn at_the_ceiling_the_key_written_longest_ago_goes_and_one_written_again_drops_no_other() {
    let mut table = KeyTable::new(3);
    for n in 1..=3 {
        table.insert(key(n), id(n), 100, 0);
    }
    table.insert(key(1), id(4), 100, 0);
    assert_eq!(table.evicted_count(), 0);
    table.insert(key(5), id(5), 100, 0);
    let held = (1..=5).filter(|n| table.get(key(*n), 0).is_some());
    assert_eq!(held.collect::<Vec<_>>(), [1, 3, 5]);
}

#[test]
fn rows_that_expire_behind_one_that_lives_long_give_their_memory_back() {
    let long = KeyHash([0xFF; 16]);
    let mut table = KeyTable::new(1_000_000);
    table.insert(long, id(1), u32::MAX, 0);
    let mut most = 0;
    for now_s in 0..300_000u32 {
        let mut key = [0; 16];
        key[..4].copy_from_slice(&now_s.to_le_bytes());
        key[8..12].copy_from_slice(&now_s.wrapping_mul(0x9E37_79B9).to_le_bytes());
        table.insert(KeyHash(key), id(2), now_s + 10, now_s);
        table.sweep(now_s, 16);
        most = most.max(table.memory_bytes());
    }
    assert_eq!(table.get(long, 300_000), Some(id(1)), "the long-lived one");
    assert!(most < 1 << 20, "{most} bytes for a dozen live rows");
}

#[test]
fn a_claim_given_up_frees_its_key_pending_or_promoted_and_no_other_hooks() {
    let mut claims = Claims::new(10);
    let mut out = Vec::new();
    claim(&mut claims, 1, 0);
    claims.give_up(key(1), id(2), 0, &mut out);
    assert_eq!(claims.pending_count(), 1, "another's");
    claims.give_up(key(1), id(1), 0, &mut out);
    assert_eq!(claims.pending_count(), 0);
    claims.restore(key(1), id(1), 100, 0);
    claims.give_up(key(1), id(2), 0, &mut out);
    assert_eq!(claim(&mut claims, 3, 0), Some(Answer::Duplicate(id(1))));
    claims.give_up(key(1), id(1), 0, &mut out);
    assert_eq!(claim(&mut claims, 3, 0), Some(Answer::Granted));
}

/// A hook that the intake log rejected permanently gave up its key, and the retry was acknowledged under a
/// new id. The next startup reads both rows in any order, and the rejected hook gives up its key again.
#[test]
fn a_hook_given_up_at_a_boot_does_not_take_the_key_of_its_successor_with_it() {
    for order in [[1, 2], [2, 1]] {
        let mut claims = Claims::new(10);
        for n in order {
            claims.restore(key(1), id(n), 100, 0);
        }
        claims.give_up(key(1), id(1), 0, &mut Vec::new());
        assert_eq!(claim(&mut claims, 3, 0), Some(Answer::Duplicate(id(2))));
    }
}

#[test]
fn a_row_that_says_gone_frees_the_key_of_its_own_hook_only() {
    let mut claims = Claims::new(10);
    claims.restore(key(1), id(1), 100, 0);
    claims.restore(key(1), id(1), 0, 0);
    claims.restore(key(2), id(1), 100, 0);
    claims.restore(key(2), id(2), 100, 0);
    claims.restore(key(2), id(1), 0, 0);
    assert_eq!(claims.key_count(), 1, "the second key is the newer hook's");
    // A recovery writes the row again, which restores the key.
    claims.restore(key(1), id(1), 100, 0);
    assert_eq!(claims.key_count(), 2);
}

#[test]
fn the_largest_tenant_loses_its_oldest_keys_after_those_from_before_the_start() {
    let key = |n: u32| {
        KeyHash(
            u128::from(n)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835)
                .to_le_bytes(),
        )
    };
    let id = |n: u32| HookId(u128::from(n).to_be_bytes());
    // Restored keys, a small tenant, and two large ones at different rates. Every fifth key expires early.
    let tenant = |n: u32| match n {
        0..5000 => 0,
        5000..5100 => 1,
        _ => 2 + u32::from(n.is_multiple_of(4)),
    };
    let mut table = KeyTable::new(8000);
    for n in 0..60_000 {
        let expiry_s = if n % 5 == 0 { n + 10 } else { 100_000 };
        table.insert_for(SourceTag(tenant(n) << 16), key(n), id(n), expiry_s, n);
        assert!(table.len() <= 8000);
    }
    for (own, expected) in [(0, 0..1), (1, 80..81), (2, 3400..4300), (3, 3400..4300)] {
        let keys = (0..60_000).filter(|n| n % 5 != 0 && tenant(*n) == own);
        let kept = Vec::from_iter(keys.map(|n| table.get(key(n), 60_000) == Some(id(n))));
        let count = kept.iter().filter(|is_kept| **is_kept).count();
        assert!(
            kept.is_sorted() && expected.contains(&count),
            "{own}: {count}"
        );
    }
    (0..2).for_each(|_| table.sweep(100_000, 100_000));
    assert!(table.is_empty());
}

#[test]
fn busy_sources_evict_neither_a_quiet_source_nor_a_smaller_tenant() {
    let key = |n: u32| {
        KeyHash(crate::claims::hash::dedupe_hash(
            &[0; 16],
            b"",
            b"",
            &n.to_le_bytes(),
        ))
    };
    let mut table = KeyTable::new(1000);
    for n in 0..5000_u32 {
        let source = match n {
            0 => SourceTag::of([b"large", b"quiet"]),
            1..400 => SourceTag::of([b"small", b"only"]),
            _ => SourceTag::of([b"large", &[n as u8 % 8]]),
        };
        table.insert_for(source, key(n), HookId(u128::from(n).to_be_bytes()), 9, 0);
    }
    assert_eq!(
        (0..5000).find(|n| table.get(key(*n), 0).is_none()),
        Some(400)
    );
}

#[test]
fn repeated_and_removed_keys_of_several_shards_evict_no_other_key() {
    for removed in [None, Some(7)] {
        let mut claims = Claims::new(2500);
        let mut loader = loader::Loader::mixed();
        for (count, hook) in [(2500, 1), (500, 2), (100, 0)] {
            for key in (0..count).map(wide_key) {
                loader.push(&mut claims, (key, id(hook), 10), 5);
            }
        }
        if let Some(key) = removed {
            loader.push(&mut claims, (wide_key(key), id(2), 0), 5);
        }
        loader.sort(&mut claims);
        assert_eq!(claims.evicted_count(), 0);
        for key in 0..2500 {
            let newest = id(if key < 500 { 2 } else { 1 });
            assert_eq!(
                claims.rows.get(wide_key(key), 5),
                (Some(key) != removed).then_some(newest)
            );
        }
    }
}
