//! Tests the deletion of unused slots.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::full::{SEGMENT, bytes_of, delivered, disk_of, fill, slots_of};
use super::pinned::copied;
use super::*;
use crate::Seq;
use crate::disk::sim::{CrashMode, Fault, FaultPlan, OpKind, SimDisk, SimImage};
use crate::offline::judge::Expect;
use crate::offline::verify;
use crate::sim::SimWorld;
use crate::store::shrink::SLOTS_KEPT;

const HOOK_BYTES: usize = 20_000;
/// The unused slots, the current segment, and the segment of the hook that stays live.
const SLOTS_LEFT: usize = SLOTS_KEPT + 2;
const SHRINK_TIME: Duration = Duration::from_secs(100);

/// A store with a backlog of ten segments. The ledger has one more hook, from the middle of it.
fn with_backlog() -> (Rig, Vec<(Seq, u64)>, Ledger) {
    let rig = fresh(3);
    let put = |n| rig.run(put(&rig.store, n..n + 1, HOOK_BYTES)).0;
    let mut hooks: Vec<_> = (0..30).flat_map(put).collect();
    let mut ledger = Ledger::default();
    ledger.add(&[hooks.remove(25)], HOOK_BYTES);
    // Both checkpoints list every slot, as those of release 0.4.0 always do.
    for _ in 0..2 {
        rig.run(rig.store.checkpoint()).unwrap();
    }
    assert!(rig.store.stats().slots >= 11);
    (rig, hooks, ledger)
}

/// Checks that the image verifies, and that it opens from either checkpoint.
pub(super) fn check(mut image: SimImage, ledger: &Ledger, what: &str) {
    let world = SimWorld::new(1);
    let disk = SimDisk::with_image(&world, disk_of(1 << 30), &image);
    let report = world.block_on(verify(&disk, Expect::default(), &mut |_, _| {}));
    let report = report.unwrap().unwrap();
    assert!(report.is_sound(), "{what}: {report}");
    assert!(
        !report.to_string().contains("damaged before"),
        "{what}: {report}"
    );
    let open = |image: &SimImage| reopen(image).unwrap_or_else(|error| panic!("{what}: {error}"));
    ledger.check(&open(&image), what);
    let newest = image
        .names()
        .iter()
        .filter(|name| name.ends_with(".ckpt"))
        .max()
        .unwrap()
        .to_string();
    image.flip(&newest, 40, 4);
    ledger.check(&open(&image), what);
}

#[test]
#[ignore = "slow"]
fn unused_slots_are_deleted_safely_across_a_power_cut_at_any_flush() {
    let (rig, hooks, ledger) = with_backlog();
    let cuts = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&cuts);
    rig.disk.observe(move |_, cut| seen.borrow_mut().push(cut));
    delivered(&rig, &hooks);
    rig.world.run_for(SHRINK_TIME);
    assert_eq!(slots_of(&as_seen(&rig)), SLOTS_LEFT);
    assert_eq!(rig.disk.counters().unclosed_files, 0);
    for (at, cut) in cuts.take().iter().enumerate() {
        for mode in cut.modes(at as u64, 2) {
            check(cut.image(&mode), &ledger, &format!("flush {at}, {mode:?}"));
        }
    }
    rig.world.run_for(SHRINK_TIME);
    assert!(cuts.borrow().is_empty(), "an idle store writes nothing");
}

#[test]
fn deletion_continues_after_an_error_in_any_step() {
    let (rig, hooks, _) = with_backlog();
    delivered(&rig, &hooks);
    let from = rig.disk.ops() as usize;
    rig.world.run_for(SHRINK_TIME);
    for op in rig.disk.log()[from..]
        .iter()
        .filter(|op| op.kind != OpKind::Space)
    {
        let what = format!("{op:?}");
        let (rig, hooks, mut ledger) = with_backlog();
        delivered(&rig, &hooks);
        rig.disk.set_faults(FaultPlan::none().at(op.op, Fault::EIO));
        rig.world.run_for(SHRINK_TIME);
        // A fence adds a segment.
        let fences = rig.store.stats().fences as usize;
        assert!(slots_of(&as_seen(&rig)) <= SLOTS_LEFT + fences, "{what}");
        check(
            rig.disk.snapshot().image(&CrashMode::NOTHING),
            &ledger,
            &what,
        );
        // New slots take the numbers of the deleted ones.
        for n in 100..116 {
            let (hooks, _) = rig.run(put(&rig.store, n..n + 1, HOOK_BYTES));
            ledger.add(&hooks, HOOK_BYTES);
        }
        ledger.check(&reopen(&as_seen(&rig)).unwrap(), &what);
    }
}

#[test]
fn a_store_that_restarts_with_unused_slots_deletes_them() {
    let (rig, hooks, ledger) = with_backlog();
    delivered(&rig, &hooks);
    let rig = reopen(&as_seen(&rig)).unwrap();
    rig.world.run_for(SHRINK_TIME);
    assert!(slots_of(&as_seen(&rig)) <= SLOTS_LEFT + 1);
    check(as_seen(&rig), &ledger, "restarted");
}

#[test]
fn segments_pinned_by_a_backup_are_deleted_only_after_it() {
    let (rig, hooks, _) = with_backlog();
    let (source, pin) = rig.run(rig.store.backup_source()).unwrap();
    let before = copied(&rig, &source);
    delivered(&rig, &hooks);
    rig.world.run_for(SHRINK_TIME);
    assert!(copied(&rig, &source) == before);
    drop(pin);
    rig.world.run_for(Duration::from_secs(5));
    assert_eq!(slots_of(&as_seen(&rig)), SLOTS_LEFT);
}

#[test]
fn a_disk_without_a_free_byte_gets_its_space_back_within_seconds() {
    let rig = open_image(6, None, disk_of(20 * SEGMENT), config()).unwrap();
    let hooks = fill(&rig, 0);
    rig.disk.set_capacity(bytes_of(&as_seen(&rig)));
    for hooks in hooks.chunks(32) {
        delivered(&rig, hooks);
    }
    rig.world.run_for(Duration::from_secs(5));
    assert!(rig.store.stats().free_bytes >= 8 * SEGMENT);
    assert_eq!(rig.store.admit(), Ok(()));
}

#[test]
fn steady_traffic_reuses_slots_instead_of_deleting_them() {
    let rig = fresh(4);
    for n in 0..400 {
        let (hooks, _) = rig.run(put(&rig.store, n..n + 1, HOOK_BYTES));
        delivered(&rig, &hooks);
        rig.world.run_for(Duration::from_millis(500));
    }
    let log = rig.disk.log();
    assert!(
        !log.iter()
            .any(|op| op.kind == OpKind::Remove && op.name.ends_with(".wal"))
    );
}
