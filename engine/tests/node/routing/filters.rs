//! `events` and `when` on every path by which a hook reaches its sinks.

mod undecided;
mod without_archive;

use std::sync::atomic::Ordering;

use super::*;
use crate::commands::expect;

const INVOICES: &str = "events: ['invoice.*']";
const LARGE: &str = "when: body.data.amount >= 100";
const DUAL: &str = "wal: { type: dual, segment_bytes: 2 MiB }
intake: { type: memory, node_id: n-1, publish_timeout_ms: 10s }
backup: { enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: a-key-of-some-length, store: { type: local, root: ./backup } }\n";

fn two_sinks(sink: &Sink) -> [String; 2] {
    [
        http_sink(sink, "invoices", INVOICES),
        http_sink(sink, "large", LARGE),
    ]
}

/// Waits until no delivery is waiting, and this many are dead letters.
pub(super) fn until_dead(node: &Node, count: u64) {
    node.until("the dead letters", || {
        let queue = &node.get("/v1/status").1["queue"];
        queue["dead"] == count && queue["waiting"] == 0
    });
}

/// Replays the dead letters, of which `left` stay.
fn replay_dead(node: &Node, left: u64) {
    finish(node, &start_job(node, &json!({ "kind": "dlq" })));
    until_dead(node, left);
}

fn until_counted(node: &Node, sink: &str, result: &str, count: u32) {
    let labels = format!("source_id=\"pay\",sink=\"{sink}\",result=\"{result}\"");
    let line = format!("ankusa_sink_filter_results_total{{{labels}}} {count}\n");
    node.until(&line, || {
        let (_, page) = node.call(node.admin, "GET", "/metrics", None);
        page.contains(&line)
    });
}

#[test]
fn each_sink_gets_its_events_and_an_unreadable_hook_goes_to_none() {
    let sink = Sink::start(200);
    let node = start(&sink, &two_sinks(&sink));
    let both = event(&node, "invoice.paid", 100);
    let small = event(&node, "invoice.paid", 1);
    let charge = event(&node, "charge.failed", 500);
    let skipped = event(&node, "charge.failed", 1);
    let (_, broken) = post_raw(&node, "pay", "", b"{\"data\": ");
    assert_eq!(event(&node, "charge.failed", 1), skipped, "a duplicate");
    until_dead(&node, 2);

    assert_received(&sink, "invoices", &[&both, &small]);
    assert_received(&sink, "large", &[&both, &charge]);
    assert_eq!(node.get("/v1/dlq").1["items"][0]["id"], broken);
    for (head, _) in requests(&sink, "invoices") {
        assert_eq!(header(&head, "x-ankusa-event-type"), Some("invoice.paid"));
    }
    for name in ["invoices", "large"] {
        for (result, count) in [("matched", 2), ("skipped", 2), ("error", 1)] {
            until_counted(&node, name, result, count);
        }
    }
    let archived = format!("/v1/archive/hooks/{skipped}");
    node.until("the archive", || node.get(&archived).0 == 200);
}

#[test]
fn a_body_that_is_too_long_to_scan_without_yielding_is_filtered() {
    let sink = Sink::start(200);
    let node = start(&sink, &two_sinks(&sink));
    let items = "0,".repeat(400_000);
    let body = format!(r#"{{"id": "a", "items": [{items}0], "type": "invoice.paid"}}"#);
    let (_, invoice) = post_raw(&node, "pay", "", body.as_bytes());
    until_finished(&node);
    assert_received(&sink, "invoices", &[&invoice]);
    assert_received(&sink, "large", &[]);
}

#[test]
fn a_filter_reads_the_headers_the_query_and_the_type_of_a_preset() {
    let sink = Sink::start(200);
    let when =
        "when: \"event == 'Push Hook' and query.env == 'prod' and headers['X-Team'] == 'a'\"";
    let source = format!(
        "  git: {{ provider: gitlab, secret: a-long-token-of-the-source, on_no_match: discard, sinks: [{}] }}\n",
        http_sink(&sink, "deploy", when)
    );
    let node = Node::start_as(sink.address, &[], "", &source);
    let post = |event: &str, env: &str, team: &str| {
        let headers = format!(
            "x-gitlab-token: a-long-token-of-the-source\r\nx-gitlab-event: {event}\r\nx-team: {team}\r\n"
        );
        let body = json!([event, env, team]).to_string();
        let (status, id) = post_raw(&node, &format!("git?env={env}"), &headers, body.as_bytes());
        assert_eq!(status / 100, 2);
        id
    };
    let wanted = post("Push Hook", "prod", "a");
    post("Note Hook", "prod", "a");
    post("Push Hook", "test", "a");
    post("Push Hook", "prod", "b");
    until_finished(&node);
    assert_received(&sink, "deploy", &[&wanted]);
}

#[test]
fn an_archive_replay_delivers_what_a_misspelt_filter_skipped() {
    let sink = Sink::start(200);
    let node = start(&sink, &[http_sink(&sink, "invoices", "events: [invoce.*]")]);
    let missed = event(&node, "invoice.paid", 1);
    event(&node, "charge.failed", 1);
    until_finished(&node);
    assert_received(&sink, "invoices", &[]);

    edit(&node, "invoce", "invoice");
    node.reload();
    let later = event(&node, "invoice.paid", 2);
    until_finished(&node);
    assert_received(&sink, "invoices", &[&later]);
    replay_archive(&node);
    assert_received(&sink, "invoices", &[&missed, &later]);
}

#[test]
fn a_new_filter_leaves_the_backlog_and_the_dead_letters_alone() {
    let sink = Sink::start(422);
    let node = start(&sink, &[http_sink(&sink, "invoices", "paused: false")]);
    let dead = event(&node, "charge.failed", 1);
    node.until("a dead letter", || node.get("/v1/dlq").1["total"] == 1);
    edit(&node, "paused: false", "paused: true");
    node.reload();
    let waiting = event(&node, "charge.failed", 2);

    sink.seen.lock().unwrap().clear();
    sink.status.store(200, Ordering::SeqCst);
    edit(&node, "paused: true", INVOICES);
    node.reload();
    event(&node, "charge.failed", 3);
    replay(&node, &json!({ "kind": "dlq" }));
    assert_received(&sink, "invoices", &[&dead, &waiting]);
}

#[test]
fn recovery_from_the_intake_log_filters_and_keeps_skipped_hooks() {
    let sink = Sink::start(503);
    let settings = DUAL.to_owned() + &ARCHIVE.replace("100", "5m");
    let mut node = Node::start_as(sink.address, &[], &settings, &source("", &two_sinks(&sink)));
    node.ask(&["backup", "now"]);
    let invoice = event(&node, "invoice.paid", 1);
    let large = event(&node, "charge.failed", 500);
    let skipped = event(&node, "charge.failed", 1);
    node.lose_disk();

    sink.seen.lock().unwrap().clear();
    sink.status.store(200, Ordering::SeqCst);
    edit(&node, "roll_ms: 5m", "roll_ms: 100");
    node.start_again(&[]);
    until_finished(&node);
    assert_received(&sink, "invoices", &[&invoice]);
    assert_received(&sink, "large", &[&large]);
    assert_eq!(event(&node, "charge.failed", 1), skipped, "a duplicate");

    edit(&node, ">= 100", ">= 1");
    node.reload();
    replay_archive(&node);
    assert_received(&sink, "large", &[&invoice, &large, &skipped]);
}

#[test]
fn a_replay_of_source_unknown_dead_letters_filters_and_keeps_skipped_hooks() {
    let sink = Sink::start(503);
    let settings = DUAL.to_owned() + &ARCHIVE.replace("100", "5m");
    let mut node = Node::start_as(sink.address, &[], &settings, &source("", &two_sinks(&sink)));
    node.ask(&["backup", "now"]);
    let invoice = event(&node, "invoice.paid", 1);
    let large = event(&node, "charge.failed", 500);
    let skipped = event(&node, "charge.failed", 1);
    node.lose_disk();

    sink.seen.lock().unwrap().clear();
    sink.status.store(200, Ordering::SeqCst);
    edit(&node, "roll_ms: 5m", "roll_ms: 100");
    edit(&node, "  pay:", "  other:");
    node.start_again(&[]);
    node.until("the dead letters", || node.get("/v1/dlq").1["total"] == 3);
    let listed = node.get("/v1/dlq").1;
    assert_eq!(listed["items"][0]["reason"], "source_unknown");

    edit(&node, "  other:", "  pay:");
    node.reload();
    replay(&node, &json!({ "kind": "dlq" }));
    assert_received(&sink, "invoices", &[&invoice]);
    assert_received(&sink, "large", &[&large]);
    assert_eq!(node.get("/v1/dlq").1["total"], 0);
    assert_eq!(node.get(&format!("/v1/archive/hooks/{skipped}")).0, 200);
}

#[test]
fn a_release_from_quarantine_filters_and_archives() {
    let sink = Sink::start(200);
    let verify =
        "verify: { type: bearer, secret: a-mistyped-secret }, on_verify_failure: quarantine";
    let settings = format!("{DISK}{ARCHIVE}");
    let node = Node::start_as(
        sink.address,
        &[],
        &settings,
        &source(verify, &two_sinks(&sink)),
    );
    let [invoice, skipped] = ["invoice.paid", "charge.failed"].map(|kind| {
        let body = event_body(kind, 1).to_string();
        let token = "authorization: Bearer the-genuine-secret\r\n";
        let (status, id) = post_raw(&node, "pay", token, body.as_bytes());
        assert_eq!(status, 202);
        id
    });
    edit(&node, "a-mistyped-secret", "the-genuine-secret");
    node.reload();
    assert_eq!(replay(&node, &json!({ "kind": "quarantine" }))["moved"], 2);
    assert_received(&sink, "invoices", &[&invoice]);
    assert_received(&sink, "large", &[]);
    assert_eq!(node.get(&format!("/v1/archive/hooks/{skipped}")).0, 200);
}

#[test]
fn a_reload_refuses_a_filter_without_the_archive_and_an_invalid_expression() {
    let sink = Sink::start(200);
    let sinks = [http_sink(&sink, "invoices", "paused: false")];
    let node = Node::start_as(sink.address, &[], "", &source("", &sinks));
    edit(&node, "paused: false", INVOICES);
    let parts = ["sinks[0].events", "on_no_match: discard"];
    expect(&node, "check-config", 78, &parts);
    node.signal("-HUP");
    node.until_logged("reload refused");
    let charge = event(&node, "charge.failed", 1);
    until_finished(&node);
    assert_received(&sink, "invoices", &[&charge]);

    edit(&node, INVOICES, "transform: body.a +* 2");
    expect(&node, "check-config", 78, &["sinks[0].transform", "column"]);
}

#[test]
fn a_managed_source_filters_and_gets_the_position_of_an_error() {
    const PAY: &str = "/v1/tenants/acme/sources/pay";
    let sink = Sink::start(200);
    let settings = format!("{DISK}{ARCHIVE}source_store: {{ type: persistent }}\n");
    let mut node = Node::start_as(sink.address, &[], &settings, "");
    let with = |key: &str, value: Value| {
        let url = format!("http://{}/out", sink.address);
        let out = json!({ "type": "http", "url": url, "allow_unsigned": true, key: value });
        json!({ "name": "pay", "verify": "none", "sinks": [out] })
    };
    let create = |settings: Value| node.order("POST", "/v1/tenants/acme/sources", &settings);
    for (key, value, reason) in [
        ("when", json!("body.a =="), "column"),
        ("transform", json!("'${HOME}'"), "${"),
        (
            "auth",
            json!({ "type": "token_file", "path": "token" }),
            "file",
        ),
    ] {
        let (status, answer) = create(with(key, value));
        assert_eq!(status, 400, "{answer}");
        assert!(answer.to_string().contains(reason), "{answer}");
    }
    assert_eq!(create(with("when", json!("body.n == 1"))).0, 201);
    let post = |node: &Node| [1, 2].map(|n| node.post("acme/pay", &json!({ "n": n })));
    let [first, _] = post(&node);
    let changed = node.order("PUT", PAY, &with("when", json!("body.n == 2")));
    assert_eq!(changed.0, 200, "{changed:?}");
    let [_, second] = post(&node);
    node.stop();
    node.start_again(&[]);
    let [_, third] = post(&node);
    until_finished(&node);
    assert_received(&sink, "out", &[&first, &second, &third]);
}

#[test]
fn a_managed_source_sets_its_event_type_and_filters_without_an_archive() {
    let sink = Sink::start(200);
    let settings = format!("{DISK}source_store: {{ type: persistent }}\n");
    let node = Node::start_as(sink.address, &[], &settings, "");
    let url = format!("http://{}/out", sink.address);
    let source = json!({
        "name": "pay",
        "verify": "none",
        "event_type": { "json": "kind" },
        "on_no_match": "discard",
        "sinks": [{ "type": "http", "url": url, "allow_unsigned": true, "events": ["paid"] }],
    });
    let (status, answer) = node.order("POST", "/v1/tenants/acme/sources", &source);
    assert_eq!(status, 201, "{answer}");
    let [_, paid] = ["open", "paid"].map(|kind| node.post("acme/pay", &json!({ "kind": kind })));
    until_finished(&node);
    assert_received(&sink, "out", &[&paid]);
}

#[test]
fn without_a_wal_filters_apply_and_a_failed_transform_gives_503() {
    let sink = Sink::start(200);
    let keys = format!("{INVOICES}, transform: body.data");
    let sinks = [http_sink(&sink, "invoices", &keys)];
    let settings = "wal: { type: none, publish_timeout_ms: 14s }\n";
    let source = source("verify: none, on_no_match: discard", &sinks);
    let node = Node::start_as(sink.address, &[], settings, &source);
    let invoice = event(&node, "invoice.paid", 7);
    let skipped = event(&node, "charge.failed", 1);
    assert_eq!(event(&node, "charge.failed", 1), skipped, "a duplicate");
    let without_data = br#"{"id": "evt_1", "type": "invoice.paid"}"#;
    assert_eq!(post_raw(&node, "pay", "", without_data).0, 503);
    assert_received(&sink, "invoices", &[&invoice]);
    assert_eq!(requests(&sink, "invoices")[0].1, br#"{"amount":7}"#);
}
