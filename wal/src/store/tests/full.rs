//! Tests a full store. It must refuse hooks but still write delivery results, and those alone must free space
//! again, without a larger disk or a restart.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::disk::Disk;
use crate::disk::sim::{
    CrashMode, Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig, SimImage, SimSnapshot,
};
use crate::format::segment::SegmentHeader;
use crate::ids::SEQ_LEAP;
use crate::sim::SimWorld;
use crate::{Outcome, Record, Refusal, Seq, SinkNo, Store, StoreConfig};

pub(super) const SEGMENT: u64 = 64 << 10;

fn outcome(seq: Seq, sink: u16) -> Record {
    success(seq, SinkNo(sink))
}

/// Writes the delivery results of the hooks, as a shard's commit task does. Each group must become durable.
async fn deliver(store: &Store<SimDisk>, hooks: &[(Seq, u64)]) {
    for (seq, _) in hooks {
        assert!(store.enqueue(outcome(*seq, 3)) && store.enqueue(outcome(*seq, 9)));
    }
    while store.queued() > 0 {
        let group = begin_group(store, 0).await;
        assert_eq!(commit_group(store, group).await, Outcome::Durable);
    }
}

/// Runs `deliver`, and fails if it does not finish within a minute of virtual time.
pub(super) fn delivered(rig: &Rig, hooks: &[(Seq, u64)]) {
    let (store, hooks) = (rig.store.clone(), hooks.to_vec());
    let done = Rc::new(Cell::new(false));
    let is_done = Rc::clone(&done);
    rig.world.spawn(async move {
        deliver(&store, &hooks).await;
        is_done.set(true);
    });
    let limit = rig.world.now_us() + 60_000_000;
    let is_over = || done.get() || rig.world.now_us() > limit;
    rig.world.run_until(is_over).unwrap();
    assert!(done.get(), "the outcomes never found room");
}

/// Writes hooks until the store is full, and returns those that were acked.
pub(super) fn fill(rig: &Rig, from: u64) -> Vec<(Seq, u64)> {
    let mut acked = Vec::new();
    for number in from..from + 1_000 {
        rig.world.run_for(Duration::from_millis(1_200));
        match rig.store.admit() {
            Ok(()) => {}
            Err(refusal) => {
                assert_eq!(refusal, Refusal::Full);
                return acked;
            }
        }
        let put = put(&rig.store, number..number + 1, 3_000);
        let (hooks, outcome) = rig.run(put);
        assert_eq!(outcome, Outcome::Durable);
        acked.extend(hooks);
    }
    panic!("never full");
}

/// Delivers all hooks except every `keep`th, a few at a time, and returns the undelivered ones.
fn drain(rig: &Rig, acked: &[(Seq, u64)], keep: u64) -> Vec<(Seq, u64)> {
    let (kept, gone): (Vec<_>, Vec<_>) = acked.iter().partition(|(_, n)| n % keep == 0);
    for hooks in gone.chunks(4) {
        delivered(rig, hooks);
        rig.world.run_for(Duration::from_millis(100));
    }
    kept
}

pub(super) fn disk_of(capacity_bytes: u64) -> SimDiskConfig {
    SimDiskConfig {
        capacity_bytes,
        ..SimDiskConfig::new(6)
    }
}

/// Simulates a crash now, and reopens the store on a disk with the given capacity.
fn opens_as_it_is(rig: &Rig, config: &StoreConfig, capacity: u64, what: &str) -> Rig {
    let seen = as_seen(rig);
    let again = open_image(1, Some(&seen), disk_of(capacity), config.clone());
    again.unwrap_or_else(|error| panic!("{what}: {error}"))
}

fn cycles(config: StoreConfig, capacity: u64) {
    let rig = open_image(6, None, disk_of(capacity), config.clone()).unwrap();
    let mut stragglers: Vec<(Seq, u64)> = Vec::new();
    for turn in 0..4 {
        let mut acked = fill(&rig, turn * 1_000);
        assert!(acked.len() >= 4, "turn {turn}: {}", acked.len());
        acked.append(&mut stragglers);
        opens_as_it_is(&rig, &config, capacity, "full");
        stragglers = drain(&rig, &acked, 20);
        // The delivery results must survive a crash.
        let again = opens_as_it_is(&rig, &config, capacity, "drained");
        assert_eq!(
            again.report.live_hooks,
            stragglers.len() as u64,
            "turn {turn}"
        );
        rig.world.run_for(Duration::from_secs(30));
        assert_eq!(rig.store.admit(), Ok(()), "turn {turn}: room again");
        assert_eq!(rig.store.stats().fences, 0, "turn {turn}");
        let mut ledger = Ledger::default();
        ledger.add(&stragglers, 3_000);
        ledger.check(&rig, "stragglers");
    }
}

#[test]
fn a_full_disk_empties_by_deliveries_alone() {
    let config = StoreConfig {
        min_free_bytes: 2 * SEGMENT,
        ..config()
    };
    cycles(config, 8 * SEGMENT + (160 << 10));
}

#[test]
fn a_full_disk_empties_however_much_is_relocated() {
    let config = StoreConfig {
        min_free_bytes: 2 * SEGMENT,
        relocate_below_percent: 90,
        ..config()
    };
    cycles(config, 8 * SEGMENT + (160 << 10));
}

/// Other shards or programs have filled the disk, so the shard must rely on its own reusable slots.
#[test]
fn an_emptied_shard_takes_hooks_again_on_a_disk_that_others_filled() {
    let config = StoreConfig {
        min_free_bytes: 8 * SEGMENT,
        ..config()
    };
    let rig = open_image(6, None, disk_of(13 * SEGMENT), config.clone()).unwrap();
    let acked = fill(&rig, 0);
    let listed = rig.run(rig.disk.list()).unwrap();
    let used: u64 = listed.iter().map(|entry| entry.bytes).sum();
    rig.disk.set_capacity(used + (160 << 10));
    rig.world.run_for(Duration::from_secs(2));
    assert_eq!(rig.store.admit(), Err(Refusal::Full));
    let stragglers = drain(&rig, &acked, 1_000);
    assert_eq!(stragglers.len(), 1);
    rig.world.run_for(Duration::from_secs(30));
    assert_eq!(rig.store.admit(), Ok(()), "room again");
    let more = fill(&rig, 1_000);
    assert!(more.len() > 4, "{}", more.len());
    let mut ledger = Ledger::default();
    ledger.add(&more, 3_000);
    ledger.add(&stragglers, 3_000);
    ledger.check(&rig, "the second filling");
}

/// With no minimum of free space, the store fills the disk and uses every slot. It must still open after a
/// crash, and after a second one.
#[test]
fn what_fills_the_disk_leaves_the_next_open_its_segment() {
    for spare in [0, 4 << 10, 40 << 10, 63 << 10] {
        let capacity = 9 * SEGMENT + spare;
        let rig = open_image(6, None, disk_of(capacity), config()).unwrap();
        let acked = fill(&rig, 0);
        assert!(acked.len() > 20, "{}", acked.len());
        let (dead, kept) = acked.split_at(2);
        delivered(&rig, dead);
        let mut ledger = Ledger::default();
        ledger.add(kept, 3_000);
        let once = opens_as_it_is(&rig, &config(), capacity, "full");
        ledger.check(&once, "full");
        once.world.run_for(Duration::from_secs(5));
        let twice = opens_as_it_is(&once, &config(), capacity, "again");
        ledger.check(&twice, "again");
        for hooks in kept.chunks(4) {
            delivered(&twice, hooks);
            twice.world.run_for(Duration::from_secs(1));
        }
        twice.world.run_for(Duration::from_secs(30));
        assert_eq!(twice.store.admit(), Ok(()), "room again");
    }
}

/// A slot is created, but adding it to the slot list fails. Then another program fills the disk.
#[test]
fn a_slot_that_could_not_be_listed_at_once_is_used_all_the_same() {
    let rig = open_image(6, None, disk_of(64 * SEGMENT), config()).unwrap();
    // The first rename is the slot's, and the second is the slot list's.
    let renames = done_of(&rig.disk, OpKind::Rename);
    let faults = FaultPlan::none().nth(OpKind::Rename, renames + 1, Fault::EIO);
    rig.disk.set_faults(faults);
    let slots = slots_of(&as_seen(&rig));
    let limit = rig.world.now_us() + 10_000_000;
    let is_made = || slots_of(&as_seen(&rig)) > slots || rig.world.now_us() > limit;
    rig.world.run_until(is_made).unwrap();
    rig.disk.set_capacity(bytes_of(&as_seen(&rig)) + (40 << 10));
    rig.world.run_for(Duration::from_secs(10));
    let known = rig.store.inner.slots.borrow().count();
    assert_eq!(known as usize, slots_of(&as_seen(&rig)));
}

pub(super) fn bytes_of(image: &SimImage) -> u64 {
    let names = image.names();
    let bytes = names.iter().filter_map(|name| image.read(name));
    bytes.map(|file| file.len() as u64).sum()
}

pub(super) fn slots_of(image: &SimImage) -> usize {
    let names = image.names();
    names.iter().filter(|name| name.ends_with(".wal")).count()
}

/// The resource that another program has used up.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Taken {
    Bytes,
    Inodes,
    Both,
}

/// Opens the store on a disk that has space or inodes only for the existing files. Also returns a snapshot
/// from each flush of the open.
fn open_without_room(taken: Taken, image: &SimImage, what: &str) -> (Rig, Vec<SimSnapshot>) {
    let world = SimWorld::new(1);
    let mut free = disk_of(64 * SEGMENT);
    if taken != Taken::Inodes {
        free.capacity_bytes = bytes_of(image);
    }
    if taken != Taken::Bytes {
        free.files_max = image.names().len() as u64;
    }
    let disk = SimDisk::with_image(&world, free, image);
    let cuts = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&cuts);
    disk.observe(move |_, snapshot| seen.borrow_mut().push(snapshot));
    let rig = open_on(world, disk, config()).unwrap_or_else(|error| panic!("{what}: {error}"));
    let cuts = cuts.take();
    (rig, cuts)
}

/// Another program fills the disk, and the process crashes repeatedly, also during an open. The one reserved
/// slot must be enough for all the opens.
fn opens_again_and_again_without_room(taken: Taken, is_clean: bool) {
    let rig = open_image(6, None, disk_of(64 * SEGMENT), config()).unwrap();
    let mut ledger = Ledger::default();
    let mut acked = Vec::new();
    for number in 0..30 {
        let put = put(&rig.store, number..number + 1, 3_000);
        let (hooks, outcome) = rig.run(put);
        assert_eq!(outcome, Outcome::Durable);
        acked.extend(hooks);
    }
    rig.world.run_for(Duration::from_secs(2));
    if is_clean {
        rig.run(rig.store.close()).unwrap();
    }
    ledger.add(&acked, 3_000);
    let mut image = as_seen(&rig);
    let slots = slots_of(&image);
    let turns = if taken == Taken::Bytes { 10 } else { 3 };
    for turn in 0..turns {
        let what = format!("{taken:?}, clean {is_clean}, open {turn}");
        let (rig, cuts) = open_without_room(taken, &image, &what);
        ledger.check(&rig, &what);
        for (at, cut) in cuts.iter().enumerate() {
            for mode in cut.modes(turn, 1) {
                let what = format!("{what}, cut at flush {at}, {mode:?}");
                let (again, cuts) = open_without_room(taken, &cut.image(&mode), &what);
                ledger.check(&again, &what);
                for (at, cut) in cuts.iter().enumerate() {
                    let what = format!("{what}, then at flush {at}");
                    let (third, _) =
                        open_without_room(taken, &cut.image(&CrashMode::drawn(turn)), &what);
                    ledger.check(&third, &what);
                }
            }
        }
        // Write a delivery result, so that the last segment is not empty.
        let (seq, number) = acked.remove(0);
        delivered(&rig, &[(seq, number)]);
        ledger.0.remove(&number);
        rig.world.run_for(Duration::from_secs(2));
        image = as_seen(&rig);
        assert_eq!(slots_of(&image), slots, "{what}");
        let again = open_without_room(taken, &image, &what).0;
        assert_eq!(again.report.live_hooks, ledger.0.len() as u64, "{what}");
    }
    // Deliveries alone must free space, because the checkpoints that free slots have a reservation.
    let (rig, _) = open_without_room(taken, &image, "the last open");
    for hooks in acked.chunks(4) {
        delivered(&rig, hooks);
        rig.world.run_for(Duration::from_secs(1));
    }
    rig.world.run_for(Duration::from_secs(30));
    assert_eq!(
        rig.store.admit(),
        Ok(()),
        "{taken:?}, clean {is_clean}: room again"
    );
    let put = put(&rig.store, 100..101, 3_000);
    assert_eq!(rig.run(put).1, Outcome::Durable);
}

#[test]
#[ignore = "slow: full gate"]
fn a_killed_store_opens_again_and_again_without_a_free_byte() {
    opens_again_and_again_without_room(Taken::Bytes, false);
}

#[test]
#[ignore = "slow: full gate"]
fn a_stopped_store_opens_again_and_again_without_a_free_byte() {
    opens_again_and_again_without_room(Taken::Bytes, true);
}

#[test]
#[ignore = "slow: full gate"]
fn a_killed_store_opens_again_and_again_without_a_free_byte_or_inode() {
    opens_again_and_again_without_room(Taken::Both, false);
}

#[test]
#[ignore = "slow"]
fn a_stopped_store_opens_again_and_again_without_a_free_inode() {
    opens_again_and_again_without_room(Taken::Inodes, true);
}

/// The store uses the last inode while plenty of bytes are free, or another program takes all inodes during
/// the store's first checkpoints. In each case, deliveries alone must free space again.
#[test]
fn a_store_without_a_free_inode_empties_by_deliveries_alone() {
    for (files, taken_after) in [
        (16, None),
        (24, None),
        (64, Some(0)),
        (64, Some(3)),
        (64, Some(9)),
    ] {
        let what = format!("{files} files, taken after {taken_after:?}");
        let disk = SimDiskConfig {
            files_max: files,
            ..disk_of(1 << 30)
        };
        let rig = open_image(6, None, disk, config()).unwrap();
        rig.world.run_for(Duration::from_secs(2));
        let mut acked = Vec::new();
        if let Some(hooks) = taken_after {
            for number in 0..hooks {
                let put = put(&rig.store, number..number + 1, 3_000);
                acked.extend(rig.run(put).0);
                rig.world.run_for(Duration::from_secs(1));
            }
            let names = as_seen(&rig).names().len();
            rig.disk.set_files_max(names as u64);
        }
        for turn in 1..6 {
            acked.extend(fill(&rig, turn * 1_000));
            assert!(acked.len() > 4, "{what}, turn {turn}: {}", acked.len());
            for hooks in acked.chunks(4) {
                delivered(&rig, hooks);
                rig.world.run_for(Duration::from_secs(1));
            }
            rig.world.run_for(Duration::from_secs(30));
            assert_eq!(rig.store.admit(), Ok(()), "{what}, turn {turn}: room again");
            acked.clear();
        }
        rig.run(rig.store.close()).unwrap();
        assert_eq!(rig.store.stats().fences, 0, "{what}");
    }
}

#[test]
fn an_open_that_moves_the_last_segment_leaps_and_claims_what_it_moved() {
    let rig = fresh(7);
    // These hooks stay live, so that an open cannot reuse their segments.
    for number in 10..40 {
        let put = put(&rig.store, number..number + 1, 3_000);
        rig.run(put);
    }
    rig.world.run_for(Duration::from_secs(2));
    let (hooks, _) = rig.run(put(&rig.store, 0..2, 900));
    let (mut image, mut next_seq, mut moves) = (as_seen(&rig), rig.store.next_seq(), 0);
    for turn in 0..6 {
        let what = format!("open {turn}");
        let (rig, _) = open_without_room(Taken::Bytes, &image, &what);
        let least = next_seq.0 + SEQ_LEAP;
        next_seq = rig.report.next_seq;
        assert!(next_seq.0 >= least, "{what}: {next_seq}");
        image = as_seen(&rig);
        let at = rig.store.state().location(hooks[1].0).unwrap();
        let segments = rig.store.segments();
        let slot = segments.iter().find(|s| s.segment == at.segment).unwrap();
        let name = crate::slots::SlotNo(slot.slot).file_name();
        let header = SegmentHeader::decode(&image.read(&name).unwrap()).unwrap();
        if header.moved.times > 0 {
            moves += 1;
            let mut damaged = image.clone();
            damaged.flip(&name, at.offset + 800, 1);
            let refused = reopen(&damaged).err();
            let is_told = matches!(refused, Some(crate::OpenError::Damaged(_)));
            assert!(is_told, "{what}: {refused:?}");
        }
    }
    assert!(moves > 1, "{moves}");
}

/// The number of slots after `lives` runs of a store that accepts and delivers a few hooks in each.
fn slots_after(lives: u64, is_clean: bool) -> usize {
    let mut image = None;
    for life in 0..lives {
        let rig = open_image(life, image.as_ref(), disk_of(1 << 30), config()).unwrap();
        rig.world.run_for(Duration::from_secs(2));
        let put = put(&rig.store, life * 10..life * 10 + 3, 300);
        let (hooks, _) = rig.run(put);
        delivered(&rig, &hooks);
        rig.world.run_for(Duration::from_secs(2));
        if is_clean {
            rig.run(rig.store.close()).unwrap();
        }
        image = Some(as_seen(&rig));
    }
    slots_of(&image.unwrap())
}

/// Checks the slot counts that `docs/operate/sizing.md` gives for capacity planning.
#[test]
fn starts_take_no_more_than_so_many_slots() {
    let figures = [true, false].map(|is_clean| [1, 20, 60].map(|n| slots_after(n, is_clean)));
    assert_eq!(figures, [[3, 5, 5], [3, 21, 21]]);
}

/// If the only free slot has failed and no other can be created, that slot must be probed again.
#[test]
fn a_fence_on_a_full_disk_ends_when_the_disk_is_well_again() {
    for blocks in (6 * 16..12 * 16).step_by(4) {
        let config = StoreConfig {
            min_free_bytes: 0,
            ..config()
        };
        let rig = open_image(6, None, disk_of(blocks * 4096), config).unwrap();
        fill(&rig, 0);
        let from = rig.disk.ops();
        let plan = FaultPlan::none().during(from..u64::MAX, Fault::EIO);
        rig.disk.set_faults(plan);
        let put = put(&rig.store, 5_000..5_001, 500);
        assert_eq!(rig.run(put).1, Outcome::Fenced);
        rig.world.run_for(Duration::from_secs(3));
        rig.disk.set_faults(FaultPlan::none());
        rig.world.run_for(Duration::from_secs(60));
        assert!(!rig.store.is_fenced(), "{blocks}");
    }
}

#[test]
fn an_empty_shard_on_a_full_disk_takes_hooks_after_each_restart() {
    let config = StoreConfig {
        min_free_bytes: 1 << 40,
        ..config()
    };
    let mut rig = open_image(6, None, disk_of(1 << 30), config.clone()).unwrap();
    for turn in 0..4 {
        let hooks = fill(&rig, turn * 1_000);
        assert!(!hooks.is_empty(), "turn {turn}");
        delivered(&rig, &hooks);
        rig.world.run_for(Duration::from_secs(5));
        rig = opens_as_it_is(&rig, &config, 1 << 30, "emptied");
        rig.world.run_for(Duration::from_secs(5));
    }
}
