//! Tests that a repair frees the dedupe keys of lost hooks, because the provider's retry may be the
//! only remaining copy.

use std::cell::Cell;
use std::rc::Rc;

use ankusa_wal::disk::sim::{Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig};
use ankusa_wal::offline::judge::Expect;
use ankusa_wal::sim::SimWorld;
use ankusa_wal::{HookId, Host, Record, Seq, TaskClass, offline};

use super::rig::{Rig, rig};
use crate::testing::Script;
use crate::testing::settings;

/// Enough live hooks that a checkpoint needs more than one write.
const LIVE: usize = 6_000;

/// Takes a checkpoint whose write number `slow` is delayed, and stores three hooks while it runs:
/// one in a group of its own and two in the next.
fn stored_during_a_checkpoint(slow: u64) -> (Rig, Vec<HookId>) {
    let rig = rig().serve();
    rig.consumer.pause();
    for from in (0..LIVE).step_by(500) {
        let old = from..from + 500;
        let sent: Vec<_> = old.map(|n| rig.post(&format!("old{n}"))).collect();
        rig.until(|| sent.iter().all(|sent| !sent.is_open()));
    }
    // Finish the first hooks, so that the new ones reuse their entries in the hook table.
    let (store, newest) = (rig.engine.store.clone(), Seq(LIVE as u64));
    for (first, last) in [(Seq(1), Seq(100)), (newest, newest)] {
        assert!(store.enqueue(Record::Finished { first, last }));
    }
    rig.posted("live");
    rig.run_ms(1_000);
    let log = rig.disk.log();
    let writes = log.iter().filter(|op| op.kind == OpKind::Write).count() as u64;
    let slow = FaultPlan::none().nth(OpKind::Write, writes + slow, Fault::Delay(50_000));
    rig.disk.set_faults(slow);
    let is_named = Rc::new(Cell::new(false));
    let named = Rc::clone(&is_named);
    let taking = async move {
        store.checkpoint().await.unwrap();
        named.set(true);
    };
    rig.host.spawn(TaskClass::Maintenance, Box::pin(taking));
    rig.run_ms(5);
    let new: Vec<_> = (0..3).map(|n| rig.post(&format!("new{n}"))).collect();
    rig.until(|| new.iter().all(|new| !new.is_open()));
    assert!(!is_named.get());
    rig.until(|| is_named.get());
    rig.posted("after");
    rig.run_ms(1_000);
    (rig, new.iter().map(|new| new.id()).collect())
}

/// If the checkpoint had not yet scanned the new hooks' table entries, it contains the hooks.
/// Otherwise it contains only their keys, like all keys that were durable at its end. In both cases
/// a repair must free the key of a hook that it drops.
#[test]
fn a_repeat_of_a_hook_that_a_repair_gave_up_is_stored() {
    for (slow, has_hooks) in [(0, true), (1, false)] {
        let (rig, ids) = stored_during_a_checkpoint(slow);
        for damaged in [None, Some(0), Some(2)] {
            let mut image = rig.disk.snapshot().as_seen();
            let id = damaged.map(|n: usize| ids[n]);
            if let Some(id) = id {
                let (file, offset) = place(&rig, id);
                assert!(image.flip(&file, offset + 30, 0xff));
            }
            let world = SimWorld::new(2).in_order();
            let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &image);
            let repair = async { offline::repair(&disk, Expect::default(), &mut |_| true).await };
            let report = world.block_on(repair).unwrap().unwrap();
            let given_up = report.plan.lost_hooks.iter().map(|hook| hook.id);
            assert!(given_up.eq(id.filter(|_| has_hooks)), "{report}");
            let script = Script::new(&world);
            let again = Rig::boot(world, disk, script, settings()).serve();
            again.engine.restore_deferred(&again.claims, 0);
            let finished = format!("old{}", LIVE - 1);
            for key in ["live", &finished, "new0", "new1", "new2"] {
                let is_gone = damaged.is_some_and(|n| key == format!("new{n}"));
                let repeat = again.posted(key);
                assert_eq!(
                    (repeat.is_acked(), repeat.is_duplicate()),
                    (true, !is_gone),
                    "{key}"
                );
            }
        }
    }
}

/// The file and offset of a live hook.
fn place(rig: &Rig, id: HookId) -> (String, u64) {
    let at = {
        let state = rig.engine.store.state();
        state.hook(state.slot_of_id(id).unwrap()).unwrap().location
    };
    let segments = rig.engine.store.segments();
    let segment = segments.iter().find(|s| s.segment == at.segment).unwrap();
    (format!("slot-{:04}.wal", segment.slot), at.offset)
}
