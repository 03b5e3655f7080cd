//! Damages the WAL one byte at a time. Data recorded as durable must never be lost silently, and a torn write
//! must never fail the open.

use super::*;
use crate::disk::BLOCK_BYTES;
use crate::disk::sim::{Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig, SimImage};
use crate::error::Damage;
use crate::format::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::sim::SimWorld;
use crate::{Lsn, OpenError, Outcome, SegmentId, Seq};

const SLOT: &str = "slot-0000.wal";
const BODY: usize = 40;

struct Case {
    image: SimImage,
    /// The hooks of each group. Group `n` is at index `n - 1`.
    ledgers: Vec<Ledger>,
    /// Offset and used bytes of each frame.
    frames: Vec<(u64, usize)>,
}

/// Writes groups of two hooks sequentially, so that each group records all earlier ones as durable.
fn case(groups: u64) -> Case {
    let rig = fresh(9);
    let mut ledgers = Vec::new();
    for group in 0..groups {
        let numbers = group * 2..group * 2 + 2;
        let (hooks, outcome) = rig.run(put(&rig.store, numbers, BODY));
        assert_eq!(outcome, Outcome::Durable);
        let mut ledger = Ledger::default();
        ledger.add(&hooks, BODY);
        ledgers.push(ledger);
    }
    let image = as_seen(&rig);
    let file = image.read(SLOT).unwrap();
    let mut frames = Vec::new();
    let mut pos = BLOCK_BYTES;
    for _ in 0..groups {
        let header = FrameHeader::decode(&file[pos..]).unwrap();
        frames.push((
            pos as u64,
            FRAME_HEADER_BYTES + header.payload_bytes as usize,
        ));
        pos += header.frame_bytes() as usize;
    }
    Case {
        image,
        ledgers,
        frames,
    }
}

fn damaged(result: Result<Rig, OpenError>, what: &str) -> Damage {
    match result {
        Err(OpenError::Damaged(damage)) => damage,
        Err(other) => panic!("{what}: {other}"),
        Ok(_) => panic!("{what}: opened"),
    }
}

#[test]
fn a_last_group_torn_at_any_byte_is_cut_and_nothing_before_it_is_lost() {
    let case = case(3);
    let (pos, used) = case.frames[2];
    for cut in 0..used {
        let mut image = case.image.clone();
        let zeros = vec![0; used - cut];
        image.overwrite(SLOT, pos + cut as u64, &zeros);
        let what = format!("cut at {cut}");
        let rig = reopen(&image).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(rig.report.last_lsn, Lsn(2), "{what}");
        assert_eq!(rig.report.live_hooks, 4, "{what}");
        case.ledgers[0].check(&rig, &what);
        case.ledgers[1].check(&rig, &what);
    }
}

#[test]
fn a_flip_in_a_claimed_group_refuses_and_names_it() {
    let case = case(4);
    let (pos, used) = case.frames[1];
    for at in 0..used {
        let mut image = case.image.clone();
        image.flip(SLOT, pos + at as u64, 1 << (at % 8));
        let what = format!("flip at {at}");
        let damage = damaged(reopen(&image), &what);
        assert_eq!(damage.file.as_deref(), Some(SLOT), "{what}");
        assert_eq!(damage.segment, Some(SegmentId(1)), "{what}");
        assert_eq!(damage.offset, pos, "{what}");
        assert_eq!(damage.lsns, Some((Lsn(2), Lsn(2))), "{what}");
        assert_eq!(damage.seqs, Some((Seq(3), Seq(5))), "{what}");
    }
}

#[test]
fn a_flip_in_an_unclaimed_last_group_cuts_only_that_group() {
    let case = case(3);
    let (pos, used) = case.frames[2];
    for at in 0..used {
        let mut image = case.image.clone();
        image.flip(SLOT, pos + at as u64, 1 << (at % 8));
        let what = format!("flip at {at}");
        let rig = reopen(&image).unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(rig.report.live_hooks, 4, "{what}");
        case.ledgers[0].check(&rig, &what);
        case.ledgers[1].check(&rig, &what);
    }
}

/// An open reads the groups above the durable LSN twice: once to verify them and once to rewrite them.
#[test]
fn a_bit_read_wrong_while_the_tail_is_written_again_stops_the_open_and_harms_nothing() {
    let mut case = case(3);
    let (pos, used) = case.frames[2];
    // Add free slots. With only one, the open would move the segment instead of rewriting its tail.
    for free in ["slot-0008.wal", "slot-0009.wal"] {
        case.image.put(free, &vec![0; 64 << 10]);
    }
    let whole = reopen(&case.image).unwrap();
    assert_eq!(whole.report.frames_rewritten, 1);
    let log = whole.disk.log();
    let mut reads = log.iter().filter(|op| op.kind == OpKind::Read);
    let second = reads.position(|op| op.pos == pos).unwrap() as u64;
    let flip = Fault::FlipRead((used - 10) as u32 * 8);
    let world = SimWorld::new(1);
    let faults = FaultPlan::none().nth(OpKind::Read, second, flip);
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(1).faults(faults), &case.image);
    match open_on(world, disk.clone(), config()) {
        Err(OpenError::Io { .. }) => {}
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opened with what was read wrong"),
    }
    let again = reopen(&disk.snapshot().as_seen()).unwrap();
    for ledger in &case.ledgers {
        ledger.check(&again, "opened again");
    }
}

#[test]
fn a_flip_in_the_padding_changes_nothing() {
    let case = case(3);
    for (pos, used) in &case.frames {
        for at in (*used..BLOCK_BYTES).step_by(97) {
            let mut image = case.image.clone();
            image.flip(SLOT, pos + at as u64, 0x10);
            let rig = reopen(&image).unwrap();
            for ledger in &case.ledgers {
                ledger.check(&rig, &format!("flip at {at}"));
            }
        }
    }
}

#[test]
fn a_flip_in_the_segment_header_is_damage_once_a_frame_behind_it_claims() {
    let case = case(3);
    for at in 0..128 {
        let mut image = case.image.clone();
        image.flip(SLOT, at, 0x40);
        let what = format!("flip at {at}");
        match reopen(&image) {
            Err(OpenError::Damaged(damage)) => {
                assert_eq!(damage.lsns, Some((Lsn(1), Lsn(2))), "{what}");
            }
            Err(other) => panic!("{what}: {other}"),
            Ok(_) => panic!("{what}: opened"),
        }
    }
}

#[test]
pub(super) fn a_torn_group_followed_by_a_whole_one_is_an_ordinary_power_cut() {
    let rig = fresh(10);
    let mut ledger = Ledger::default();
    let (hooks, _) = rig.run(put(&rig.store, 0..2, BODY));
    ledger.add(&hooks, BODY);
    rig.run(async {
        submit(&rig.store, 2..3, BODY).await;
        submit(&rig.store, 3..4, BODY).await;
        next_settled(&rig.store).await;
        next_settled(&rig.store).await;
    });
    let mut image = as_seen(&rig);
    // Groups 2 and 3 both record only group 1 as durable.
    image.overwrite(SLOT, 2 * BLOCK_BYTES as u64 + 100, &[0xff; 64]);
    let again = reopen(&image).unwrap();
    assert_eq!(again.report.frames_dropped, 1);
    assert_eq!(again.report.live_hooks, 2);
    ledger.check(&again, "cut");
    // The dropped group must not reappear at the next open.
    let third = reopen(&as_seen(&again)).unwrap();
    assert_eq!(third.report.live_hooks, 2);
    ledger.check(&third, "cut, then opened again");
}

#[test]
pub(super) fn a_zeroed_swapped_or_repeated_block_at_or_below_the_claim_refuses() {
    let case = case(5);
    let block = BLOCK_BYTES as u64;
    let file = case.image.read(SLOT).unwrap();
    let of = |n: usize| &file[n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES];
    // Frames 1..=5 are in blocks 1..=5, and frames 1..=4 are recorded as durable.
    let mut zeroed = case.image.clone();
    zeroed.overwrite(SLOT, 2 * block, &[0; BLOCK_BYTES]);
    assert_eq!(
        damaged(reopen(&zeroed), "zeroed").lsns,
        Some((Lsn(2), Lsn(2)))
    );
    let mut swapped = case.image.clone();
    swapped.overwrite(SLOT, 2 * block, of(3));
    swapped.overwrite(SLOT, 3 * block, of(2));
    assert_eq!(damaged(reopen(&swapped), "swapped").lsns.unwrap().0, Lsn(2));
    let mut repeated = case.image.clone();
    repeated.overwrite(SLOT, 3 * block, of(2));
    assert_eq!(
        damaged(reopen(&repeated), "repeated").lsns,
        Some((Lsn(3), Lsn(3)))
    );
    let mut all = case.image.clone();
    all.overwrite(SLOT, block, &vec![0; 3 * BLOCK_BYTES]);
    assert_eq!(
        damaged(reopen(&all), "three zeroed").lsns,
        Some((Lsn(1), Lsn(3)))
    );
}

#[test]
fn a_segment_that_is_absent_renamed_copied_or_of_another_store_is_named() {
    let rig = fresh(11);
    for at in 0..40 {
        rig.run(put(&rig.store, at..at + 1, 6000));
    }
    let image = as_seen(&rig);
    let mut missing = image.clone();
    missing.remove("slot-0001.wal");
    let damage = damaged(reopen(&missing), "missing");
    assert!(
        damage.segment.is_some() && damage.what.contains("missing"),
        "{damage}"
    );
    let mut renamed = image.clone();
    renamed.rename("slot-0001.wal", "slot-0077.wal");
    let damage = damaged(reopen(&renamed), "renamed");
    assert_eq!(damage.file.as_deref(), Some("slot-0001.wal"), "{damage}");
    let mut copied = image.clone();
    copied.put("slot-0077.wal", &image.read("slot-0001.wal").unwrap());
    assert!(damaged(reopen(&copied), "copied").segment.is_some());
    let other = crate::StoreConfig {
        store_uuid: [9; 16],
        ..config()
    };
    let result = open_image(
        1,
        Some(&image),
        crate::disk::sim::SimDiskConfig::new(1),
        other,
    );
    assert!(matches!(result, Err(OpenError::ForeignStore { .. })));
    let other = crate::StoreConfig {
        shard: crate::ShardId(4),
        ..config()
    };
    let result = open_image(
        1,
        Some(&image),
        crate::disk::sim::SimDiskConfig::new(1),
        other,
    );
    assert!(matches!(result, Err(OpenError::WrongShard { .. })));
}

#[test]
fn bytes_behind_the_tail_that_only_look_like_a_frame_claim_nothing() {
    let case = case(3);
    let file = case.image.read(SLOT).unwrap();
    let (pos, _) = case.frames[2];
    let real = FrameHeader::decode(&file[pos as usize..]).unwrap();
    // Simulate a forged frame header in the body of a torn hook. Only its salt is wrong.
    let forged = FrameHeader {
        salt: real.salt ^ 1,
        lsn: Lsn(1 << 40),
        durable_lsn: Lsn((1 << 40) - 1),
        ..real
    };
    let mut bytes = vec![0; FRAME_HEADER_BYTES];
    forged.encode(&mut bytes);
    let mut image = case.image.clone();
    for block in 1..4 {
        image.overwrite(SLOT, pos + block * BLOCK_BYTES as u64, &bytes);
    }
    let rig = reopen(&image).unwrap_or_else(|error| panic!("refused: {error}"));
    for ledger in &case.ledgers {
        ledger.check(&rig, "forged claims");
    }
}

/// No checkpoint or header refers to the newest segment. Without the slot list, its loss would look like a
/// shorter WAL.
#[test]
fn a_slot_that_is_gone_is_missed_whatever_was_in_it() {
    let rig = fresh(12);
    for at in 0..40 {
        rig.run(put(&rig.store, at..at + 1, 6000));
    }
    // Let any new slot be completed, because a missing slot is detected only once it is listed.
    rig.world.run_for(std::time::Duration::from_secs(1));
    let image = as_seen(&rig);
    let slots = image.names().into_iter().filter(|n| n.ends_with(".wal"));
    let slots: Vec<String> = slots.collect();
    assert!(slots.len() > 4, "{slots:?}");
    let (mut named, mut opened) = (0, 0);
    for slot in &slots {
        let mut gone = image.clone();
        gone.remove(slot);
        let damage = damaged(reopen(&gone), slot);
        named += u32::from(damage.file.as_ref() == Some(slot));
        // A store without a slot list opens unless something else reveals the loss, and then gets a list.
        gone.remove("slots.list");
        if let Ok(rig) = reopen(&gone) {
            opened += 1;
            assert!(as_seen(&rig).read("slots.list").is_some());
        }
        // A damaged slot list does not fail the open.
        let mut bad = image.clone();
        bad.flip("slots.list", 40, 1);
        reopen(&bad).unwrap();
    }
    assert!(named >= 2 && opened >= 2, "{named} {opened} of {slots:?}");
}
