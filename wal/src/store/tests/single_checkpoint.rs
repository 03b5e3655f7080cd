//! Tests a store with only one checkpoint. While the WAL is complete from its start, the store must survive
//! damage to that checkpoint.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use super::checkpoints::churn;
use super::full::{bytes_of, disk_of};
use super::*;
use crate::disk::sim::SimImage;
use crate::format::segment::SegmentHeader;
use crate::ids::SegmentId;

/// The checkpoints, oldest first.
fn checkpoints(image: &SimImage) -> Vec<String> {
    let mut names = image.names();
    names.retain(|name| name.ends_with(".ckpt"));
    names.sort();
    names
}

/// The segment number in each slot's header, if it has one.
fn headers(image: &SimImage) -> Vec<Option<SegmentId>> {
    let names = image.names().into_iter();
    let slots = names.filter(|name| name.ends_with(".wal"));
    let segment = |name: String| {
        let header = SegmentHeader::decode(&image.read(&name).unwrap());
        header.ok().map(|header| header.segment)
    };
    slots.map(segment).collect()
}

#[test]
fn the_log_stands_in_for_the_only_checkpoint() {
    let rig = fresh(14);
    let ledger = RefCell::new(Ledger::default());
    let first = churn(&rig.store, &ledger, 0..60);
    rig.run(first);
    rig.run(rig.store.close()).unwrap();
    let rig = reopen(&as_seen(&rig)).unwrap();
    assert!(rig.report.segments_scanned <= 1, "{:?}", rig.report);
    let segments = rig.store.segments().len();
    rig.world.run_for(Duration::from_secs(2));
    let more = churn(&rig.store, &ledger, 100..150);
    rig.run(more);
    assert!(rig.store.segments().len() > segments + 1);
    let mut image = as_seen(&rig);
    let only = checkpoints(&image);
    assert_eq!(only.len(), 1);
    image.flip(&only[0], 40, 4);
    let again = reopen(&image).unwrap();
    assert_eq!(again.report.checkpoints_bad, 1);
    ledger.borrow().check(&again, "from the log alone");
}

/// Slots that two checkpoints have freed still contain their old segments. If one checkpoint is damaged, the
/// open must not retain those as its fallback when it needs one of the slots for the new segment.
#[test]
fn the_log_that_stands_in_gives_way_to_an_open_that_needs_a_slot() {
    let rig = fresh(15);
    let ledger = RefCell::new(Ledger::default());
    let mut from = 0;
    let mut churn_on = |count: u64| {
        let more = churn(&rig.store, &ledger, from..from + count);
        rig.run(more);
        from += count;
    };
    churn_on(60);
    for _ in 0..2 {
        rig.run(rig.store.checkpoint()).unwrap();
    }
    // Write until every blank slot has a segment, but do not overwrite an old one.
    while headers(&as_seen(&rig)).contains(&None) {
        churn_on(1);
    }
    let mut image = as_seen(&rig);
    let segments: BTreeSet<_> = headers(&image).into_iter().flatten().collect();
    let newest = segments.last().map_or(0, |segment| segment.0);
    assert_eq!(segments.len() as u64, newest, "the whole log is there");
    let both = checkpoints(&image);
    assert_eq!(both.len(), 2);
    for name in both {
        let was = image.read(&name).unwrap();
        image.flip(&name, 40, 4);
        let disk = disk_of(bytes_of(&image));
        let again = open_image(1, Some(&image), disk, config());
        let again = again.unwrap_or_else(|error| panic!("{name}: {error}"));
        ledger.borrow().check(&again, &name);
        image.put(&name, &was);
    }
}
