//! Tests checkpoints and slot reuse: the WAL must stay short without losing a live hook.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::disk::sim::{CrashMode, Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig};
use crate::sim::SimWorld;
use crate::{Outcome, Record, Seq, SinkNo, Store};

fn delivered(store: &Store<SimDisk>, seq: Seq) {
    for sink in [SinkNo(3), SinkNo(9)] {
        store.enqueue(success(seq, sink));
    }
}

/// Writes one hook per group, and immediately delivers all but every tenth.
pub(super) async fn churn(
    store: &Store<SimDisk>,
    ledger: &RefCell<Ledger>,
    numbers: std::ops::Range<u64>,
) {
    for number in numbers {
        let (hooks, outcome) = put(store, number..number + 1, 3000).await;
        if outcome != Outcome::Durable {
            continue;
        }
        ledger.borrow_mut().add(&hooks, 3000);
        if number % 10 != 0 {
            delivered(store, hooks[0].0);
            ledger.borrow_mut().0.remove(&number);
        }
    }
}

#[test]
fn slots_are_used_again_once_two_checkpoints_need_them_no_more() {
    let config = crate::StoreConfig {
        checkpoint_segments: 3,
        ..config()
    };
    let rig = open_image(1, None, SimDiskConfig::new(1), config).unwrap();
    let ledger = RefCell::new(Ledger::default());
    let turn = async |from: u64| {
        for at in 0..40 {
            let hooks = submit(&rig.store, from + at..from + at + 1, 3000).await;
            assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Durable);
            delivered(&rig.store, hooks[0].0);
        }
    };
    for at in 0..12 {
        rig.run(turn(at * 100));
        rig.world.run_for(Duration::from_secs(2));
    }
    let stats = rig.store.stats();
    assert!(stats.bytes > 20 * (64 << 10), "{stats:?}");
    assert!(
        stats.slots <= 12,
        "{} slots for {} bytes",
        stats.slots,
        stats.bytes
    );
    let again = reopen(&as_seen(&rig)).unwrap();
    assert!(again.report.checkpoint.is_some());
    assert!(again.report.segments_scanned <= 6, "{:?}", again.report);
    ledger.borrow().check(&again, "reopened");
}

#[test]
fn what_is_dead_and_what_was_written_for_it_is_told() {
    let rig = fresh(12);
    let (hooks, _) = rig.run(put(&rig.store, 0..4, 3000));
    let before = rig.store.stats();
    assert!(
        (4 * 3000..4 * 3600).contains(&before.hook_bytes),
        "{before:?}"
    );
    assert!(before.bytes >= before.hook_bytes && before.checkpoint_bytes == 0);
    for (seq, _) in &hooks[..3] {
        delivered(&rig.store, *seq);
    }
    // The queued delivery results are written with this group.
    rig.run(put(&rig.store, 4..5, 3000));
    rig.run(rig.store.checkpoint()).unwrap();
    let after = rig.store.stats();
    assert!(
        after.dead_bytes >= before.dead_bytes + 3 * 3000,
        "{after:?}"
    );
    assert!(after.checkpoint_bytes > 0);
    assert_eq!(rig.store.state_mut().oldest_live(), Some(hooks[3].0));
}

#[test]
fn a_damaged_newest_checkpoint_is_passed_over_for_the_older() {
    let rig = fresh(2);
    let ledger = RefCell::new(Ledger::default());
    rig.run(async {
        churn(&rig.store, &ledger, 0..15).await;
        rig.store.checkpoint().await.unwrap();
        churn(&rig.store, &ledger, 15..30).await;
        rig.store.checkpoint().await.unwrap();
        churn(&rig.store, &ledger, 30..40).await;
    });
    let image = as_seen(&rig);
    let mut names: Vec<String> = image.names();
    names.retain(|name| name.ends_with(".ckpt"));
    names.sort();
    assert_eq!(names.len(), 2);
    let both = reopen(&image).unwrap();
    ledger.borrow().check(&both, "both");
    let mut one = image.clone();
    one.flip(&names[1], 40, 4);
    let older = reopen(&one).unwrap();
    assert_eq!(older.report.checkpoints_bad, 1);
    assert!(older.report.frames_scanned > both.report.frames_scanned);
    ledger.borrow().check(&older, "older");
    older.run(older.store.checkpoint()).unwrap();
    let kept = as_seen(&older).names();
    assert!(
        !kept.contains(&names[1]),
        "a damaged one does not count among the two kept"
    );
    let mut none = one;
    none.flip(&names[0], 40, 4);
    let scanned = reopen(&none).unwrap();
    assert_eq!(scanned.report.checkpoints_bad, 2);
    ledger.borrow().check(&scanned, "none");
}

#[test]
fn finished_hooks_stay_finished_and_rows_keep_their_state() {
    let rig = fresh(3);
    let (hooks, _) = rig.run(put(&rig.store, 0..3, 100));
    delivered(&rig.store, hooks[0].0);
    rig.run(async {
        let group = rig.store.try_begin().unwrap();
        commit_group(&rig.store, group).await;
        rig.store.close().await.unwrap();
    });
    let again = reopen(&as_seen(&rig)).unwrap();
    assert_eq!(again.report.live_hooks, 2);
    assert!(again.store.state().finished().contains(hooks[0].0));
    let (_, rows) = again.store.take_boot_dedupe().unwrap();
    assert!(rows.is_empty(), "the generations have them");
}

#[test]
fn a_segment_that_the_checkpoint_needs_and_that_is_gone_is_damage() {
    let rig = fresh(4);
    let ledger = RefCell::new(Ledger::default());
    rig.run(async {
        churn(&rig.store, &ledger, 0..60).await;
        rig.store.checkpoint().await.unwrap();
    });
    // Let any new slot be completed, because a missing slot is detected only once it is listed.
    rig.world.run_for(Duration::from_secs(1));
    let image = as_seen(&rig);
    let mut refused = 0;
    for name in image.names().iter().filter(|name| name.ends_with(".wal")) {
        let mut without = image.clone();
        without.remove(name);
        match reopen(&without) {
            Err(crate::OpenError::Damaged(_)) => refused += 1,
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("{name} is gone and nobody says so"),
        }
    }
    assert!(refused >= 4);
}

#[test]
fn a_power_cut_at_any_flush_of_checkpoints_and_reuse_loses_nothing_live() {
    let world = SimWorld::new(5);
    let disk = SimDisk::new(&world, SimDiskConfig::new(5));
    let ledger = Rc::new(RefCell::new(Ledger::default()));
    let cuts = Rc::new(RefCell::new(Vec::new()));
    let (seen, acked) = (Rc::clone(&cuts), Rc::clone(&ledger));
    let turn = std::cell::Cell::new(0u32);
    disk.observe(move |_, snapshot| {
        // Test only every third flush, because consecutive ones differ little.
        turn.set(turn.get() + 1);
        if turn.get().is_multiple_of(3) {
            seen.borrow_mut().push((snapshot, acked.borrow().clone()));
        }
    });
    let rig = open_on(world, disk, config()).unwrap();
    rig.run(async {
        for at in 0..3 {
            churn(&rig.store, &ledger, at * 20..at * 20 + 20).await;
            rig.store.checkpoint().await.unwrap();
        }
    });
    let cuts = cuts.take();
    assert!(cuts.len() > 40);
    for (at, (snapshot, ledger)) in cuts.iter().enumerate() {
        for mode in [
            CrashMode::NOTHING,
            CrashMode::EVERYTHING,
            CrashMode::drawn(at as u64),
            CrashMode::drawn(at as u64 + 1000),
        ] {
            let what = format!("flush {at} {mode:?}");
            let again =
                reopen(&snapshot.image(&mode)).unwrap_or_else(|error| panic!("{what}: {error}"));
            ledger.check(&again, &what);
        }
    }
}

#[test]
fn a_group_fenced_during_a_checkpoint_spoils_it() {
    let rig = fresh(6);
    let ledger = RefCell::new(Ledger::default());
    rig.run(churn(&rig.store, &ledger, 0..5));
    // Wait for the spare slot and the idle frame, so that they cause no further syncs.
    rig.world.run_for(Duration::from_secs(2));
    let of = |kind| done_of(&rig.disk, kind);
    // Delay the group's write. The dedupe rows and the checkpoint are then synced first, so the third sync is
    // the group's.
    rig.disk.set_faults(
        FaultPlan::none()
            .nth(OpKind::SyncData, of(OpKind::SyncData) + 2, Fault::EIO)
            .nth(OpKind::Write, of(OpKind::Write), Fault::Delay(50_000)),
    );
    rig.run(async {
        submit(&rig.store, 100..101, 100).await;
        let result = rig.store.checkpoint().await;
        let is_fenced = matches!(result, Err(crate::CheckpointError::Fenced));
        assert!(is_fenced, "{result:?}");
        assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Fenced);
        ready(&rig.store).await;
        rig.store.checkpoint().await.unwrap();
    });
    let again = reopen(&as_seen(&rig)).unwrap();
    ledger.borrow().check(&again, "after a spoilt checkpoint");
}

/// A checkpoint lists its segments after writing the dedupe rows. If the first group of a new segment fails
/// at that moment, the segment is abandoned although the checkpoint already contains its hook.
#[test]
fn a_segment_given_up_while_the_dedupe_rows_are_written_spoils_the_checkpoint() {
    // Limit the slots, so that creating one cannot shift the write numbers in the fault plan.
    let config = crate::StoreConfig {
        slots_max: 3,
        ..config()
    };
    let rig = open_image(9, None, SimDiskConfig::new(9), config).unwrap();
    let mut ledger = Ledger::default();
    let hooks = rig.run(put(&rig.store, 0..3, 9000)).0;
    ledger.add(&hooks, 9000);
    rig.world.run_for(Duration::from_secs(2));
    let next = |kind| done_of(&rig.disk, kind);
    let held = FaultPlan::none().nth(OpKind::Write, next(OpKind::Write), Fault::Hang);
    rig.disk.set_faults(held);
    let before = rig.store.segments().len();
    rig.run(submit(&rig.store, 100..101, 31_000));
    assert_eq!(rig.store.segments().len(), before + 1, "a new segment");
    let result = Rc::new(RefCell::new(None));
    let (store, taken) = (rig.store.clone(), Rc::clone(&result));
    rig.world
        .spawn(async move { *taken.borrow_mut() = Some(store.checkpoint().await) });
    let writes_rows = || rig.disk.log().iter().any(|op| op.name.ends_with(".dedupe"));
    rig.world.run_until(writes_rows).unwrap();
    let writes = next(OpKind::Write);
    rig.disk.set_faults(
        FaultPlan::none()
            .nth_during(OpKind::Write, writes..writes + 2, Fault::Delay(50_000))
            .nth(OpKind::SyncData, next(OpKind::SyncData), Fault::EIO),
    );
    assert_eq!(rig.disk.release_hangs(), 1);
    rig.world.run_until(|| result.borrow().is_some()).unwrap();
    let result = result.take();
    let is_fenced = matches!(result, Some(Err(crate::CheckpointError::Fenced)));
    assert!(is_fenced, "{result:?}");
    rig.run(ready(&rig.store));
    rig.run(rig.store.checkpoint()).unwrap();
    ledger.check(&reopen(&as_seen(&rig)).unwrap(), "reopened");
}

/// An expired generation is deleted before the checkpoint that omits it is complete. After a crash in
/// between, the store starts from a checkpoint that lists a deleted file.
#[test]
fn dedupe_rows_that_were_removed_and_are_still_listed_stop_no_checkpoint() {
    let is_generation = |name: &String| name.ends_with(".dedupe");
    let past_expiry = Duration::from_secs(120);
    let rig = fresh(8);
    rig.run(put(&rig.store, 0..3, 100));
    rig.run(rig.store.checkpoint()).unwrap();
    assert!(as_seen(&rig).names().iter().any(is_generation));

    let rig = reopen(&as_seen(&rig)).unwrap();
    rig.world.run_for(past_expiry);
    let next = done_of(&rig.disk, OpKind::Rename);
    let never_named = FaultPlan::none().nth(OpKind::Rename, next, Fault::EIO);
    rig.disk.set_faults(never_named);
    let unnamed = rig.run(rig.store.checkpoint());
    assert!(unnamed.is_err());
    assert!(!as_seen(&rig).names().iter().any(is_generation));

    let rig = reopen(&as_seen(&rig)).unwrap();
    rig.world.run_for(past_expiry);
    rig.run(rig.store.checkpoint()).unwrap();
}

/// Without a prompt retry, the next startup would have to read twice the usual amount of WAL.
#[test]
fn a_checkpoint_that_was_due_and_failed_is_taken_again_soon() {
    let config = crate::StoreConfig {
        checkpoint_log_bytes: 16 << 10,
        ..config()
    };
    let rig = open_image(9, None, SimDiskConfig::new(9), config).unwrap();
    rig.world.run_for(Duration::from_secs(2));
    let next = done_of(&rig.disk, OpKind::Rename);
    let never_named = FaultPlan::none().nth(OpKind::Rename, next, Fault::EIO);
    rig.disk.set_faults(never_named);
    for number in 0..5 {
        let hook = put(&rig.store, number..number + 1, 5_000);
        rig.run(hook);
    }
    let has_checkpoint = || {
        as_seen(&rig)
            .names()
            .iter()
            .any(|name| name.ends_with(".ckpt"))
    };
    rig.world.run_for(Duration::from_millis(900));
    assert!(!has_checkpoint());
    rig.world.run_for(Duration::from_secs(5));
    assert!(has_checkpoint());
}

/// Above the row limit, the oldest dedupe rows are dropped even if they have not expired. After a crash at
/// any point, every file that the newest checkpoint lists must exist.
#[test]
fn the_disk_holds_no_more_dedupe_rows_than_it_may_and_none_is_missed_after_a_kill() {
    const KEEP: u64 = 2000;
    let config = crate::StoreConfig {
        segment_bytes: 1 << 20,
        group_bytes_max: 256 << 10,
        group_records_max: 4096,
        dedupe_keys_max: KEEP,
        ..config()
    };
    let rig = open_image(11, None, SimDiskConfig::new(11), config.clone()).unwrap();
    for turn in 0..12 {
        let add = async {
            ready(&rig.store).await;
            let mut group = rig.store.try_begin_with(200 << 10, 0).unwrap();
            for number in turn * 900..(turn + 1) * 900 {
                group.record(Record::Dedupe(crate::DedupeRow {
                    hash: id_of(number).0,
                    id: id_of(number),
                    seq: Seq(number),
                    expires_at_s: 1 << 31,
                }));
            }
            assert_eq!(commit_group(&rig.store, group).await, Outcome::Durable);
            rig.store.checkpoint().await.unwrap();
        };
        rig.run(add);
        let image = as_seen(&rig);
        let again = open_image(1, Some(&image), SimDiskConfig::new(1), config.clone()).unwrap();
        let (mut rows, newest) = again.store.take_boot_dedupe().unwrap();
        let mut count = newest.len() as u64;
        let read = async {
            while let Some(block) = rows.next_block(0).await {
                count += block.unwrap().len() as u64;
            }
        };
        again.run(read);
        let written = (turn + 1) * 900;
        assert!(count >= KEEP.min(written) && count < 3 * KEEP, "{count}");
        assert!(again.store.stats().dedupe_bytes >= count * 44);
    }
    let stats = rig.store.stats();
    assert!(stats.dedupe_rows_dropped > 0);
    // The generations that the older checkpoint lists are still on disk.
    assert!(stats.dedupe_bytes < 4 * KEEP * 44, "{stats:?}");
}

/// While a large hook is relocated, its group stays open across many time slices.
#[test]
fn a_large_hook_is_relocated_in_steps_and_a_stop_in_between_is_clean() {
    const LARGE: usize = 3 << 20;
    let config = crate::StoreConfig {
        segment_bytes: 8 << 20,
        group_bytes_max: 1 << 20,
        relocate_below_percent: 60,
        ..config()
    };
    for is_stopped in [false, true] {
        let disk = SimDiskConfig::new(10);
        let rig = open_image(10, None, disk, config.clone()).unwrap();
        let mut ledger = Ledger::default();
        // Only the first hook of the first segment stays live.
        for number in 0..3 {
            let put = put(&rig.store, number..number + 1, LARGE);
            let hooks = rig.run(put).0;
            match number {
                0 => ledger.add(&hooks, LARGE),
                _ => delivered(&rig.store, hooks[0].0),
            }
        }
        let first = ledger.0[&0].0;
        let segment = || rig.store.state().location(first).unwrap().segment;
        let before = segment();
        rig.run(put(&rig.store, 3..4, 10));
        let is_open = || rig.store.inner.writer.borrow().queue.is_building();
        let is_over = || rig.world.now_us() > 60_000_000;
        rig.world.run_until(|| is_open() || is_over()).unwrap();
        assert!(is_open(), "in one slice, or not at all");
        if is_stopped {
            rig.run(rig.store.close()).unwrap();
        } else {
            rig.world.run_for(Duration::from_secs(10));
            assert_ne!(segment(), before);
        }
        ledger.check(&rig, "relocated");
        let image = as_seen(&rig);
        let again = open_image(1, Some(&image), SimDiskConfig::new(1), config.clone());
        ledger.check(&again.unwrap(), "reopened");
    }
}

#[test]
fn a_few_stragglers_hold_no_segment() {
    let config = crate::StoreConfig {
        checkpoint_segments: 2,
        relocate_below_percent: 60,
        ..config()
    };
    let rig = open_image(7, None, SimDiskConfig::new(7), config).unwrap();
    let ledger = RefCell::new(Ledger::default());
    let mut first = None;
    for at in 0..14u64 {
        rig.run(churn(&rig.store, &ledger, at * 40..at * 40 + 40));
        first = first.or(ledger.borrow().0.get(&0).map(|(seq, _)| *seq));
        rig.world.run_for(Duration::from_secs(5));
    }
    let stats = rig.store.stats();
    assert!(
        stats.slots <= 16,
        "{} slots for {} bytes",
        stats.slots,
        stats.bytes
    );
    let moved = rig.store.state().location(first.unwrap()).unwrap();
    assert!(moved.segment.0 > 3, "the first hook was appended again");
    ledger.borrow().check(&rig, "live");
    let again = reopen(&as_seen(&rig)).unwrap();
    ledger.borrow().check(&again, "reopened");
    // The delivery result of the last hook may still have been in the queue.
    let live = ledger.borrow().0.len() as u64;
    assert!((live..=live + 1).contains(&again.report.live_hooks));
}

#[test]
fn a_checkpoint_waits_until_the_wal_exceeds_its_size() {
    let config = crate::StoreConfig {
        checkpoint_log_bytes: 4 << 10,
        segment_bytes: 1 << 20,
        ..config()
    };
    let rig = open_image(1, None, SimDiskConfig::new(1), config).unwrap();
    let checkpoints = || {
        let mut names = as_seen(&rig).names();
        names.retain(|name| name.ends_with(".ckpt"));
        names
    };
    let write = |bytes| {
        rig.run(put(&rig.store, 0..1, bytes));
        rig.world.run_for(Duration::from_secs(60));
    };
    rig.run(rig.store.checkpoint()).unwrap();
    let first = checkpoints();
    write(100);
    assert_eq!(checkpoints(), first);
    write(30_000);
    assert_ne!(checkpoints(), first);
}
