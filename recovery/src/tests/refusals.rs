//! Tests when recovery refuses to continue, and that a refusal writes nothing.

use ankusa_wal::data_dir::StoreOrigin;

use super::*;
use crate::boot::Start;

/// A store with three hooks that are also in the log, after one complete replay.
fn existing(log: &TestLog) -> Remains {
    let node = Node::fresh(log, 1);
    node.run().unwrap();
    node.ingest(0, 0..3);
    let node = Node::reopen(log, &node.stop());
    node.run().unwrap();
    node.stop()
}

fn restored(log: &TestLog) -> Remains {
    let mut remains = existing(log);
    remains.facts.origin = StoreOrigin::Restored;
    remains.facts.incarnation = 2;
    remains
}

/// Appends six records, of which retention keeps only the last two.
fn passed_retention(log: &TestLog, first_seq: u64) {
    for at in 0..6 {
        log.push(record(0, first_seq + at, 100 + at));
    }
    log.set_earliest(log.head() - 2);
}

#[test]
fn node_id_mismatch_refuses_and_names_both() {
    let log = TestLog::new();
    let node = Node::reopen(&log, &existing(&log));
    let before = node.facts.borrow().clone();
    let refused = node.run_with(Options {
        node: "node-b".into(),
        ..options()
    });
    let refused = refused.unwrap_err();
    assert_eq!(refused.word(), "intake_node_mismatch");
    let text = refused.to_string();
    assert!(text.contains("node-a") && text.contains("node-b"), "{text}");
    assert_eq!(*node.facts.borrow(), before);
}

#[test]
pub(crate) fn truncated_log_refuses_a_restored_store_again_and_again() {
    let log = TestLog::new();
    let remains = restored(&log);
    passed_retention(&log, 1000);
    let node = Node::reopen(&log, &remains);
    let refused = node.run().unwrap_err();
    assert_eq!(
        refused,
        Refusal::Truncated {
            wanted: 3,
            earliest: 7
        }
    );
    let again = Node::reopen(&log, &node.stop());
    assert_eq!(again.run().unwrap_err(), refused);
    assert!(again.gaps.borrow().is_empty());
    assert_eq!(again.content().len(), 3);
}

#[test]
fn what_retention_takes_during_a_boot_is_not_passed_over() {
    for (origin, allow_gap, is_refused) in [
        (StoreOrigin::Restored, false, true),
        (StoreOrigin::Restored, true, false),
        (StoreOrigin::Fresh, false, true),
        (StoreOrigin::Existing, false, false),
    ] {
        let log = TestLog::new();
        let node = match origin {
            StoreOrigin::Fresh => {
                existing(&log);
                Node::fresh(&log, 1)
            }
            StoreOrigin::Restored => Node::reopen(&log, &restored(&log)),
            StoreOrigin::Existing => {
                let node = Node::reopen(&log, &existing(&log));
                node.ingest(0, 10..20);
                Node::reopen(&log, &node.stop())
            }
        };
        if origin != StoreOrigin::Existing {
            for at in 0..10 {
                log.push(record(0, 1000 + at, 100 + at));
            }
        }
        log.0.borrow_mut().breaks = (1, 1);
        log.0.borrow_mut().then_earliest = Some(9);
        let run = node.run_with(Options {
            allow_gap,
            chunk_records: 2,
            ..options()
        });
        match run {
            Err(Refusal::Truncated { wanted, earliest }) => {
                assert!(is_refused, "{origin:?}");
                assert!(wanted < earliest && earliest == 9, "{wanted}");
            }
            Ok(summary) => {
                assert!(!is_refused, "{origin:?}");
                assert_eq!(summary.gap.is_some(), allow_gap, "{origin:?}");
            }
            Err(other) => panic!("{origin:?}: {other}"),
        }
    }
}

#[test]
fn allow_gap_goes_on_and_leaves_an_audit_row() {
    let log = TestLog::new();
    let remains = restored(&log);
    passed_retention(&log, 1000);
    let node = Node::reopen(&log, &remains);
    let summary = node.run_with(Options {
        allow_gap: true,
        ..options()
    });
    let summary = summary.unwrap();
    assert_eq!(summary.counts.applied, 2);
    let gaps = node.gaps.borrow();
    assert_eq!(gaps.len(), 1);
    assert_eq!(
        (gaps[0].wanted, gaps[0].earliest, gaps[0].lost),
        (3, 7, Some(4))
    );
    assert_eq!(summary.gap.as_ref(), gaps.first());
    assert_eq!(node.offset(0), Some(8));
}

#[test]
fn truncated_log_only_warns_an_existing_store_that_handed_out_what_it_holds() {
    let log = TestLog::new();
    let remains = existing(&log);
    let node = Node::reopen(&log, &remains);
    node.ingest(0, 10..14);
    let remains = node.stop();
    log.set_earliest(log.head() - 1);
    let node = Node::reopen(&log, &remains);
    assert_eq!(node.run().unwrap().counts.present, 1);
    assert!(node.gaps.borrow().is_empty());
}

#[test]
fn older_copy_of_itself_is_treated_as_restored() {
    let log = TestLog::new();
    let remains = existing(&log);
    passed_retention(&log, 1 << 40);
    let node = Node::reopen(&log, &remains);
    assert_eq!(node.run().unwrap_err().word(), "intake_truncated");
}

#[test]
fn fresh_store_is_refused_when_the_log_holds_what_is_left_of_its_node() {
    let log = TestLog::new();
    passed_retention(&log, 1);
    let node = Node::fresh(&log, 1);
    let refused = node.run().unwrap_err();
    assert_eq!(
        refused,
        Refusal::Truncated {
            wanted: 0,
            earliest: 4
        }
    );
    // A new node id on the same topic is not refused.
    let node = Node::fresh(&log, 1);
    let fine = node.run_with(Options {
        node: "node-new".into(),
        ..options()
    });
    assert_eq!(fine.unwrap().counts.records, 0);
}

/// A search reads a whole partition, and retention continues meanwhile. That must not make a new
/// node read the topic again for every partition.
#[test]
fn node_that_is_new_to_a_busy_topic_searches_it_once() {
    let log = TestLog::new();
    log.0.borrow_mut().partitions = vec![Vec::new(); 3];
    for number in 1..=60 {
        log.push_to(number as usize % 3, record(0, number, number));
    }
    log.set_earliest(2);
    log.0.borrow_mut().taken_each = 1;
    let node = Node::fresh(&log, 1);
    let summary = node.run_with(Options {
        node: "node-new".into(),
        ..options()
    });
    assert_eq!(summary.unwrap().counts.records, 0);
    // After the search, each partition is read only from its head.
    let asked = log.0.borrow().asked.clone();
    assert_eq!(asked[3..], [(1, 20), (2, 20), (0, 20)]);
}

/// A search whose reader dies must not count as complete.
#[test]
fn fresh_store_is_refused_though_the_first_search_ends_early() {
    let log = TestLog::new();
    passed_retention(&log, 1);
    log.0.borrow_mut().mute = 1;
    let refused = Node::fresh(&log, 1).run().unwrap_err();
    assert_eq!(refused.word(), "intake_truncated");
}

#[test]
fn log_that_does_not_say_which_one_it_is_is_asked_again_though_nobody_judges_it() {
    let log = TestLog::new();
    let remains = restored(&log);
    let anew = TestLog::new();
    anew.0.borrow_mut().identity = "log-2".into();
    for number in 0..5 {
        anew.push(record(0, 1000 + number, 100 + number));
    }
    anew.0.borrow_mut().refusing = 1;
    let refused = Node::reopen(&anew, &remains).run_with(Options {
        verify: false,
        ..options()
    });
    assert_eq!(refused.unwrap_err().word(), "intake_recreated");
}

#[test]
fn log_of_another_identity_makes_an_existing_store_republish_all() {
    let log = TestLog::new();
    let remains = existing(&log);
    let anew = TestLog::new();
    anew.0.borrow_mut().identity = "log-2".into();
    let node = Node::reopen(&anew, &remains);
    let summary = node.run().unwrap();
    assert!(summary.log_went_back);
    assert_eq!((summary.republished, anew.head()), (3, 3));
    assert_eq!(node.facts.borrow().log.as_deref(), Some("log-2"));
    assert_eq!(node.offset(0), None);
    // The next startup finds them in its normal replay.
    let again = Node::reopen(&anew, &node.stop());
    let summary = again.run().unwrap();
    assert_eq!((summary.counts.present, summary.republished), (3, 0));
}

#[test]
fn log_whose_head_fell_below_the_offset_makes_an_existing_store_republish_all() {
    let log = TestLog::new();
    let remains = existing(&log);
    log.0.borrow_mut().partitions[0].truncate(1);
    let node = Node::reopen(&log, &remains);
    let summary = node.run().unwrap();
    assert!(summary.log_went_back);
    // The replay saw the one remaining record. The other two were republished.
    assert_eq!((summary.counts.present, summary.republished), (1, 2));
    assert_eq!(node.offset(0), Some(0));
}

#[test]
fn recreated_log_refuses_a_restored_store_until_the_gap_is_allowed() {
    let log = TestLog::new();
    let remains = restored(&log);
    let anew = TestLog::new();
    anew.0.borrow_mut().identity = "log-2".into();
    let node = Node::reopen(&anew, &remains);
    let refused = node.run().unwrap_err();
    assert_eq!(refused.word(), "intake_recreated");
    let text = refused.to_string();
    assert!(text.contains("log-1") && text.contains("log-2"), "{text}");
    assert_eq!(node.facts.borrow().log.as_deref(), Some("log-1"));
    let node = Node::reopen(&anew, &node.stop());
    let summary = node.run_with(Options {
        allow_gap: true,
        ..options()
    });
    let summary = summary.unwrap();
    assert_eq!(summary.republished, 3);
    let said = summary.to_string();
    assert!(said.ends_with(" positions_lost=unknown"), "{said}");
    let gaps = node.gaps.borrow();
    assert_eq!((gaps.len(), gaps[0].lost), (1, None));
}

#[test]
fn start_above_the_offset_is_refused() {
    let log = TestLog::new();
    let remains = existing(&log);
    for seq in 50..60 {
        log.push(record(0, seq, seq));
    }
    let node = Node::reopen(&log, &remains);
    let refused = node.run_with(Options {
        start: Start::Position(8),
        ..options()
    });
    assert_eq!(
        refused.unwrap_err(),
        Refusal::StartAbove { from: 8, wanted: 3 }
    );
    let fine = node.run_with(Options {
        start: Start::Position(2),
        ..options()
    });
    assert_eq!(fine.unwrap().counts.applied, 10);
}

#[test]
fn log_that_does_not_answer_ends_a_run_that_does_not_wait() {
    let log = TestLog::new();
    log.0.borrow_mut().silent = 1;
    let node = Node::fresh(&log, 1);
    let refused = node.run_with(Options {
        wait: false,
        ..options()
    });
    assert_eq!(refused.unwrap_err().word(), "intake_unavailable");
}

#[test]
fn blank_shard_of_an_existing_store_does_not_ask_for_the_whole_log_again() {
    let log = TestLog::new();
    let mut remains = existing(&log);
    let blank = Node::fresh(&log, 2).stop();
    remains.images.push(blank.images[1].clone());
    let node = Node::reopen(&log, &remains);
    node.run().unwrap();
    assert_eq!(log.0.borrow().asked.last(), Some(&(0, 3)));
    assert_eq!(node.offset(1), Some(2));
}

#[test]
fn boot_without_replay_leaves_the_offset_and_is_refused_to_a_store_that_is_not_an_existing_one() {
    let log = TestLog::new();
    let by_hand = || Options {
        replay: false,
        ..options()
    };
    let refused = Node::fresh(&log, 1).run_with(by_hand()).unwrap_err();
    assert_eq!(refused.word(), "intake_not_recovered");
    let remains = existing(&log);
    log.push(record(0, 50, 50));
    let node = Node::reopen(&log, &remains);
    let summary = node.run_with(by_hand()).unwrap();
    assert_eq!((summary.counts.records, node.offset(0)), (0, Some(2)));
    let node = Node::reopen(&log, &node.stop());
    assert_eq!(node.run().unwrap().counts.applied, 1);
}
