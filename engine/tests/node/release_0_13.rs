//! The data that release 0.13.0 was the first to store. `fixtures/make-0.13` describes it.
//!
//! Only fleet dedupe stores leases, so a unit test in `engine/host-loss/src/lost_periods.rs` checks their record.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::commands::expect;
use super::harness::{Node, Sink, post_to};
use super::release_0_3::{list, unpack};
use super::release_0_8::{old_response, start_writer};

/// Starts the node with `handler` as its sink, and with the token of the quarantined request.
fn start(home: &Path, handler: &Sink) -> Node {
    let file = home.join("ankusa.yml");
    let text = fs::read_to_string(&file).unwrap();
    let text = text
        .replace("127.0.0.1:9000", &handler.address.to_string())
        .replace("the-second-token", "the-third-token");
    fs::write(file, text).unwrap();
    start_writer(home, "")
}

/// Sends a hook that the node must accept, and returns whether it is a duplicate.
fn post(node: &Node, source: &str, token: &str, body: &str) -> bool {
    let header = format!("authorization: Bearer {token}\r\n");
    let path = format!("/webhooks/{source}");
    let (status, _, response) = post_to(node.ingest, &path, &header, body.as_bytes());
    assert_eq!(status, 201, "{response}");
    serde_json::from_str::<Value>(&response).unwrap()["duplicate"] == true
}

/// The bodies that the handler has got, in alphabetical order, after the node has delivered all that waited.
fn delivered(node: &Node, handler: &Sink) -> Vec<String> {
    node.until_is("/v1/status", "/queue/waiting", 0);
    let seen = handler.seen.lock().unwrap();
    let bodies = seen.iter().map(|(_, body)| body.clone());
    let mut bodies = Vec::from_iter(bodies.map(|body| String::from_utf8(body).unwrap()));
    bodies.sort();
    bodies
}

fn assert_whole(home: &Path) -> Node {
    let handler = Sink::start(200);
    let node = start(home, &handler);
    node.until_is("/v1/status", "/sinks/0/mismatches", 2);
    assert_eq!(delivered(&node, &handler), [""; 0]);
    node.until_is("/v1/replays", "/items/0/duplicates", 1);

    assert!(!post(&node, "acme/managed", "the-token-of-a-tenant", "{}"));
    let erased = old_response(home, "erased.json");
    let erased = format!("/v1/archive/hooks/{}", erased["id"].as_str().unwrap());
    assert_eq!(node.get(&erased).0, 404);
    let first = list(&node, "/v1/events?since=0&key=first&state=delivered", "id");
    let first = format!("/v1/archive/hooks/{}", first[0][0].as_str().unwrap());
    assert_eq!(node.get(&first).0, 200);

    // The key of a mismatch still makes its retry a duplicate.
    let mismatches = [
        r#"{"id":"first","changed":true}"#,
        r#"{"id":"late","changed":true}"#,
    ];
    for body in mismatches {
        assert!(post(&node, "payments", "the-token-of-a-fixture", body));
    }
    expect(&node, "quarantine release --yes --wait", 0, &[]);
    expect(&node, "replay start --status mismatch --yes --wait", 0, &[]);
    let expected = [mismatches[0], r#"{"id":"held"}"#, mismatches[1]];
    assert_eq!(delivered(&node, &handler), expected);
    node
}

#[test]
fn an_upgraded_node_keeps_its_mismatches_its_quarantine_and_its_encrypted_source() {
    let fixture = unpack("node-0.13.0");
    let node = assert_whole(fixture.path());
    // This part of the history was not yet copied to the archive, so a replacement lacks it.
    let released = list(&node, "/v1/events?since=0&state=duplicate", "source");
    assert_eq!(released, json!([["payments"]]));
}

#[test]
fn a_replacement_reads_the_progress_the_mismatch_and_the_quarantined_request_in_the_log() {
    let fixture = unpack("node-0.13.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    assert_whole(fixture.path());
}
