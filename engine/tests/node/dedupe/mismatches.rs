//! Requests with a known key and a different body.

use serde_json::{Value, json};

use super::send;
use crate::harness::*;

const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }\nsource_store: { type: persistent }\n";

const SOURCES: &str =
    "  pay: { verify: none, tenant: acme, dedupe: { json: id }, sinks: [ { type: log } ] }
  large: { verify: none, dedupe: { json: id, ttl_seconds: 1h }, sinks: [ { type: log } ] }
  quiet: { verify: none, dedupe: { json: id, on_mismatch: ignore }, sinks: [ { type: log } ] }
  stripe: { verify: none, dedupe: stripe, sinks: [ { type: log } ] }
";

pub(super) fn count(node: &Node, source: &str) -> f64 {
    node.metric(&format!(
        "ankusa_source_dedupe_mismatches_total{{source_id=\"{source}\"}}"
    ))
}

/// The messages of the `dedupe_mismatch` problems.
pub(super) fn reported(node: &Node) -> Vec<String> {
    let status = node.get("/v1/status").1;
    let problems = status["problems"].as_array().unwrap().iter();
    problems
        .filter(|problem| problem["code"] == "dedupe_mismatch")
        .map(|problem| problem["message"].as_str().unwrap().to_owned())
        .collect()
}

fn event(state: &str) -> Value {
    json!({ "id": "p1", "state": state })
}

#[test]
fn a_mismatch_is_reported_until_the_key_changes_and_a_retry_is_not() {
    let mut node = Node::start_as(free_port(), &[], SETTINGS, SOURCES);
    let first = node.post("pay", &event("paid"));
    node.stop();
    node.start_again(&[]);
    assert_eq!(node.post("pay", &event("paid")), first);
    for source in ["quiet", "stripe"] {
        let id = node.post(source, &event("paid"));
        assert_eq!(node.post(source, &event("refunded")), id);
    }
    assert_eq!(node.metric("ankusa_dedupe_mismatches_total"), 0.0);
    assert_eq!(reported(&node), [""; 0]);

    for _ in 0..4 {
        assert_eq!(node.post("pay", &event("refunded")), first);
    }
    assert_eq!((count(&node, "pay"), count(&node, "quiet")), (4.0, 0.0));
    node.until_logged("discarded as a duplicate");
    let log = node.log();
    let lines: Vec<_> = log.lines().filter(|l| l.contains("discarded")).collect();
    assert!(lines.len() <= 2, "at most one line per core: {log}");
    for field in [r#""tenant":"acme""#, r#""source":"pay""#, r#""key":"p1""#] {
        assert!(lines[0].contains(field), "{log}");
    }
    node.reload();
    let messages = reported(&node);
    assert_eq!(messages.len(), 1);
    for text in ["source acme/pay ", ": 4.", "\"p1\"", &first] {
        assert!(messages[0].contains(text), "{messages:?}");
    }

    let parts = "{ parts: [ { json: id }, { body: sha256 } ] }";
    crate::reload::edit(&node, "{ json: id }", parts);
    node.reload();
    assert_eq!(reported(&node), [""; 0]);
    let ids = ["paid", "refunded", "paid"].map(|state| node.post("pay", &event(state)));
    assert!(ids[0] != ids[1] && ids[0] == ids[2], "{ids:?}");

    // One byte differs, in the middle of a large body.
    let padding = "x".repeat(400_000);
    for middle in ["a", "b"] {
        let body = event(&[&padding, middle, &padding].concat()).to_string();
        assert_eq!(send(&node, "large", body.as_bytes()).0, 201);
    }
    assert!(reported(&node)[0].contains("source large "));
}

#[test]
fn a_managed_source_is_named_and_can_ignore_mismatches() {
    let node = Node::start_as(free_port(), &[], SETTINGS, SOURCES);
    let mut source = json!({
        "name": "pay", "verify": "none", "dedupe": { "json": "id" }, "sinks": [{ "type": "log" }],
    });
    assert_eq!(node.order("POST", "/v1/tenants/b/sources", &source).0, 201);
    for state in ["paid", "refunded"] {
        node.post("b/pay", &event(state));
    }
    let series = r#"ankusa_source_dedupe_mismatches_total{tenant="b",source_id="b/pay"}"#;
    assert_eq!((node.metric(series), count(&node, "pay")), (1.0, 0.0));
    assert!(reported(&node)[0].contains("source b/pay "));

    source["dedupe"]["on_mismatch"] = "ignore".into();
    let (status, answer) = node.order("PUT", "/v1/tenants/b/sources/pay", &source);
    assert_eq!(status, 200, "{answer}");
    node.post("b/pay", &event("disputed"));
    assert_eq!((node.metric(series), reported(&node).len()), (1.0, 0));
}

#[test]
fn a_mismatch_is_still_reported_after_a_restart() {
    let mut node = Node::start_as(free_port(), &[], SETTINGS, SOURCES);
    assert_eq!(
        node.post("pay", &event("paid")),
        node.post("pay", &event("refunded"))
    );
    let mut grep = std::process::Command::new("grep");
    grep.args(["-rqa", "mismatched"])
        .arg(node.dir.path().join("data"));
    node.until_some("the stored row", || {
        grep.status().unwrap().success().then_some(())
    });
    node.stop();
    node.start_again(&[]);
    assert!(reported(&node)[0].contains("at least 1"));
    crate::managed::edit(&node, "{ json: id }", "{ json: state }");
    node.reload();
    assert_eq!(reported(&node), [""; 0]);
}
