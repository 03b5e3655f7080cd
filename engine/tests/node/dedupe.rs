//! Dedupe keys on a running node.

mod mismatches;
mod queries;
mod with_valkey;

use std::io::Write;

use flate2::{Compression, write::GzEncoder};
use serde_json::Value;

use crate::harness::*;

const SOURCES: &str = "  keyed:
    verify: { type: none }
    dedupe: { parts: [ { form: id }, { form: status } ], on_mismatch: ignore }
    sinks: [ { type: log } ]
";

/// Posts raw bytes and returns the status and the response.
fn send(node: &Node, source: &str, body: &[u8]) -> (u16, Value) {
    let (status, _, text) = post_to(node.ingest, &format!("/webhooks/{source}"), "", body);
    (status, serde_json::from_str(&text).unwrap())
}

#[test]
fn composite_keys_survive_a_restart_and_missing_keys_are_reported() {
    let mut node = Node::start_as(Sink::start(200).address, &[], "", SOURCES);
    let id = |node: &Node, body: &[u8]| {
        let (status, answer) = send(node, "keyed", body);
        assert_eq!(status, 201);
        answer["id"].clone()
    };
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(b"id=1&status=paid").unwrap();
    let first = id(&node, &gzip.finish().unwrap());
    assert_ne!(id(&node, b"id=1&status=open"), first);

    assert_ne!(id(&node, b"id=1"), id(&node, b"id=1"));
    let series = "ankusa_dedupe_key_missing_total{source_id=\"keyed\"}";
    assert_eq!(node.metric(series), 2.0);
    node.stop();
    node.until_logged("the body has no such field");

    node.start_again(&[]);
    assert_eq!(id(&node, b"status=paid&id=1"), first);
}

#[test]
fn the_list_of_the_quarantine_has_the_event_id_and_type_that_a_request_states() {
    let source = "  pay: { verify: { type: github, secret: sixteen-byte-key }, on_verify_failure: quarantine, \
                  dedupe: { json: id }, event_type: { json: type }, sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], "", source);
    assert_eq!(
        send(&node, "pay", br#"{"id":"evt_7","type":"refund"}"#).0,
        202
    );
    let row = &node.get("/v1/quarantine").1["items"][0];
    assert_eq!(
        [&row["dedupe_key"], &row["event_type"]],
        ["evt_7", "refund"]
    );
    crate::commands::expect(&node, "quarantine list --table", 0, &["evt_7", "refund"]);
}
