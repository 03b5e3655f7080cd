//! The filters and the dry run of dead letter replays.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::commands::expect;
use super::harness::*;

/// Starts a job and returns its path.
pub(crate) fn start_job(node: &Node, request: &Value) -> String {
    let (status, job) = node.order("POST", "/v1/replays", request);
    assert_eq!(status, 201, "{job}");
    format!("/v1/replays/{}", job["id"].as_str().unwrap())
}

/// Waits until a job is done and returns it.
pub(crate) fn finish(node: &Node, path: &str) -> Value {
    node.until("the job is done", || node.get(path).1["state"] == "done");
    node.get(path).1
}

#[test]
fn filters_select_the_dead_letters_that_are_counted_and_resent() {
    let sink = Sink::start(422);
    let node = Node::start(sink.address);
    let dead = || node.get("/v1/dlq").1["items"].as_array().map(Vec::len);
    let mut ids = Vec::new();
    for status in [422, 422, 400] {
        sink.status.store(status, Ordering::SeqCst);
        ids.push(node.post("app", &json!(status)));
        node.until("a dead letter", || dead() == Some(ids.len()));
    }
    sink.status.store(200, Ordering::SeqCst);
    let dry_run = |key: &str, value: &Value| {
        let mut request = json!({ "kind": "dlq", "dry_run": true });
        request[key] = value.clone();
        node.order("POST", "/v1/replays", &request).1
    };
    for (key, value, matched) in [
        ("id", json!(ids[0]), 1),
        ("ids", json!(ids[1..]), 2),
        ("since", json!("2020-01-01T00:00:00+02:00"), 3),
        ("status", json!(422), 2),
        ("status", json!("4xx"), 3),
        ("status", json!("timeout"), 0),
        ("until", json!(1_000_000_000_000_u64), 0),
        ("since", json!(0), 3),
        ("reason", json!("permanent"), 3),
        ("reason", json!("sink_gone"), 0),
    ] {
        assert_eq!(dry_run(key, &value)["matched"], matched, "{key}: {value}");
    }
    for (key, value) in [
        ("ids", json!([])),
        ("id", json!(null)),
        ("since", json!(1_767_225_600)),
        ("kind", json!("all")),
        ("since", json!("yesterday")),
        ("reason", json!("no_match")),
        ("status", json!(200)),
        ("dry_run", json!("true")),
    ] {
        let error = dry_run(key, &value);
        assert!(
            error["key"] == key && error["reason"].is_string(),
            "{value}: {error}"
        );
    }
    expect(
        &node,
        &format!("replay start --id {} --dry-run", ids[0]),
        0,
        &["send 1 dead letter"],
    );
    assert_eq!(node.get("/v1/replays").1["items"], json!([]));

    let job = finish(
        &node,
        &start_job(&node, &json!({ "kind": "dlq", "id": ids[1] })),
    );
    assert_eq!(
        (&job["moved"], &job["filter"]),
        (&json!(1), &json!({ "ids": [ids[1]] }))
    );
    node.until("delivered", || {
        node.get(&format!("/v1/hooks/{}", ids[1])).0 == 404
    });
    assert_eq!(dead(), Some(2));
}
