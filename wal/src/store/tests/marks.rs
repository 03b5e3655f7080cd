//! Tests how the durable LSN, watermark and intake offset are recorded, and what a fence rolls back.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::disk::sim::{Fate, Fault, FaultPlan, OpKind, SimDisk};
use crate::{
    CheckpointError, GroupBuilder, HookDraft, HookExtra, IntakeOffset, LogOffset, OpenError,
    Outcome, Record, Seq, Watermark,
};

/// The hashes of all dedupe rows found by an open.
fn keys(rig: &Rig) -> BTreeSet<[u8; 16]> {
    let (mut rows, newest) = rig.store.take_boot_dedupe().unwrap();
    let mut found: BTreeSet<_> = newest.iter().map(|row| row.hash).collect();
    let run = async {
        while let Some(block) = rows.next_block(0).await {
            found.extend(block.unwrap().iter().map(|row| row.hash));
        }
    };
    rig.run(run);
    found
}

#[test]
fn marks_of_groups_undone_together_are_what_they_were_before_the_first_of_them() {
    let marks = |at| {
        let offset = IntakeOffset {
            offset: Some(LogOffset(at)),
            hold: None,
        };
        let watermark = Watermark {
            seq: Seq(at),
            exceptions: Vec::new(),
        };
        [Record::Offset(offset), Record::Watermark(watermark)]
    };
    let rig = fresh(51);
    // Each group sets the offset and the watermark twice.
    let submit = async |at: u64| {
        ready(&rig.store).await;
        let mut group = rig.store.try_begin().unwrap();
        for record in marks(at).into_iter().chain(marks(at + 1)) {
            group.record(record);
        }
        rig.store.submit(group);
    };
    rig.run(async {
        submit(5).await;
        assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Durable);
    });
    let syncs = done_of(&rig.disk, OpKind::SyncData);
    let failing = FaultPlan::none().nth_during(OpKind::SyncData, syncs..syncs + 2, Fault::EIO);
    rig.disk.set_faults(failing);
    rig.run(async {
        submit(10).await;
        submit(20).await;
        for _ in 0..2 {
            assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Fenced);
        }
    });
    let state = rig.store.state();
    assert_eq!(state.meta().offset.offset, Some(LogOffset(6)));
    assert_eq!(state.meta().watermark.seq, Seq(6));
}

/// After an outage of the intake log, one watermark confirms all waiting hooks at once.
#[test]
fn hooks_that_a_watermark_passed_go_in_steps_whatever_comes_between() {
    const HOOKS: u64 = 600;
    for is_fenced in [false, true] {
        let rig = fresh(52);
        let submit = async |fill: &dyn Fn(&mut GroupBuilder<SimDisk>)| {
            let mut group = begin_group(&rig.store, 0).await;
            fill(&mut group);
            rig.store.submit(group);
            let live = rig.store.state().live_hooks();
            (live, next_settled(&rig.store).await.outcome)
        };
        let extra = HookExtra {
            log: true,
            ..HookExtra::default()
        };
        for number in 0..HOOKS {
            let draft = HookDraft {
                extra,
                ..draft(number, b"")
            };
            let hook = |group: &mut GroupBuilder<SimDisk>| {
                group.hook(&draft);
            };
            let put = rig.run(submit(&hook));
            assert_eq!(put, (number + 1, Outcome::Durable));
        }
        let mark = Record::Watermark(Watermark {
            seq: Seq(rig.store.state().next_seq().0 - 1),
            exceptions: Vec::new(),
        });
        let confirm = || {
            rig.world
                .block_on(submit(&|group| group.record(mark.clone())))
        };
        if is_fenced {
            let sync = done_of(&rig.disk, OpKind::SyncData);
            let failing = FaultPlan::none().nth(OpKind::SyncData, sync, Fault::EIO);
            rig.disk.set_faults(failing);
            assert_eq!(confirm().unwrap().1, Outcome::Fenced);
            rig.run(ready(&rig.store));
            let again = reopen(&as_seen(&rig)).unwrap();
            assert_eq!(again.report.live_hooks, HOOKS, "nothing is confirmed");
        }
        let (live, outcome) = confirm().unwrap();
        assert_eq!(outcome, Outcome::Durable);
        assert!(is_fenced || live > 0, "all in one slice");
        rig.run(rig.store.checkpoint()).unwrap();
        let again = reopen(&as_seen(&rig)).unwrap();
        assert_eq!(again.report.live_hooks, 0);
        rig.world.run_for(Duration::from_secs(1));
        assert_eq!(rig.store.state().live_hooks(), 0);
    }
}

#[test]
fn what_an_open_wrote_again_is_claimed_soon_though_nothing_follows_it() {
    let rig = fresh(52);
    rig.run(put(&rig.store, 0..2, 900));
    let again = reopen(&as_seen(&rig)).unwrap();
    assert_eq!(again.report.frames_rewritten, 1);
    again.world.run_for(Duration::from_secs(5));
    let at = again.store.state().location(Seq(1)).unwrap();
    let slot = again.store.segments();
    let slot = slot.iter().find(|s| s.segment == at.segment).unwrap().slot;
    let mut image = as_seen(&again);
    image.flip(&format!("slot-{slot:04}.wal"), at.offset + 800, 1);
    // The hooks may have been delivered or answered as duplicates since the open, so their loss is an error.
    let refused = reopen(&image).err();
    assert!(
        matches!(refused, Some(OpenError::Damaged(_))),
        "{refused:?}"
    );
}

#[test]
fn damage_to_a_group_that_only_a_checkpoint_knows_to_be_durable_is_no_torn_tail() {
    let rig = fresh(53);
    rig.run(put(&rig.store, 0..1, 100));
    rig.world.run_for(Duration::from_secs(2));
    let slow = FaultPlan::none().nth(
        OpKind::Write,
        done_of(&rig.disk, OpKind::Write),
        Fault::Delay(50_000),
    );
    rig.disk.set_faults(slow);
    let hooks = rig.run(async {
        let hooks = submit(&rig.store, 1..2, 900).await;
        // The checkpoint starts below the group's LSN, and completes once the group is durable.
        rig.store.checkpoint().await.unwrap();
        assert_eq!(next_settled(&rig.store).await.outcome, Outcome::Durable);
        hooks
    });
    let at = rig.store.state().location(hooks[0].0).unwrap();
    let mut image = as_seen(&rig);
    assert_eq!(reopen(&image).unwrap().report.live_hooks, 2);
    image.flip("slot-0000.wal", at.offset + 800, 1);
    let refused = reopen(&image).err();
    assert!(
        matches!(refused, Some(OpenError::Damaged(_))),
        "{refused:?}"
    );
}

#[test]
fn a_checkpoint_whose_dedupe_keys_cannot_be_written_is_none_and_no_key_is_lost() {
    let rig = fresh(54);
    rig.run(put(&rig.store, 0..3, 100));
    rig.world.run_for(Duration::from_secs(2));
    let lost = Fault::Error(libc::EIO, Fate::Lost);
    let syncs = done_of(&rig.disk, OpKind::SyncData);
    rig.disk
        .set_faults(FaultPlan::none().nth(OpKind::SyncData, syncs, lost));
    let taken = rig.run(rig.store.checkpoint());
    assert!(
        matches!(taken, Err(CheckpointError::Io { .. })),
        "{taken:?}"
    );
    let all: BTreeSet<_> = (0..3).map(|number| [number; 16]).collect();
    assert_eq!(keys(&reopen(&as_seen(&rig)).unwrap()), all);
    rig.run(rig.store.checkpoint()).unwrap();
    assert_eq!(keys(&reopen(&as_seen(&rig)).unwrap()), all);
}

#[test]
fn a_wall_clock_that_runs_ahead_takes_no_dedupe_key_with_it() {
    let rig = fresh(55);
    rig.run(put(&rig.store, 0..3, 100));
    rig.run(rig.store.checkpoint()).unwrap();
    let rig = reopen(&as_seen(&rig)).unwrap();
    rig.world.shift_wall_ms(86_400_000);
    rig.run(rig.store.checkpoint()).unwrap();
    rig.world.shift_wall_ms(0);
    assert_eq!(keys(&reopen(&as_seen(&rig)).unwrap()).len(), 3);
}
