//! What the operator sees: `sink test`, `status` and a hook's state.

use std::fs;
use std::sync::atomic::Ordering;

use super::*;
use crate::commands::expect;
use crate::reload::problem;

fn sinks(sink: &Sink) -> [String; 2] {
    let chat = r#"when: body.data.amount >= 100, transform: '{"text": "Paid " ~ body.data.amount}', headers: { x-key: CANARY }"#;
    [
        http_sink(sink, "invoices", "events: [invoce.*]"),
        http_sink(sink, "chat", chat),
    ]
}

/// For each sink of the first hook, whether it would receive the hook.
fn matches(result: &Value) -> Vec<bool> {
    let sinks = result["hooks"][0]["sinks"].as_array().unwrap();
    sinks.iter().map(|sink| sink["matches"] == true).collect()
}

#[test]
fn status_reports_a_filter_that_matches_nothing_or_fails() {
    let sink = Sink::start(200);
    let node = start(&sink, &sinks(&sink));
    edit(&node, "CANARY", "another-key");
    node.reload();
    let skipped = event(&node, "invoice.paid", 1);
    event(&node, "invoice.paid", 100);
    let history = format!("/v1/hooks/{skipped}/history");
    node.until("the state", || node.get(&history).1["state"] == "skipped");
    assert_eq!(node.get(&history).1["deliveries"], json!([]));
    for amount in 2..49 {
        event(&node, "invoice.paid", amount);
    }
    assert!(problem(&node, "filter_matches_nothing").is_null());
    event(&node, "invoice.paid", 49);
    let parts = ["pay/invoices", "Skipped: 50.", "\"invoice.paid\""];
    let text = expect(&node, "status", 0, &parts);
    assert!(!text.contains("filter of sink pay/chat"), "{text}");
    node.reload();
    expect(&node, "status", 0, &parts);

    edit(&node, "invoce", "invoice");
    node.reload();
    assert!(problem(&node, "filter_matches_nothing").is_null());
    post_raw(&node, "pay", "", b"not JSON");
    node.until("the warning", || {
        problem(&node, "filter_errors").is_object()
    });
}

#[test]
fn a_problem_does_not_quote_a_hook_that_failed_verification() {
    let sink = Sink::start(200);
    let keys = "verify: { type: bearer, secret: sixteen-byte-key }, on_verify_failure: accept_flag";
    let settings = format!("{DISK}{ARCHIVE}");
    let node = Node::start_as(sink.address, &[], &settings, &source(keys, &sinks(&sink)));
    (0..50).for_each(|amount| drop(event(&node, "a.strangers.text", amount)));
    let text = expect(&node, "status", 0, &["Skipped: 50."]);
    assert!(!text.contains("a.strangers.text"), "{text}");
}

#[test]
fn sink_test_tries_the_edited_file_on_a_body_and_on_an_archived_hook() {
    let sink = Sink::start(200);
    let node = start(&sink, &sinks(&sink));
    let id = event(&node, "invoice.paid", 1);
    until_finished(&node);
    let body = event_body("invoice.paid", 250).to_string();
    fs::write(node.dir.path().join("event.json"), body).unwrap();
    let parts = [
        "not in events",
        r#"{"text":"Paid 250"}"#,
        "x-key: [REDACTED]",
    ];
    let text = expect(
        &node,
        "sink test --source pay --data @event.json",
        0,
        &parts,
    );
    assert!(!text.contains("CANARY"), "{text}");

    for selection in [
        ["--id", &id].as_slice(),
        &["--source", "pay", "--last", "5"],
    ] {
        let result = node.ask(&[&["sink", "test"], selection].concat());
        assert_eq!(result["hooks"][0]["id"], id);
        assert_eq!(matches(&result), [false, false]);
    }
    // The operator's shell lacks the node's variables, and the node is not reloaded.
    edit(&node, "CANARY", "'${UNSET_KEY}'");
    edit(&node, "invoce", "invoice");
    let result = node.ask(&["sink", "test", "--id", &id]);
    assert_eq!(matches(&result), [true, false]);

    edit(&node, "\"Paid \" ~", "\"Paid \" +");
    let line = "sink test --source pay --data @event.json";
    expect(&node, line, 1, &["dead letter"]);
    edit(&node, ">= 100", ">=");
    expect(&node, line, 78, &["sinks[1].when"]);
    assert_eq!(sink.hits.load(Ordering::SeqCst), 0);
}

#[test]
fn sink_test_reads_a_managed_source_from_the_node() {
    let settings = format!("{DISK}{ARCHIVE}source_store: {{ type: persistent }}\n");
    let node = Node::start_as(free_port(), &[], &settings, "");
    let sinks = json!([
        { "name": "a", "type": "log", "events": ["push"], "transform": "body.ref" },
        { "name": "b", "type": "log", "events": ["issues"] },
    ]);
    let source = json!({ "name": "git", "provider": "github", "secret": "sixteen-byte-key", "sinks": sinks });
    let (status, answer) = node.order("POST", "/v1/tenants/acme/sources", &source);
    assert_eq!(status, 201, "{answer}");
    let request = ["--data", r#"{"ref": "main"}"#, "-H", "X-GitHub-Event: push"];
    let result = node.ask(&[&["sink", "test", "--source", "git"], &request[..]].concat());
    assert_eq!(matches(&result), [true, false]);
    assert_eq!(result["hooks"][0]["sinks"][0]["body"], "main");
}

#[test]
fn sink_test_needs_the_admin_token_for_a_stored_hook() {
    const TOKEN: &str = "the-token-that-reads-bodies";
    let mut node = Node::start(Sink::start(503).address);
    let id = node.post("app", &json!({}));
    node.stop();
    let token = format!("token: {TOKEN}, ");
    let tokens = format!("admin: {{ read_token: the-read-only-token-of-the-node, {token}");
    edit(&node, "admin: { ", &tokens);
    node.child = node.run_again();
    let post = || node.call(node.ingest, "POST", "/webhooks/app", Some(&json!({})));
    node.until("ready", || post().0 == 201);
    let line = format!("sink test --id {id}");
    expect(&node, &line, 0, &["matches"]);
    edit(&node, "read_token: the-read-only-token-of-the-node, ", "");
    edit(&node, TOKEN, "the-read-only-token-of-the-node");
    expect(&node, &line, 1, &["403"]);
}
