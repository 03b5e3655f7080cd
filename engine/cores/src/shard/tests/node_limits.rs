//! Eight shards on simulated disks that share the node's limits.

use ankusa_limits::budget::{Amount, Lease, Resource};
use ankusa_wal::{DedupeRow, Record, Refusal, Store, TaskClass};

use super::*;
use crate::shard::dedupe_files::DedupeFiles;

/// Shards that do not deliver. The commit queue holds 100 hooks or 1 MiB.
fn node(live_max: u64) -> (Vec<Rig>, Arc<Budgets>) {
    let budgets = Budgets::new(8);
    let rigs: Vec<Rig> = (0..8).map(|_| rig()).collect();
    for rig in &rigs {
        rig.shard.share_limits(&budgets, live_max);
        rig.shard.dispatch.begin_stop();
    }
    (rigs, budgets)
}

/// Queues hooks until one is rejected.
fn fill(rig: &Rig, bytes: usize) -> usize {
    let submit = |n: &u8| {
        rig.shard
            .commit
            .submit(post_of(*n, bytes, rig.sink), rig.host.mono_us())
    };
    (0..=255).take_while(|n| submit(n).is_ok()).count()
}

#[test]
fn one_shard_fills_the_queue_and_live_hooks_count_while_queued() {
    let (rigs, _) = node(130);
    assert_eq!((fill(&rigs[0], 10), fill(&rigs[1], 10)), (100, 0));
    rigs[0].run_ms(500);
    assert_eq!(fill(&rigs[1], 10), 30);
    assert!(
        rigs.iter()
            .all(|rig| rig.shard.commit.admit() == Err(Refusal::Full))
    );
    let (rigs, _) = node(130);
    assert_eq!((fill(&rigs[2], 100_000), fill(&rigs[3], 100_000)), (10, 0));
}

#[test]
fn a_tenant_backlog_counts_a_hook_once_and_forgets_a_rolled_back_one() {
    let (rigs, budgets) = node(130);
    let backlog = budgets.get(Resource::TenantBacklog(b"t"[..].into()));
    rigs[1].run_ms(500);
    rigs[1].syncs_meet(&[Fault::Error(libc::EIO, Fate::Lost)]);
    for rig in &rigs[..2] {
        let mut reservation = Lease::new(Arc::clone(&backlog));
        assert!(reservation.take(Amount::new(1, 600)));
        rig.post(1);
        rig.shard.commit.hold_until_stored(reservation);
    }
    rigs[0].run_ms(500);
    assert_eq!(backlog.used().count, 2);
    rigs[1].run_ms(500);
    let stored = rigs[0].shard.store.state().live_bytes();
    assert_eq!(backlog.used(), Amount::new(1, stored));
}

#[test]
fn dedupe_rows_follow_the_traffic_from_one_shard_to_another() {
    const FILE_ROWS: u64 = 1_500;
    let world = SimWorld::new(1).in_order();
    let host: Rc<dyn Host> = world.host();
    let budgets = Budgets::new(8);
    let files = DedupeFiles::new(&budgets, 3 * FILE_ROWS);
    let open = |shard| {
        let config = StoreConfig {
            shard: ShardId(shard),
            segment_bytes: 1 << 20,
            group_bytes_max: 256 << 10,
            group_records_max: 4096,
            min_free_bytes: 0,
            dedupe_keys_max: 3 * FILE_ROWS,
            ..StoreConfig::default()
        };
        let disk = SimDisk::new(&world, SimDiskConfig::new(1));
        let (store, _) = world
            .block_on(Store::open(disk, host.clone(), config))
            .unwrap()
            .unwrap();
        let trim = files.clone().trim(host.clone(), store.clone());
        host.spawn(TaskClass::Maintenance, Box::pin(trim));
        store
    };
    let stores = [open(0), open(1)];
    let write_file = |store: &Store<SimDisk>, number: u64| {
        let mut group = store.try_begin_with(200 << 10, 0).unwrap();
        for n in number * FILE_ROWS..(number + 1) * FILE_ROWS {
            let hash = u128::from(n + 1).to_le_bytes();
            let row = DedupeRow {
                hash,
                id: HookId(hash),
                seq: Seq(n),
                expires_at_s: (1 << 31) + n,
            };
            group.record(Record::Dedupe(row));
        }
        store.submit(group);
        world
            .block_on(std::future::poll_fn(|cx| store.poll_settled(cx)))
            .unwrap();
        world.block_on(store.checkpoint()).unwrap().unwrap();
        world.run_for(Duration::from_secs(5));
    };
    let dropped = || {
        stores
            .each_ref()
            .map(|store| store.stats().dedupe_rows_dropped)
    };
    (0..3).for_each(|number| write_file(&stores[1], number));
    assert_eq!(dropped(), [0, 0]);
    (3..6).for_each(|number| write_file(&stores[0], number));
    assert_eq!(dropped(), [0, 2 * FILE_ROWS]);
}
