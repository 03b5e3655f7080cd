//! Tests the removal of erased hooks from the slots.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::full::{SEGMENT, delivered};
use super::shrink::check;
use super::*;
use crate::disk::sim::{CrashMode, Fault, FaultPlan, OpKind, SimImage, WriteFate};
use crate::format::envelope;
use crate::store::scrub::{Scrub, ScrubError, ScrubSpace};
use crate::{KeyedRow, TableId};

const HOOK_BYTES: usize = 9_000;
const ERASED: u64 = 1000;
const SECRET: u8 = b'#';

/// Allows this many segments.
struct Segments(u64);

impl ScrubSpace for Segments {
    fn request(&self, held: u64, more: u64) -> bool {
        held + more <= self.0 * SEGMENT
    }
}

/// Erased bodies are in free slots, after the end of segments, between live hooks and in the current segment.
fn with_erased() -> (Rig, Ledger) {
    let rig = fresh(5);
    let mut ledger = Ledger::default();
    for number in 0..28 {
        if number > 15 && ![22, 27].contains(&number) {
            let put = put(&rig.store, number..number + 1, HOOK_BYTES);
            ledger.add(&rig.run(put).0, HOOK_BYTES);
            continue;
        }
        rig.world.run_for(Duration::from_millis(50));
        let mut group = rig.store.try_begin_with(HOOK_BYTES + 300, 0).unwrap();
        let seq = group.hook(&draft(ERASED, &[SECRET; HOOK_BYTES]));
        rig.store.submit(group);
        rig.run(next_settled(&rig.store));
        delivered(&rig, &[(seq, ERASED)]);
        if number >= 14 {
            rig.run(rig.store.checkpoint()).unwrap();
        }
    }
    assert!(files_with_secret(&as_seen(&rig)) >= 4);
    (rig, ledger)
}

fn files_with_secret(image: &SimImage) -> usize {
    let has_secret = |name: &&String| {
        image
            .read(name)
            .unwrap()
            .chunks(64)
            .any(|part| part == [SECRET; 64])
    };
    image.names().iter().filter(has_secret).count()
}

/// Scrubs with up to `retries` errors, and checks what a power cut would then leave.
fn scrub(rig: &Rig, ledger: &Ledger, mut retries: u32, what: &str) {
    let mut scrub = Scrub::new(rig.store.clone());
    while let Err(error) = rig.run(scrub.run(&|id| id == id_of(ERASED), &Segments(2))) {
        assert!(retries > 0, "{what}: {error}");
        retries -= 1;
        rig.world.run_for(Duration::from_secs(2));
    }
    let image = rig.disk.snapshot().image(&CrashMode::NOTHING);
    assert_eq!(files_with_secret(&image), 0, "{what}");
    check(image, ledger, what);
}

#[test]
#[ignore = "slow"]
fn a_power_cut_at_any_flush_keeps_the_other_hooks_and_the_next_scrub_completes() {
    let (rig, ledger) = with_erased();
    let cuts = Rc::new(RefCell::new(Vec::new()));
    let seen = Rc::clone(&cuts);
    rig.disk.observe(move |_, cut| seen.borrow_mut().push(cut));
    scrub(&rig, &ledger, 0, "no cut");
    assert!(cuts.borrow().len() > 20);
    for (at, cut) in cuts.take().iter().enumerate() {
        let mut modes = cut.modes(at as u64, 2);
        // A header or an empty frame has data only in its first sector.
        modes.retain(|mode| !matches!(mode.writes, WriteFate::Mask(2..254)));
        for mode in modes {
            let what = format!("flush {at}, {mode:?}");
            check(cut.image(&mode), &ledger, &what);
            scrub(&reopen(&cut.image(&mode)).unwrap(), &ledger, 1, &what);
        }
    }
}

#[test]
fn a_scrub_continues_after_an_error_in_any_step() {
    let (rig, ledger) = with_erased();
    let from = rig.disk.ops();
    scrub(&rig, &ledger, 0, "no error");
    for op in from..rig.disk.ops() {
        let (rig, ledger) = with_erased();
        rig.disk.set_faults(FaultPlan::none().at(op, Fault::EIO));
        scrub(&rig, &ledger, 2, &format!("operation {op}"));
    }
}

#[test]
fn a_scrub_waits_for_a_backup_and_moves_no_hook_of_a_clean_segment() {
    let (rig, ledger) = with_erased();
    let backup = rig.run(rig.store.backup_source());
    let result = rig
        .world
        .block_on(Scrub::new(rig.store.clone()).run(&|_| true, &Segments(100)));
    assert!(matches!(result, Ok(Err(ScrubError::InUse(_)))));
    drop(backup);
    let location = || rig.store.state().location(ledger.0[&26].0);
    let before = location();
    scrub(&rig, &ledger, 0, "after the backup");
    assert_eq!(location(), before);
}

#[test]
fn a_scrub_at_its_limit_pauses_for_a_backup_and_then_reuses_slots() {
    let rig = fresh(5);
    let mut ledger = Ledger::default();
    for number in 0..60 {
        ledger.add(
            &rig.run(put(&rig.store, number..number + 1, HOOK_BYTES)).0,
            HOOK_BYTES,
        );
    }
    let backup = rig.run(rig.store.backup_source());
    let slots = rig.store.stats().slots;
    let mut scrub = Scrub::new(rig.store.clone());
    let result = rig.run(scrub.run(&|_| true, &Segments(1)));
    assert!(matches!(result, Err(ScrubError::Paused)), "{result:?}");
    drop(backup);
    rig.run(scrub.run(&|_| true, &Segments(1))).unwrap();
    assert!(rig.store.stats().slots <= slots + 2);
    check(as_seen(&rig), &ledger, "after the pause");
}

#[test]
fn a_later_scrub_of_an_empty_store_reads_no_slot() {
    let rig = fresh(5);
    let erase = || {
        delivered(&rig, &rig.run(put(&rig.store, 0..1, HOOK_BYTES)).0);
        let before = done_of(&rig.disk, OpKind::Read);
        scrub(&rig, &Ledger::default(), 0, "an empty store");
        done_of(&rig.disk, OpKind::Read) - before
    };
    assert!(erase() > 0);
    assert_eq!(erase(), 0);
}

#[test]
fn a_request_that_has_left_the_quarantine_is_overwritten_whatever_its_id() {
    let rig = fresh(5);
    let mut ledger = Ledger::default();
    ledger.add(&rig.run(put(&rig.store, 0..3, HOOK_BYTES)).0, HOOK_BYTES);
    let retry = draft(ERASED + 1, &[SECRET; HOOK_BYTES]);
    let mut group = rig.run(begin_group(&rig.store, 2 * HOOK_BYTES));
    let mut bytes = vec![0; envelope::encoded_len(&retry)];
    envelope::encode(&retry, rig.store.next_seq(), &mut bytes);
    group.quarantined_hook(rig.store.next_seq(), &bytes);
    rig.run(commit_group(&rig.store, group));
    let mut group = rig.run(begin_group(&rig.store, 100));
    group.row(KeyedRow {
        table: TableId::QUARANTINE,
        key: retry.id.0.into(),
        value: None,
    });
    rig.run(commit_group(&rig.store, group));
    assert_eq!(files_with_secret(&as_seen(&rig)), 1);
    scrub(&rig, &ledger, 0, "a released retry");
}
