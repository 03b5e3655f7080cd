//! Tests the normal operation of a store: opening, writing, reading and closing.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::disk::Disk;
use crate::disk::sim::{CrashMode, Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig, SimImage};
use crate::sim::SimWorld;
use crate::state::memory_use::peak_allocated;
use crate::{Envelope, Outcome, Refusal, StoreConfig, SyncMode};

/// The `unused` marker must exist until the shard has a WAL, and be gone after the first complete open.
#[test]
fn the_mark_of_an_unused_shard_goes_with_its_first_open_wherever_that_dies() {
    let is_marked = |image: &SimImage| image.names().iter().any(|name| name == "unused");
    let has_log = |image: &SimImage| image.names().iter().any(|name| name.ends_with(".wal"));
    let world = SimWorld::new(40);
    let disk = SimDisk::new(&world, SimDiskConfig::new(40));
    let mark = async {
        let file = crate::disk::create(&disk, "unused").await.unwrap();
        disk.close(file).await;
        disk.sync_dir().await.unwrap();
    };
    world.block_on(mark).unwrap();
    let seen = Rc::new(RefCell::new(Vec::new()));
    let cuts = Rc::clone(&seen);
    disk.observe(move |_, snapshot| cuts.borrow_mut().push(snapshot));
    let rig = open_on(world, disk, config()).unwrap();
    assert!(!is_marked(&as_seen(&rig)));
    for snapshot in seen.borrow().iter() {
        for mode in snapshot.modes(3, 4) {
            let image = snapshot.image(&mode);
            assert!(is_marked(&image) || has_log(&image));
            assert!(!is_marked(&as_seen(&reopen(&image).unwrap())));
        }
    }
}

#[test]
fn a_hook_acked_is_there_after_the_store_is_opened_again() {
    let rig = fresh(1);
    assert!(rig.report.fresh);
    let (hooks, outcome) = rig.run(put(&rig.store, 0..3, 500));
    assert_eq!(outcome, Outcome::Durable);
    assert_eq!(hooks[0].0.0, 1);
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 500);
    ledger.check(&rig, "live");
    let again = reopen(&as_seen(&rig)).unwrap();
    assert!(!again.report.fresh);
    assert_eq!(again.report.live_hooks, 3);
    assert_eq!(
        again.report.frames_rewritten, 1,
        "nothing claims the one group yet"
    );
    ledger.check(&again, "reopened");
    assert_eq!(again.store.next_seq().0, 4 + crate::ids::SEQ_LEAP);
}

#[test]
fn a_store_that_is_closed_while_it_prepares_a_slot_leaves_the_disk_alone() {
    for seed in 0..20 {
        let rig = fresh(seed);
        rig.world.run_for(Duration::from_micros(seed * 50));
        rig.run(rig.store.close()).unwrap();
        let operations = rig.disk.ops();
        rig.world.run_for(Duration::from_secs(5));
        assert_eq!(rig.disk.ops(), operations, "seed {seed}");
    }
}

#[test]
fn the_envelope_says_what_the_draft_said() {
    let rig = fresh(1);
    let body = body_of(5, 100);
    let mut group = rig.store.try_begin().unwrap();
    let seq = group.hook(&draft(5, &body));
    let from_group = group.envelope_of(seq).unwrap().to_vec();
    rig.store.submit(group);
    rig.run(next_settled(&rig.store));
    let read = rig.run(rig.store.read(seq)).unwrap();
    assert_eq!(&*read, &from_group[..]);
    let envelope = Envelope::parse(&read).unwrap();
    assert_eq!(envelope.tenant, b"acme");
    assert_eq!(envelope.target, b"/in/acme/github?x=1");
    assert_eq!(envelope.headers().count(), 2);
    assert_eq!(
        envelope.headers().next().unwrap(),
        (&b"x-event"[..], &b"push"[..])
    );
    assert_eq!(envelope.dedupe_key, Some(&b"key"[..]));
    assert_eq!(envelope.client, ([127, 0, 0, 1], 4000).into());
    assert_eq!(envelope.body, &body[..]);
}

#[test]
fn an_idle_shard_claims_its_last_group_with_one_empty_frame() {
    let rig = fresh(2);
    rig.run(put(&rig.store, 0..1, 100));
    rig.world.run_for(Duration::from_secs(5));
    assert_eq!(rig.store.stats().groups, 2, "one group and one claim");
    let again = reopen(&as_seen(&rig)).unwrap();
    assert_eq!(again.report.durable_claimed.0, 1);
    assert_eq!(
        again.report.frames_rewritten, 1,
        "the empty frame asks for no claim"
    );
}

#[test]
fn many_segments_are_followed_by_their_cuts() {
    for sync in [SyncMode::Fdatasync, SyncMode::Dsync] {
        let config = crate::StoreConfig { sync, ..config() };
        let rig = open_image(3, None, SimDiskConfig::new(3), config).unwrap();
        let mut ledger = Ledger::default();
        for at in 0..60 {
            let (hooks, outcome) = rig.run(put(&rig.store, at * 3..at * 3 + 3, 2000));
            assert_eq!(outcome, Outcome::Durable);
            ledger.add(&hooks, 2000);
        }
        assert!(rig.store.stats().slots > 6);
        ledger.check(&rig, "live");
        let again = reopen(&as_seen(&rig)).unwrap();
        ledger.check(&again, "reopened");
    }
}

#[test]
fn a_clean_stop_leaves_nothing_to_write_again() {
    let rig = fresh(4);
    let (hooks, _) = rig.run(put(&rig.store, 0..2, 100));
    rig.store.enqueue(crate::Record::AuditTrim(3));
    rig.run(rig.store.close()).unwrap();
    assert_eq!(rig.store.admit(), Err(Refusal::Closed));
    let again = reopen(&as_seen(&rig)).unwrap();
    assert!(again.report.durable_claimed.0 >= 2);
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 100);
    ledger.check(&again, "after a clean stop");
}

#[test]
fn a_record_larger_than_a_group_is_a_group_of_its_own() {
    let config = crate::StoreConfig {
        segment_bytes: 8 << 20,
        ..config()
    };
    let rig = open_image(5, None, SimDiskConfig::new(5), config).unwrap();
    let (hooks, outcome) = rig.run(put(&rig.store, 0..1, 3 << 20));
    assert_eq!(outcome, Outcome::Durable);
    let mut ledger = Ledger::default();
    ledger.add(&hooks, 3 << 20);
    ledger.check(&rig, "live");
    let again = reopen(&as_seen(&rig)).unwrap();
    ledger.check(&again, "reopened");
}

#[test]
fn two_groups_are_in_flight_and_a_third_waits() {
    let rig = fresh(6);
    rig.run(async {
        submit(&rig.store, 0..1, 100).await;
        submit(&rig.store, 1..2, 100).await;
        assert!(rig.store.try_begin().is_none());
        let first = next_settled(&rig.store).await;
        let second = next_settled(&rig.store).await;
        assert_eq!((first.lsn.0, second.lsn.0), (1, 2));
        ready(&rig.store).await;
        assert!(rig.store.try_begin().is_some());
    });
}

/// Queued delivery results are added to a group first. They must leave space for a hook that is larger than a
/// group, or adding it would panic.
#[test]
fn a_hook_larger_than_a_group_finds_room_whatever_is_queued() {
    let rig = fresh(7);
    rig.run(async {
        for sink in 0..500 {
            rig.store
                .enqueue(success(crate::Seq(1), crate::SinkNo(sink)));
        }
        let large = 40 << 10;
        let group = rig.store.try_begin_with(large, large).unwrap();
        assert!(group.records() == 0 && group.fits(large));
        drop(group);
        let small = rig.store.try_begin_with(1_000, 1_000).unwrap();
        assert!(small.records() > 0 && small.fits(1_000));
    });
}

/// A process can crash between renaming a new slot and syncing the directory. The next open must sync the
/// directory before it uses that slot, or a power cut would lose the file and its acked groups.
#[test]
fn a_slot_whose_name_was_not_synced_holds_nothing_before_it_is() {
    for nth in 0..4 {
        let world = crate::sim::SimWorld::new(nth);
        let faults = FaultPlan::none().nth(OpKind::SyncDir, nth, Fault::EIO);
        let disk = SimDisk::new(&world, SimDiskConfig::new(nth).faults(faults));
        let died = open_on(world.clone(), disk.clone(), config()).is_err();
        world.crash();
        disk.set_faults(FaultPlan::none());
        let rig = open_on(world, disk, config()).unwrap();
        let (hooks, outcome) = rig.run(put(&rig.store, 0..3, 100));
        assert_eq!(outcome, Outcome::Durable);
        let again = reopen(&rig.disk.snapshot().image(&CrashMode::NOTHING)).unwrap();
        let mut ledger = Ledger::default();
        ledger.add(&hooks, 100);
        ledger.check(&again, &format!("sync {nth} failed, the open too: {died}"));
    }
}

/// The WAL is read in chunks, so the memory use of an open does not grow with its length.
#[test]
fn an_open_takes_no_more_memory_for_a_log_ten_times_as_long() {
    let config = StoreConfig {
        segment_bytes: 1 << 20,
        checkpoint_log_bytes: u64::MAX,
        checkpoint_segments: u32::MAX,
        ..config()
    };
    let taken = [3, 30].map(|megabytes: u64| {
        let rig = open_image(1, None, SimDiskConfig::new(1), config.clone()).unwrap();
        for number in 0..megabytes * 36 {
            let put = put(&rig.store, number..number + 1, 29_000);
            assert_eq!(rig.run(put).1, Outcome::Durable);
        }
        let image = as_seen(&rig);
        let open = || open_image(1, Some(&image), SimDiskConfig::new(1), config.clone());
        let (again, bytes) = peak_allocated(open);
        let report = again.unwrap().report;
        assert!(report.bytes_scanned > megabytes << 20, "{report:?}");
        assert_eq!(report.live_hooks, megabytes * 36);
        bytes
    });
    // Allow a few words of memory for each hook and for each page of the simulated disk.
    assert!(taken[1] < taken[0] + (1 << 20), "{taken:?}");
    assert!(taken[1] < 8 << 20, "{taken:?}");
}

#[test]
fn a_wait_ends_when_the_group_is_durable_or_at_its_timeout() {
    let rig = fresh(1);
    let (store, world) = (&rig.store, &rig.world);
    let timeout = std::time::Duration::from_secs(5);
    let elapsed_us = world.block_on(async {
        let started_us = world.now_us();
        submit(store, 0..1, 100).await;
        let lsn = store.applied_lsn();
        assert!(store.durable_lsn() < lsn);
        assert!(
            store
                .wait_until(timeout, || store.durable_lsn() >= lsn)
                .await
        );
        let durable_us = world.now_us();
        assert!(!store.wait_until(timeout, || false).await);
        (durable_us - started_us, world.now_us() - durable_us)
    });
    let (until_durable_us, until_timeout_us) = elapsed_us.unwrap();
    assert!(until_durable_us < 1_000_000, "{until_durable_us} us");
    assert!(until_timeout_us >= 5_000_000, "{until_timeout_us} us");
}
