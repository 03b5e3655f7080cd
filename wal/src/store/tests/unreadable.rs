//! Tests permanently unreadable blocks. An open must fail with advice, `verify` must report them, and after a
//! repair the store must open with everything that was not reported as lost.

use super::*;
use crate::disk::BLOCK_BYTES;
use crate::disk::sim::{SimDisk, SimDiskConfig, SimImage};
use crate::offline::judge::Expect;
use crate::offline::{RepairPlan, VerifyReport, repair, verify};
use crate::sim::SimWorld;
use crate::{OpenError, Seq, SinkNo};

/// Writes several segments, two checkpoints, and a last group that is not yet recorded as durable.
fn written() -> (SimImage, Ledger) {
    let rig = fresh(64);
    let mut live = Ledger::default();
    for number in 0..30 {
        if number == 10 || number == 24 {
            rig.run(rig.store.checkpoint()).unwrap();
        }
        let put = put(&rig.store, number..number + 1, 5000);
        let hooks = rig.run(put).0;
        if number % 3 == 0 {
            live.add(&hooks, 5000);
            continue;
        }
        for sink in [SinkNo(3), SinkNo(9)] {
            rig.store.enqueue(success(hooks[0].0, sink));
        }
    }
    let last = rig.run(put(&rig.store, 30..31, 9000)).0;
    live.add(&last, 9000);
    let image = as_seen(&rig);
    let kept = verified_image(&image).judgement.kept;
    assert_eq!(
        kept.last().unwrap().frame.first_new_seq,
        Some(last[0].0),
        "these tests need a seed in which no relocation follows the last hook"
    );
    (image, live)
}

fn worn(image: &SimImage, name: &str, pos: u64) -> (SimWorld, SimDisk) {
    let world = SimWorld::new(1);
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(1), image);
    assert!(disk.make_unreadable(name, pos));
    (world, disk)
}

fn verified(world: &SimWorld, disk: &SimDisk) -> VerifyReport {
    let verified = async { verify(disk, Expect::default(), &mut |_, _| {}).await };
    world.block_on(verified).unwrap().unwrap()
}

fn verified_image(image: &SimImage) -> VerifyReport {
    let world = SimWorld::new(1);
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(1), image);
    verified(&world, &disk)
}

/// Repairs and opens the store, and checks that every missing live hook was reported. Returns the plan.
fn mended(world: SimWorld, disk: SimDisk, live: &Ledger, what: &str) -> RepairPlan {
    let report = async { repair(&disk, Expect::default(), &mut |_| true).await };
    let report = world.block_on(report).unwrap().unwrap();
    assert!(report.after.is_sound(), "{what}: {report}");
    let plan = report.plan;
    let rig = open_on(world, disk, config()).unwrap_or_else(|e| panic!("{what}: {e}\n{plan}"));
    let mut left = live.clone();
    left.0.retain(|_, (seq, _)| {
        let is_in = |seqs: Option<(Seq, Seq)>| seqs.is_none_or(|s| s.0 <= *seq && *seq < s.1);
        let is_named = plan.lost.iter().any(|damage| is_in(damage.seqs))
            || plan.lost_hooks.iter().any(|hook| hook.seq == *seq);
        let is_there = rig.store.state().location(*seq).is_some();
        assert!(
            is_there || is_named,
            "{what}: {seq} is lost and not named\n{plan}"
        );
        is_there
    });
    left.check(&rig, what);
    plan
}

#[test]
fn what_stops_every_open_is_named_by_verify_and_mended_by_a_repair() {
    let (image, live) = written();
    let (mut stopped, mut opened) = (0, 0);
    for name in image.names() {
        let is_slot = name.ends_with(".wal");
        if !is_slot && !name.ends_with(".ckpt") {
            continue;
        }
        let bytes = image.read(&name).unwrap().len() as u64;
        for pos in (0..bytes).step_by(BLOCK_BYTES) {
            let what = format!("{name} at {pos}");
            let (world, disk) = worn(&image, &name, pos);
            let report = verified(&world, &disk);
            match open_on(world, disk, config()) {
                Err(OpenError::Io { doing, source }) => {
                    let error = OpenError::Io { doing, source }.to_string();
                    assert!(error.contains("ankusa wal repair"), "{what}: {error}");
                    assert!(
                        !report.is_sound(),
                        "{what}: {error}, and verify says\n{report}"
                    );
                    assert!(report.to_string().contains(&name), "{what}: {report}");
                    stopped += 1;
                }
                Err(other) => panic!("{what}: {other}"),
                Ok(rig) => {
                    // The open does not read this block, but it may contain a live hook.
                    if report.is_sound() {
                        live.check(&rig, &what);
                    }
                    opened += 1;
                }
            }
            let (world, disk) = worn(&image, &name, pos);
            mended(world, disk, &live, &what);
        }
    }
    assert!(stopped > 20 && opened > 0, "{stopped} {opened}");
}

#[test]
fn a_repair_names_the_last_ack_where_it_may_have_been_and_nothing_else() {
    let (image, live) = written();
    let names = image.names();
    let report = verified_image(&image);
    let last = report.judgement.kept.last().unwrap();
    assert!(last.frame.header.lsn > report.judgement.claimed);
    let slots: Vec<&String> = names.iter().filter(|n| n.ends_with(".wal")).collect();
    let slot = slots[last.slot];
    let last_block = image.read(slot).unwrap().len() as u64 - BLOCK_BYTES as u64;
    let checkpoint = names.iter().rfind(|n| n.ends_with(".ckpt")).unwrap();
    let seq = live.0[&30].0;
    // The block directly after the last group may have held another acked group.
    let next = last.frame.header.next_seq;
    for (name, pos, lost_from) in [
        (slot, last.frame.offset, Some(seq)),
        (slot, last.frame.end() - BLOCK_BYTES as u64, Some(seq)),
        (slot, last.frame.end(), Some(next)),
        (slot, last_block, None),
        (checkpoint, 0, None),
    ] {
        let what = format!("{name} at {pos}");
        let (world, disk) = worn(&image, name, pos);
        let lost = mended(world, disk, &live, &what).lost;
        let from = lost.iter().map(|damage| damage.seqs.unwrap().0);
        assert_eq!(
            from.collect::<Vec<_>>(),
            Vec::from_iter(lost_from),
            "{what}"
        );
    }
}
