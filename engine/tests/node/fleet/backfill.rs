//! Only the leader runs a backfill.

use std::sync::atomic::Ordering;

use super::*;
use crate::backfill::{GitHub, view};

/// Gives both nodes a backfill, each with a token of its own. `b` gets it first.
fn add_backfill(fleet: &Fleet, github: &GitHub, [a, b]: [&Node; 2]) {
    for (node, token) in [(b, "of-b"), (a, "of-a")] {
        let settings =
            json!({ "organization": "o", "hook_id": 7, "token": token, "interval_ms": "1s" });
        let source = github.source(&fleet.sink, settings);
        edit(
            node,
            "\nsources:\n",
            &format!("\nsources:\n  code: {source}\n"),
        );
        node.reload();
    }
}

#[test]
fn one_node_runs_the_backfill_and_its_successor_covers_the_whole_window() {
    let (fleet, github) = (Fleet::new(200), GitHub::start("/api/v3/orgs/o/hooks/7"));
    let [mut a, b] = fleet.pair();
    github.record("old", false, 201, 7200);
    add_backfill(&fleet, &github, [&a, &b]);
    // Only a run that has a position leaves out the old delivery.
    a.until("a second run", || view(&a)["last"]["examined"] == 0);
    assert!(!github.state().requests.concat().contains("of-b"));

    // Before the stop, because b can finish its first run before a has exited.
    github.state().node = Some(b.ingest);
    github.record("missed", false, 0, 7000);
    a.stop();
    b.until("the redelivery", || {
        fleet
            .sink
            .seen
            .lock()
            .unwrap()
            .iter()
            .any(|(_, body)| body == b"missed")
    });
    let state = github.state();
    let mut posts = state
        .requests
        .iter()
        .filter(|head| head.starts_with("POST"));
    assert!(posts.all(|head| head.contains("of-b")));
}

#[test]
fn another_node_runs_the_backfill_while_the_first_is_not_ready() {
    let (fleet, github) = (Fleet::new(500), GitHub::start("/api/v3/orgs/o/hooks/7"));
    let a = fleet.start_with("a", SHARED, &[("ANKUSA_WAL_MAX_LIVE_HOOKS", "1000")]);
    let b = fleet.start("b", SHARED);
    until_state(&b, "a", "live");
    add_backfill(&fleet, &github, [&a, &b]);
    github.state().node = Some(b.ingest);
    let post = || a.call(a.ingest, "POST", "/webhooks/app", Some(&json!({})));
    while post().0 == 201 {}
    let redeliver = |guid: &str| {
        let count = github.redeliveries();
        github.record(guid, false, 503, 0);
        b.until("the redelivery", || github.redeliveries() > count);
        let state = github.state();
        let mut requests = state.requests.iter();
        requests.rfind(|head| head.starts_with("POST")).cloned()
    };
    b.until("a run on b", || !view(&b)["last"].is_null());
    assert!(redeliver("first").unwrap().contains("of-b"));
    assert_eq!(row(&b, "a")["state"], "live");

    fleet.sink.status.store(200, Ordering::SeqCst);
    b.until("b stands by", || view(&b)["last"].is_null());
    assert!(redeliver("second").unwrap().contains("of-a"));
}
