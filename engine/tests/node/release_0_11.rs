//! The data that release 0.11.0 was the first to store. `fixtures/make-0.11` describes it.
//!
//! Only fleet dedupe reads the mark in the lost period's ID, so a unit test in `engine/fleet-dedupe/src/lost/periods.rs` checks it.

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::commands::expect;
use super::harness::{Node, post_to};
use super::release_0_3::unpack;
use super::release_0_8::{old_response, start_writer};

const RESEND_FROM: &str = "ankusa_possible_loss_resend_from_timestamp_seconds";

/// Sends JSON lines to the source `logs`, and returns the response.
pub(crate) fn post_lines(node: &Node, lines: &str) -> Value {
    let (status, _, response) = post_to(node.ingest, "/webhooks/logs", "", lines.as_bytes());
    assert_eq!(status, 201, "{response}");
    serde_json::from_str(&response).unwrap()
}

/// Resumes the sink of `logs`, and returns a summary of each message, in the order of their IDs.
pub(crate) fn deliver(node: &Node, home: &Path) -> Vec<Value> {
    expect(node, "sink resume --source logs", 0, &[]);
    node.until_is("/v1/wal", "/wal/deliveries", 0);
    let lines = fs::read_to_string(home.join("logs.ndjson")).unwrap();
    let parse = |line| serde_json::from_str::<Value>(line).unwrap();
    let mut messages = Vec::from_iter(lines.lines().map(parse));
    messages.sort_by_key(|message| message["id"].to_string());
    let summary = |message: &Value| {
        let body = STANDARD.decode(message["body_base64"].as_str().unwrap());
        json!({
            "body": String::from_utf8(body.unwrap()).unwrap(),
            "content_type": message["content_type"],
            "batch": message["headers"]["x-ankusa-batch-id"],
            "item": message["headers"]["x-ankusa-batch-item"],
        })
    };
    messages.iter().map(summary).collect()
}

/// What [`deliver`] returns for an element. `response` is the node's response to its batch.
pub(crate) fn element(response: &Value, item: &str, body: &str) -> Value {
    json!({ "body": body, "content_type": "application/json", "batch": response["batch_id"], "item": item })
}

/// Erases the batch of `response`, and checks the number of its hooks.
pub(crate) fn assert_erases(node: &Node, response: &Value, hooks: usize) {
    let batch = response["batch_id"].as_str().unwrap();
    let erase = format!("hook erase {batch} --yes");
    let removed = format!("Removed from the store: {hooks}.");
    expect(node, &erase, 0, &[&removed]);
}

fn assert_batches(node: &Node, home: &Path) {
    assert_erases(node, &old_response(home, "erased.json"), 2);

    let kept = old_response(home, "kept.json");
    let invalid_lines = json!({
        "body": "{\"id\":2,\"text\":\"cu\n\n4711",
        "content_type": "application/x-ndjson",
        "batch": null,
        "item": null,
    });
    let expected = [
        element(&kept, "1/2", r#"{"id":1}"#),
        element(&kept, "2/2", r#"{"id":3}"#),
        invalid_lines,
    ];
    assert_eq!(deliver(node, home), expected);

    let batch = fs::read_to_string(home.join("kept.ndjson")).unwrap();
    assert_eq!(post_lines(node, &batch)["duplicates"], 3);
    assert_eq!(node.metric("ankusa_dedupe_mismatches_total"), 0.0);
    let intact = post_lines(node, r#"{"id":2,"text":"cut"}"#);
    assert_eq!(intact["duplicates"], 0);
}

#[test]
fn an_upgraded_node_keeps_its_invalid_lines_and_its_lost_period() {
    let fixture = unpack("node-0.11.0");
    let periods = || old_response(fixture.path(), "writer/lost-periods.json")["periods"].take();
    let old = periods();
    let mut node = start_writer(fixture.path(), "");
    let from_s = old[0]["from_ms"].as_u64().unwrap() / 1000;
    node.until_metric(RESEND_FROM, from_s as f64);
    assert_batches(&node, fixture.path());
    node.stop();
    assert_eq!(periods(), old);
}

#[test]
fn a_replacement_has_the_invalid_lines_of_the_backup() {
    let fixture = unpack("node-0.11.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    assert_batches(&start_writer(fixture.path(), ""), fixture.path());
}
