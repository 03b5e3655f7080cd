//! Checks that every mutation (deliberate bug) is detected by a test scenario.
//!
//! Each scenario must pass without its mutation and fail with it. Otherwise it proves nothing.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::*;
use crate::disk::sim::{CrashMode, Fate, Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig};
use crate::mutations::Mutation;
use crate::sim::SimWorld;
use crate::{Delivery, DeliveryState, HookExtra, Outcome, Record, SinkNo, Store, mutations};

/// The scenario that detects each mutation.
const NOTICED_BY: &[(Mutation, fn())] = &[
    (
        Mutation::AckBeforeOtherSyncs,
        super::shared_cache::a_failed_flush_fences_every_shard_whose_write_it_lost,
    ),
    (
        Mutation::FailureEndsDelivery,
        a_hook_outlives_failed_attempts,
    ),
    (Mutation::AckBeforeSync, an_ack_outlives_a_power_cut),
    (Mutation::AckBeforeWrite, an_ack_outlives_a_power_cut),
    (Mutation::UndoAtMark, a_fence_leaves_the_group_acked_last),
    (Mutation::SkipSync, an_ack_outlives_a_power_cut),
    (Mutation::SkipDsync, an_ack_with_dsync_outlives_a_power_cut),
    (
        Mutation::SkipSyncOfTwo,
        two_groups_in_flight_have_a_flush_each,
    ),
    (Mutation::RetryFailedSync, a_failed_sync_is_final),
    (Mutation::SkipFrameCrc, a_flip_in_a_hook_never_passes),
    (
        Mutation::TrustAboveMark,
        what_an_open_found_outlives_a_power_cut,
    ),
    (Mutation::RecycleEarly, the_older_checkpoint_can_be_opened),
    (
        Mutation::CheckpointRenameWithoutSync,
        a_named_checkpoint_is_whole,
    ),
    (
        Mutation::CheckpointNameWithoutSync,
        the_name_of_a_checkpoint_outlives_a_power_cut,
    ),
    (
        Mutation::CheckpointNamedEarly,
        a_named_checkpoint_saw_only_what_is_durable,
    ),
    (
        Mutation::MoveBeforeDurable,
        a_copy_that_was_fenced_is_not_where_its_hook_is_read,
    ),
    (
        Mutation::RefuseTornTail,
        super::damage::a_torn_group_followed_by_a_whole_one_is_an_ordinary_power_cut,
    ),
    (
        Mutation::CutDamage,
        super::damage::a_zeroed_swapped_or_repeated_block_at_or_below_the_claim_refuses,
    ),
];

/// A guard that disables the mutation, even if the scenario panics.
struct Mutated;

impl Drop for Mutated {
    fn drop(&mut self) {
        mutations::set(None);
    }
}

#[test]
fn every_mutation_is_noticed() {
    for &(mutation, history) in NOTICED_BY {
        history();
        let mutated = Mutated;
        mutations::set(Some(mutation));
        let broken = catch_unwind(AssertUnwindSafe(history));
        drop(mutated);
        assert!(broken.is_err(), "{mutation:?} was not noticed");
    }
}

/// The disk contents after a power cut now that loses all unflushed data.
fn cut(disk: &SimDisk) -> crate::disk::sim::SimImage {
    disk.snapshot().image(&CrashMode::NOTHING)
}

fn check_cut(ledger: &Ledger, disk: &SimDisk, what: &str) -> Rig {
    let again = reopen(&cut(disk)).unwrap_or_else(|error| panic!("{what}: {error}"));
    ledger.check(&again, what);
    again
}

fn syncs(disk: &SimDisk) -> u64 {
    let log = disk.log();
    log.iter().filter(|op| op.kind == OpKind::SyncData).count() as u64
}

fn an_ack_outlives_a_power_cut() {
    cut_after_each_ack(fresh(41));
}

fn an_ack_with_dsync_outlives_a_power_cut() {
    let config = crate::StoreConfig {
        sync: crate::SyncMode::Dsync,
        ..config()
    };
    cut_after_each_ack(open_image(41, None, SimDiskConfig::new(41), config).unwrap());
}

fn cut_after_each_ack(rig: Rig) {
    rig.world.run_for(Duration::from_secs(2));
    let mut ledger = Ledger::default();
    for at in 0..3 {
        let (hooks, outcome) = rig.run(put(&rig.store, at..at + 1, 900));
        assert_eq!(outcome, Outcome::Durable);
        ledger.add(&hooks, 900);
        check_cut(&ledger, &rig.disk, "right after an ack");
    }
}

fn a_hook_outlives_failed_attempts() {
    let rig = fresh(41);
    let (hooks, _) = rig.run(put(&rig.store, 0..1, 900));
    for sink in [SinkNo(3), SinkNo(9)] {
        rig.store.enqueue(Record::Delivery(Delivery {
            seq: hooks[0].0,
            sink,
            attempts: 1,
            due_ms: 0,
            state: DeliveryState::Due,
            reason: 0,
        }));
    }
    // The next group also writes the queued results.
    let (_, outcome) = rig.run(put(&rig.store, 1..2, 900));
    assert_eq!(outcome, Outcome::Durable);
    assert_eq!(rig.store.state().counts().hooks, 2);
}

fn two_groups_in_flight_have_a_flush_each() {
    let rig = fresh(48);
    rig.world.run_for(Duration::from_secs(2));
    let mut ledger = Ledger::default();
    // Delay the first group's sync, so that the second group is written in the meantime.
    let slow = FaultPlan::none().nth(OpKind::SyncData, syncs(&rig.disk), Fault::Delay(50_000));
    rig.disk.set_faults(slow);
    for number in 0..2 {
        let hooks = rig
            .world
            .block_on(submit(&rig.store, number..number + 1, 300));
        ledger.add(&hooks.unwrap(), 300);
        rig.world.run_for(Duration::from_millis(10));
    }
    rig.run(async {
        for _ in 0..2 {
            assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Durable);
        }
    });
    check_cut(&ledger, &rig.disk, "right after two acks");
}

fn a_copy_that_was_fenced_is_not_where_its_hook_is_read() {
    let rig = fresh(49);
    let (hooks, _) = rig.run(put(&rig.store, 0..1, 300));
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 300);
    rig.world.run_for(Duration::from_secs(2));
    rig.fail_next(OpKind::Write, Fault::Error(libc::EIO, Fate::Lost));
    let seq = hooks[0].0;
    rig.run(async {
        let envelope = rig.store.read(seq).await.unwrap();
        let extra = HookExtra {
            sinks: &[SinkNo(3), SinkNo(9)],
            dedupe_hash: None,
            archive: false,
            log: false,
        };
        let mut group = rig.store.try_begin().unwrap();
        group.hook_again(seq, &envelope, &extra);
        assert_eq!(commit_group(&rig.store, group).await, Outcome::Fenced);
        ready(&rig.store).await;
    });
    ledger.check(&rig, "its copy never became durable");
}

fn a_fence_leaves_the_group_acked_last() {
    let rig = fresh(42);
    rig.world.run_for(Duration::from_secs(2));
    let mut ledger = Ledger::default();
    // The acked group with hooks must directly precede the two that fail, with no empty frame in between.
    let syncs = syncs(&rig.disk);
    let both = syncs + 1..syncs + 3;
    rig.disk
        .set_faults(FaultPlan::none().nth_during(OpKind::SyncData, both, Fault::EIO));
    rig.run(async {
        let (hooks, outcome) = put(&rig.store, 0..2, 300).await;
        assert_eq!(outcome, Outcome::Durable);
        ledger.add(&hooks, 300);
        submit(&rig.store, 2..3, 300).await;
        submit(&rig.store, 3..4, 300).await;
        for _ in 0..2 {
            assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Fenced);
        }
    });
    ledger.check(&rig, "fenced");
    assert_eq!(rig.store.state().live_hooks(), 2);
}

fn a_failed_sync_is_final() {
    let rig = fresh(43);
    rig.world.run_for(Duration::from_secs(2));
    let lost = Fault::Error(libc::EIO, Fate::Lost);
    rig.disk
        .set_faults(FaultPlan::none().nth(OpKind::SyncData, syncs(&rig.disk), lost));
    let (hooks, outcome) = rig.run(put(&rig.store, 0..1, 900));
    let mut ledger = Ledger::default();
    if outcome == Outcome::Durable {
        ledger.add(&hooks, 900);
    }
    check_cut(&ledger, &rig.disk, "acked although the first sync failed");
}

fn a_flip_in_a_hook_never_passes() {
    let rig = fresh(44);
    let (hooks, _) = rig.run(put(&rig.store, 0..1, 900));
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 900);
    let mut image = as_seen(&rig);
    image.flip("slot-0000.wal", 4096 + 800, 1);
    // The group is not recorded as durable, so the open may drop it, but must not return altered data.
    let again = reopen(&image).unwrap();
    if again.report.live_hooks > 0 {
        ledger.check(&again, "flipped");
    }
}

fn what_an_open_found_outlives_a_power_cut() {
    let world = SimWorld::new(45);
    let disk = SimDisk::new(&world, SimDiskConfig::new(45));
    let host = world.host();
    let opened = world.block_on(Store::open(disk.clone(), host.clone(), config()));
    let (store, _) = opened.unwrap().unwrap();
    world.run_for(Duration::from_secs(2));
    disk.set_faults(FaultPlan::none().nth(OpKind::SyncData, syncs(&disk), Fault::Hang));
    let hooks = world.block_on(submit(&store, 0..2, 900)).unwrap();
    world.run_for(Duration::from_secs(1));
    // Kill the process while the group is written but not flushed. It stays in the device's cache.
    world.kill(&host);
    drop(store);
    let rig = open_on(world, disk, config()).unwrap();
    assert_eq!(rig.report.live_hooks, 2, "the cache of the device had it");
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 900);
    // Retries of these hooks may now be answered as duplicates, so they must survive a power cut.
    check_cut(&ledger, &rig.disk, "after the open");
}

fn the_older_checkpoint_can_be_opened() {
    let (ledger, mut image, newest) = super::adversary::older_checkpoint_needs_more(false);
    image.flip(&newest, 40, 4);
    let again = reopen(&image).unwrap();
    ledger.check(&again, "from the older checkpoint");
}

fn a_named_checkpoint_is_whole() {
    let rig = fresh(46);
    let (hooks, _) = rig.run(put(&rig.store, 0..2, 300));
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 300);
    rig.run(rig.store.checkpoint()).unwrap();
    let again = check_cut(&ledger, &rig.disk, "after a checkpoint");
    assert_eq!(again.report.checkpoints_bad, 0);
    assert!(again.report.checkpoint.is_some());
}

fn the_name_of_a_checkpoint_outlives_a_power_cut() {
    let rig = fresh(50);
    let (hooks, _) = rig.run(put(&rig.store, 0..2, 300));
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 300);
    // Let other work finish, so that only the checkpoint syncs the directory.
    rig.world.run_for(Duration::from_secs(2));
    rig.run(rig.store.checkpoint()).unwrap();
    let again = check_cut(&ledger, &rig.disk, "right after a checkpoint");
    assert!(again.report.checkpoint.is_some());
}

fn a_named_checkpoint_saw_only_what_is_durable() {
    let rig = fresh(47);
    let (hooks, _) = rig.run(put(&rig.store, 0..2, 300));
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 300);
    rig.world.run_for(Duration::from_secs(2));
    rig.disk
        .set_faults(FaultPlan::none().nth(OpKind::SyncData, syncs(&rig.disk), Fault::Hang));
    rig.run(submit(&rig.store, 2..3, 300));
    rig.world.run_for(Duration::from_millis(50));
    let store = rig.store.clone();
    rig.world.spawn(async move {
        let _ = store.checkpoint().await;
    });
    rig.world.run_for(Duration::from_secs(2));
    let again = check_cut(&ledger, &rig.disk, "a checkpoint beside a group in flight");
    assert_eq!(again.report.live_hooks, 2);
}
