//! Tests the read-ahead, which data an open can skip, and data that neither an open nor the offline tools can read.

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::disk::sim::{Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig, SimImage};
use crate::offline::judge::Expect;
use crate::offline::repair;
use crate::sim::SimWorld;
use crate::{HookId, OpenError, StoreConfig};

/// The hook id of every dedupe row found by an open, and whether any rows were reported as damaged.
fn dedupe(rig: &Rig) -> (BTreeMap<[u8; 16], HookId>, bool) {
    let (mut rows, newest) = rig.store.take_boot_dedupe().unwrap();
    let mut found = BTreeMap::new();
    let mut is_told = false;
    let run = async {
        while let Some(block) = rows.next_block(0).await {
            match block {
                Ok(block) => found.extend(block.iter().map(|row| (row.hash, row.id))),
                Err(_) => is_told = true,
            }
        }
    };
    rig.run(run);
    found.extend(newest.iter().map(|row| (row.hash, row.id)));
    (found, is_told)
}

const HOOKS: u64 = 256;

/// A store whose hooks are only on disk.
fn backlog(bytes: usize) -> (Rig, Ledger) {
    let large = StoreConfig {
        segment_bytes: 8 << 20,
        group_bytes_max: 128 << 10,
        ..config()
    };
    let rig = open_image(1, None, SimDiskConfig::new(1), large.clone()).unwrap();
    let mut ledger = Ledger::default();
    for first in (0..HOOKS).step_by(4) {
        ledger.add(&rig.run(put(&rig.store, first..first + 4, bytes)).0, bytes);
    }
    let rig = open_image(1, Some(&as_seen(&rig)), SimDiskConfig::new(1), large).unwrap();
    (rig, ledger)
}

#[test]
fn the_read_ahead_stays_small_for_sinks_whose_hooks_alternate() {
    for (sinks, read_bytes_max) in [(10, 128 << 10), (40, 20 << 10)] {
        let (rig, mut ledger) = backlog(15_000);
        ledger.0.retain(|number, _| number % sinks == 0);
        let before = rig.disk.log().len();
        ledger.check(&rig, "one sink's backlog");
        let log = rig.disk.log();
        let reads = log.iter().skip(before).filter(|op| op.kind == OpKind::Read);
        let largest = reads.map(|op| op.bytes).max().unwrap();
        assert!(
            largest <= read_bytes_max,
            "{largest} bytes with {sinks} sinks"
        );
    }
}

#[test]
fn the_read_ahead_grows_with_the_size_of_the_hooks() {
    for bytes in [2_000, 15_000] {
        let (rig, ledger) = backlog(bytes);
        let before = done_of(&rig.disk, OpKind::Read);
        ledger.check(&rig, "the backlog");
        let reads = done_of(&rig.disk, OpKind::Read) - before;
        // A span holds fewer than 64 hooks, because each group is padded. Spans of 128 KiB would hold 8 large ones.
        assert!(
            (1..=HOOKS / 16).contains(&reads),
            "{reads} reads for hooks of {bytes} bytes"
        );
    }
}

#[test]
fn a_blank_slot_is_not_read_to_its_end_and_one_with_frames_behind_a_lost_header_is() {
    let large = StoreConfig {
        segment_bytes: 4 << 20,
        ..config()
    };
    let rig = open_image(1, None, SimDiskConfig::new(1), large.clone()).unwrap();
    rig.world.run_for(Duration::from_secs(2));
    for number in 0..3 {
        rig.run(put(&rig.store, number..number + 1, 100));
    }
    let image = as_seen(&rig);
    assert_eq!(
        image.names().iter().filter(|n| n.ends_with(".wal")).count(),
        3
    );
    let again = open_image(1, Some(&image), SimDiskConfig::new(1), large.clone()).unwrap();
    let reads = again.disk.log();
    let reads = reads.iter().filter(|op| op.kind == OpKind::Read).count();
    // The last segment's slot is searched to its end, which takes four reads. Each blank slot takes one.
    assert!(again.report.bytes_scanned <= 7 << 20, "{:?}", again.report);
    assert!(reads < 20, "{reads}");
    let mut headless = image;
    headless.overwrite("slot-0000.wal", 0, &[0; 4096]);
    match open_image(1, Some(&headless), SimDiskConfig::new(1), large) {
        Err(OpenError::Damaged(_)) => {}
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opened without its only header"),
    }
}

/// A permanently unreadable generation stops every startup, because without its rows retries would be stored
/// again. Only an operator's repair discards it, and the repair reports the consequence.
#[test]
fn dedupe_rows_that_cannot_be_read_are_given_up_by_a_repair_and_nothing_else() {
    let rig = fresh(5);
    let mut ledger = Ledger::default();
    for number in 0..6 {
        let put = put(&rig.store, number..number + 1, 100);
        ledger.add(&rig.run(put).0, 100);
    }
    rig.run(rig.store.checkpoint()).unwrap();
    let image = as_seen(&rig);
    let is_generation = |name: &String| name.ends_with(".dedupe");
    let name = image.names().into_iter().find(is_generation).unwrap();
    let on_disk = |image: &SimImage| {
        let world = SimWorld::new(3);
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(3), image);
        (world, disk)
    };
    // Find the read numbers to fail. The tools read files in name order, first whole and then by block.
    let (world, disk) = on_disk(&image);
    world
        .block_on(crate::offline::scan(&disk, &mut |_, _| {}))
        .unwrap()
        .unwrap();
    let log = disk.log();
    let reads: Vec<_> = log.iter().filter(|op| op.kind == OpKind::Read).collect();
    let nth = reads.iter().position(|op| *op.name == *name).unwrap() as u64;
    let blocks = image.read(&name).unwrap().len().div_ceil(4096) as u64;
    let (world, disk) = on_disk(&image);
    let bad = FaultPlan::none().nth_during(OpKind::Read, nth..nth + 1 + blocks, Fault::EIO);
    disk.set_faults(bad.clone());
    let scanned = world.block_on(crate::offline::scan(&disk, &mut |_, _| {}));
    assert_eq!(
        scanned.unwrap().unwrap().unreadable_generations,
        [(name.clone(), 0)]
    );
    let (world, disk) = on_disk(&image);
    disk.set_faults(bad);
    let mut reported = String::new();
    let plan = world.block_on(repair(&disk, Expect::default(), &mut |plan| {
        reported = plan.to_string();
        true
    }));
    plan.unwrap().unwrap();
    assert!(
        reported.contains(&name) && reported.contains("LOST"),
        "{reported}"
    );
    let rig = reopen(&disk.snapshot().as_seen()).unwrap();
    ledger.check(&rig, "repaired");
    assert!(dedupe(&rig).1, "and the boot says so again");
    // The checkpoint still lists the removed generation, whose expiry must not fail the next checkpoint.
    rig.world.run_for(Duration::from_secs(120));
    rig.run(rig.store.checkpoint()).unwrap();
}
