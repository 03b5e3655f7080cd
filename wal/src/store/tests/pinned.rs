//! Tests a backup that never finishes. The segments that it copies must be kept, and the store must otherwise
//! work as usual.

use std::time::Duration;

use super::full::{SEGMENT, delivered, disk_of, fill};
use super::*;
use crate::disk::sim::{Fault, FaultPlan, OpKind, SimDiskConfig};
use crate::{BackupSource, Refusal, Seq, StoreConfig};

/// The segment bytes that a backup would copy.
pub(super) fn copied(rig: &Rig, source: &BackupSource) -> Vec<Vec<u8>> {
    let image = as_seen(rig);
    let segments = source.segments.iter();
    let part = |file: &str, end: u64| image.read(file).unwrap()[..end as usize].to_vec();
    segments.map(|s| part(&s.file, s.end)).collect()
}

#[test]
fn a_backup_that_hangs_holds_only_what_it_copies() {
    let config = StoreConfig {
        checkpoint_segments: 3,
        ..config()
    };
    let rig = open_image(13, None, SimDiskConfig::new(13), config).unwrap();
    let turn = |from: u64| {
        for number in from..from + 40 {
            let put = put(&rig.store, number..number + 1, 3_000);
            let hooks = rig.run(put).0;
            delivered(&rig, &hooks);
        }
        rig.world.run_for(Duration::from_secs(2));
        rig.store.stats().slots
    };
    turn(0);
    let taken = rig.run(rig.store.backup_source());
    let (source, _pin) = taken.unwrap();
    assert!(!source.segments.is_empty());
    let before = copied(&rig, &source);
    let slots: Vec<u32> = (1..20).map(|at| turn(at * 100)).collect();
    assert_eq!(slots[5], slots[18], "{slots:?}");
    assert!(copied(&rig, &source) == before);
}

/// A full store and the hooks in it.
fn full() -> (Rig, Vec<(Seq, u64)>) {
    let config = StoreConfig {
        min_free_bytes: 2 * SEGMENT,
        ..config()
    };
    let disk = disk_of(8 * SEGMENT + (160 << 10));
    let rig = open_image(6, None, disk, config).unwrap();
    let acked = fill(&rig, 0);
    (rig, acked)
}

/// The number of checkpoints begun during the next `seconds`.
fn begun_in(rig: &Rig, seconds: u64) -> u64 {
    let begun = || rig.store.inner.maintenance.borrow().next_number;
    let before = begun();
    rig.world.run_for(Duration::from_secs(seconds));
    begun() - before
}

#[test]
fn a_full_store_takes_no_checkpoints_for_what_a_backup_holds() {
    let (rig, acked) = full();
    let taken = rig.run(rig.store.backup_source());
    let (_, pin) = taken.unwrap();
    for hooks in acked.chunks(4) {
        delivered(&rig, hooks);
    }
    let begun = begun_in(&rig, 60);
    assert!(begun <= 4, "{begun}");
    assert_eq!(rig.store.admit(), Err(Refusal::Full));
    drop(pin);
    rig.world.run_for(Duration::from_secs(5));
    assert_eq!(rig.store.admit(), Ok(()), "room again");
}

#[test]
fn a_full_store_whose_checkpoints_fail_takes_one_a_second() {
    let (rig, acked) = full();
    let renames = rig.disk.log().into_iter();
    let renames = renames.filter(|op| op.kind == OpKind::Rename).count() as u64;
    let never_named = FaultPlan::none().nth_during(OpKind::Rename, renames..u64::MAX, Fault::EIO);
    rig.disk.set_faults(never_named);
    for hooks in acked.chunks(4) {
        delivered(&rig, hooks);
    }
    let begun = begun_in(&rig, 60);
    assert!((10..=62).contains(&begun), "{begun}");
    rig.disk.set_faults(FaultPlan::none());
    rig.world.run_for(Duration::from_secs(5));
    assert_eq!(rig.store.admit(), Ok(()), "room again");
}
