//! Tests `on_intake_down: keep`.

use ankusa_commit::dual::{BreakerState, DualSettings};
use ankusa_commit::testing::Mode;
use ankusa_intake::Readiness;
use serde_json::{Value, json};

use super::rig::{Answered, Rig, rig_with, settings};

fn in_outage(pending_max_records: u64) -> Rig {
    let rig = rig_with(DualSettings {
        pending_max_records,
        breaker_failures: 3,
        ..settings()
    })
    .serve();
    rig.log_down();
    rig.node.set_readiness(Readiness::Unreachable);
    assert_eq!(rig.node.breaker(), BreakerState::Open);
    rig
}

fn end_outage(rig: &Rig) {
    rig.script.set(Mode::Confirm(100));
    rig.node.set_readiness(Readiness::Up);
    rig.until(|| rig.node.breaker() == BreakerState::Closed);
}

fn post(rig: &Rig, source: &str, key: &str, body: &str) -> Answered {
    let sent = rig.send(source, key, body.as_bytes());
    rig.until(|| !sent.is_open());
    sent.answered()
}

fn post_batch(rig: &Rig, ids: std::ops::Range<u32>) {
    let batch = Value::from_iter(ids.map(|id| json!({ "id": id })));
    assert_eq!(post(rig, "batches", "", &batch.to_string()).status, 507);
}

#[test]
fn a_hook_is_delivered_at_once_and_acknowledged_only_when_the_log_has_it() {
    let rig = in_outage(100);
    let first = post(&rig, "kept", "k", "{}");
    assert_eq!((first.status, &*first.word), (507, "intake_unavailable"));
    let ids = rig.delivered_after(1);
    assert_eq!(post(&rig, "kept", "k", "{}").word, "intake_pending");
    end_outage(&rig);
    assert_eq!(post(&rig, "kept", "k", "{}").id, Some(ids[0]));
    assert_eq!(rig.logged(), ids);
}

#[test]
fn other_sources_flagged_hooks_and_a_superseded_node_store_nothing() {
    let rig = in_outage(100);
    assert_eq!(post(&rig, "keyed", "k", "{}").status, 503);
    assert_eq!(post(&rig, "flagged", "k", "{}").status, 503);
    rig.node.overlap.set_superseded();
    assert_eq!(post(&rig, "kept", "k", "{}").status, 503);
    rig.run_ms(100);
    assert_eq!(rig.node.pending().records, 0);
    assert_eq!(rig.delivered(), []);
}

#[test]
fn sources_share_half_of_the_limit_and_their_completion_refuses_no_hook() {
    let rig = in_outage(100);
    post_batch(&rig, 0..30);
    for key in 0..30 {
        let expected = if key < 20 { 507 } else { 503 };
        assert_eq!(post(&rig, "kept", &key.to_string(), "{}").status, expected);
    }
    rig.run_ms(30_000);
    assert_eq!(rig.delivered().len(), 50);
    end_outage(&rig);
    assert!(rig.log().facts().carried > 40 && !rig.node.is_backlogged());
    let new = Vec::from_iter((0..50).map(|key| rig.post(&key.to_string())));
    rig.run_ms(3_000);
    assert!(new.iter().all(|sent| sent.answered().status == 201));
    assert_eq!(rig.logged().len(), 100);
    assert_eq!(rig.node.pending().records, 0);
}

#[test]
fn a_large_batch_is_kept_whole_although_an_element_is_already_carried() {
    let rig = in_outage(10_000);
    post_batch(&rig, 5..6);
    post_batch(&rig, 0..600);
    assert_eq!(rig.log().facts().carried, 600);
}

#[test]
fn a_hook_reaches_the_log_after_a_failed_sync_and_a_crash() {
    let rig = in_outage(100);
    rig.next_sync_fails();
    // Neither the disk nor the log has the hook yet, so another node should get it.
    assert_eq!(post(&rig, "kept", "k", "{}").status, 503);
    let ids = rig.delivered_after(1);
    rig.run_ms(30_000);
    assert_eq!(rig.crash().serve().logged(), ids);
}

#[test]
fn a_hook_that_only_the_log_has_is_not_passed_on_to_another_node() {
    for (source, status) in [("kept", 507), ("keyed", 503)] {
        let rig = rig_with(settings()).serve();
        rig.next_sync_fails();
        let answer = post(&rig, source, "k", "{}");
        assert_eq!(
            (answer.status, &*answer.word),
            (status, "store_unavailable")
        );
        assert_eq!(rig.delivered_after(1), rig.logged());
    }
}
