//! Tests that all stored hooks are republished when the log loses records while the node runs.

use crate::group::LogAnswer;
use ankusa_wal::disk::sim::Fault;
use ankusa_wal::{IntakeIdentity, IntakeOffset, LogOffset, Record};

use super::rig::Reply;
use super::rig::{Rig, rig};
use crate::group::Verdict;
use crate::testing::Mode;

fn three_kept() -> Rig {
    let rig = rig().serve();
    rig.consumer.pause();
    for key in ["a", "b", "c"] {
        assert!(rig.posted(key).is_acked());
    }
    rig.node.note_head(3, rig.node.ask_head());
    rig.run_ms(1_200);
    assert_eq!(rig.stored_marks().2, Some(2));
    rig
}

fn all_are_there_again(rig: &Rig, ids: &[ankusa_wal::HookId]) {
    let logged = rig.logged();
    for id in ids {
        assert!(logged.contains(id), "acked, and in one place only");
    }
    assert!(rig.delivered().is_empty());
    rig.node.note_head(rig.script.head(), rig.node.ask_head());
    rig.run_ms(2_500);
    let (watermark, _, offset) = rig.stored_marks();
    let last = rig.script.landed.borrow().iter().map(|r| r.seq).max();
    assert!(watermark >= last.unwrap());
    assert_eq!(offset, Some(rig.script.head() - 1));
    rig.consumer.start();
    rig.run_ms(500);
    let mut delivered = rig.delivered();
    delivered.sort();
    delivered.dedup();
    assert_eq!(delivered.len(), rig.delivered().len(), "each once");
}

/// The confirmation is queued for the driver, but not yet processed, when the loss is detected.
#[test]
fn a_confirm_of_the_lost_log_that_waits_in_line_counts_no_more() {
    let rig = three_kept();
    rig.log_down();
    let carried = rig.post("d");
    rig.until(|| !carried.is_open());
    let next_seq = rig.engine.store.next_seq();
    let seq = ankusa_wal::Seq(next_seq.0 - 1);
    rig.log().receive(LogAnswer {
        seq,
        result: Ok(()),
        is_late: true,
    });
    rig.log().freeze(next_seq);
    rig.run_ms(100);
    let before = rig.logged().len();
    rig.log_up();
    rig.run_ms(30_000);
    assert_eq!(rig.logged().len(), before + 1, "published to the new log");
}

#[test]
fn a_head_below_the_known_one_republishes_all_and_both_marks_start_over() {
    let rig = three_kept();
    let ids = rig.logged();
    rig.script.lose_all();
    let before = rig.node.ask_head();
    assert!(!rig.node.note_head(0, rig.node.ask_head()));
    assert_eq!(rig.node.epoch(), 1);
    assert!(
        rig.node.note_head(9, before),
        "an answer to an older question"
    );
    assert_eq!(rig.node.head(), None, "says nothing of this log");
    rig.run_ms(100);
    assert!(rig.stored_marks().2.is_none(), "durably forgotten");
    rig.run_ms(1_000);
    all_are_there_again(&rig, &ids);
}

#[test]
fn a_confirm_below_the_position_known_when_it_was_handed_over_does_the_same() {
    let rig = three_kept();
    let mut ids = rig.logged();
    rig.script.lose_all();
    // The new hook is in the new log. The earlier ones exist only in the store.
    let sent = rig.posted("d");
    assert!(sent.is_acked());
    ids.push(sent.id());
    rig.run_ms(1_000);
    assert_eq!(rig.node.epoch(), 1);
    all_are_there_again(&rig, &ids);
}

#[test]
fn what_was_in_flight_to_the_old_log_is_not_taken_as_confirmed_by_it() {
    let rig = three_kept();
    let mut ids = rig.logged();
    rig.script.set(Mode::Silent);
    let sent = rig.post("d");
    rig.run_ms(100);
    ids.push(*rig.logged().last().unwrap());
    rig.script.lose_all();
    rig.log_up();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(100);
    // The confirmation from before the loss arrives late.
    rig.script.let_go();
    rig.run_ms(3_000);
    assert!(!sent.is_open());
    all_are_there_again(&rig, &ids);
    let retry = rig.posted("d");
    assert!(retry.is_duplicate());
}

#[test]
fn a_crash_before_all_was_published_again_loses_none_of_it() {
    let rig = three_kept();
    let ids = rig.logged();
    rig.script.lose_all();
    rig.script.set(Mode::Lost);
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(500);
    let again = rig.crash().serve();
    for id in ids {
        assert!(again.logged().contains(&id));
    }
}

fn again(rig: &Rig, id: ankusa_wal::HookId) -> usize {
    rig.logged().iter().filter(|logged| **logged == id).count()
}

/// A recreated topic is detected twice: by a position below the known head, and later by its
/// identity. The hooks must be republished only once.
#[test]
fn a_log_made_anew_and_noticed_twice_is_published_to_once() {
    let rig = three_kept();
    let ids = rig.logged();
    rig.node.will_ask();
    rig.script.lose_all();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(1_000);
    assert_eq!(rig.node.epoch(), 1);
    assert!(rig.stored_marks().2.is_none(), "durably forgotten at once");
    assert!(rig.logged().is_empty(), "nobody knows yet which log it is");
    let other = IntakeIdentity {
        node: b"node".as_slice().into(),
        partition: 0,
        log: b"another".as_slice().into(),
    };
    rig.node.log_went_back(Some(other), 1);
    rig.run_ms(1_000);
    assert_eq!(rig.node.epoch(), 2);
    for id in &ids {
        assert_eq!(again(&rig, *id), 1);
    }
    all_are_there_again(&rig, &ids);
}

#[test]
fn a_log_that_is_the_same_after_all_is_published_to_once_that_is_known() {
    let rig = three_kept();
    let ids = rig.logged();
    rig.node.will_ask();
    rig.script.lose_all();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(500);
    assert!(rig.logged().is_empty());
    rig.node.is_sure();
    rig.run_ms(1_000);
    assert_eq!(rig.node.epoch(), 1);
    for id in &ids {
        assert_eq!(again(&rig, *id), 1);
    }
    all_are_there_again(&rig, &ids);
}

/// The end of the startup republish must not let the watermark pass hooks that the new log still
/// lacks.
#[test]
fn a_log_that_is_lost_while_a_boot_publishes_to_it_gets_everything_all_the_same() {
    let rig = three_kept();
    let mut ids = rig.logged();
    rig.script.set(Mode::Lost);
    rig.post("d");
    rig.run_ms(100);
    let rig = rig.crash();
    rig.node.will_ask();
    rig.run_ms(50);
    // Startup republishes `d`, at a position below the known head.
    rig.script.lose_all();
    let republished = rig.engine.republish_local(None, |_| false);
    assert_eq!(rig.world.block_on(republished).unwrap().records, 1);
    rig.log().offset_may_move();
    assert_eq!(rig.node.epoch(), 1);
    ids.extend(rig.logged());
    rig.run_ms(1_500);
    rig.node.is_sure();
    rig.run_ms(1_500);
    let logged = rig.logged();
    assert!(ids.iter().all(|id| logged.contains(id)), "in one place");
    rig.consumer.start();
    assert_eq!(rig.delivered_after(4).len(), 4);
}

/// If a late confirmation from before the loss raised the known head, the next confirmation would
/// look like a second loss.
#[test]
fn a_late_confirm_of_the_lost_log_is_no_head_of_the_new_one() {
    let rig = three_kept();
    rig.script.set(Mode::Silent);
    rig.post("d");
    rig.run_ms(100);
    rig.script.lose_all();
    rig.log_up();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(100);
    rig.script.let_go();
    rig.run_ms(3_000);
    assert!(rig.posted("e").is_acked());
    rig.run_ms(1_000);
    assert_eq!(rig.node.epoch(), 1, "lost once");
}

/// The position that a replay reached must count as a known head. Otherwise a loss between the
/// replay and the republish goes undetected once the log has grown to its former length.
#[test]
fn a_confirm_below_what_a_boot_has_read_shows_that_the_log_went_back() {
    let rig = three_kept();
    let mut ids = rig.logged();
    rig.log().has_read_below(3);
    assert!(rig.posted("d").is_acked());
    ids.extend(rig.logged().last());
    assert_eq!(rig.node.epoch(), 0, "it is where it was");
    rig.log().has_read_below(5);
    assert!(rig.posted("e").is_acked());
    ids.extend(rig.logged().last());
    assert_eq!(rig.node.epoch(), 1);
    rig.run_ms(1_000);
    all_are_there_again(&rig, &ids);
}

/// If the loss is detected between the replay and the republish, hooks that the replay saw must not
/// be assumed to be in the new log.
#[test]
fn what_a_boot_saw_in_a_log_that_is_lost_since_is_published_again() {
    let rig = three_kept();
    let ids = rig.logged();
    let rig = rig.crash();
    rig.node.will_ask();
    rig.script.lose_all();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(500);
    let republished = rig.engine.republish_local(None, |_| true);
    // Startup itself must republish them, before the key of a local-only hook can mark a duplicate.
    assert_eq!(rig.world.block_on(republished).unwrap().records, 3);
    rig.log().offset_may_move();
    rig.run_ms(1_500);
    rig.node.is_sure();
    rig.run_ms(1_500);
    let logged = rig.logged();
    assert!(ids.iter().all(|id| logged.contains(id)), "in one place");
}

/// If only one core knew of a confirmation, the log could lose that record and another core could
/// publish as many new ones without anything detecting the loss.
#[test]
fn what_a_core_has_confirmed_is_known_to_every_core_at_once() {
    let rig = three_kept();
    assert!(rig.posted("d").is_acked());
    assert_eq!(rig.node.head().unwrap().0, rig.script.head());
    // The reply to a head query can be older than a confirmation. That is not a loss.
    let asked = rig.node.ask_head();
    let answer = rig.script.head();
    assert!(rig.posted("e").is_acked());
    assert!(rig.node.note_head(answer, asked));
    assert_eq!(rig.node.head().unwrap().0, rig.script.head());
    assert_eq!(rig.node.epoch(), 0);
}

/// During a slow sync, the log confirms the hook and then loses it. The end of the sync must not
/// acknowledge the hook.
#[test]
fn what_the_log_confirmed_before_it_was_lost_acks_nothing_afterwards() {
    let rig = three_kept();
    rig.syncs_meet(&[Fault::Delay(200_000)]);
    let sent = rig.post("d");
    rig.run_ms(20);
    assert_eq!(rig.logged().len(), 4);
    rig.script.lose_all();
    rig.script.set(Mode::Lost);
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(300);
    assert_eq!(sent.reply(), Reply::Failed(Verdict::IntakeUnavailable));
    rig.log_up();
    rig.run_ms(5_000);
    assert!(rig.posted("d").is_duplicate());
    assert_eq!(rig.logged().len(), 4);
}

/// The hold must survive the reset of the offset, or a newer release would never read the skipped
/// record.
#[test]
fn a_log_that_lost_its_tail_keeps_what_a_newer_release_has_to_read() {
    let rig = three_kept();
    let row = IntakeOffset {
        offset: Some(LogOffset(0)),
        hold: Some(LogOffset(1)),
    };
    let written = rig.engine.commit.write_group(64, 64, move |builder| {
        builder.record(Record::Offset(row));
    });
    rig.world.block_on(written).unwrap();
    rig.script.lose_all();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(2_000);
    rig.node.note_head(rig.script.head(), rig.node.ask_head());
    rig.run_ms(2_500);
    let offset = rig.engine.store.state().meta().offset;
    assert_eq!(offset, row);
}

/// A republish must not change when a dedupe key expires, even after a clock step.
#[test]
fn a_republish_after_a_step_of_the_clock_moves_no_key() {
    let rig = three_kept();
    rig.world.shift_wall_ms(-25 * 3_600_000);
    let id = rig.posted("d").id();
    rig.script.lose_all();
    rig.node.note_head(0, rig.node.ask_head());
    rig.run_ms(3_000);
    assert_eq!(rig.logged().len(), 4);
    let retry = rig.posted("d");
    assert!(retry.is_duplicate());
    assert_eq!(retry.id(), id);
}
