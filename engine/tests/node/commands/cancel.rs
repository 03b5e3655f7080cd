//! `hook cancel`, and the problem that names it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use serde_json::json;

use super::*;
use crate::reload::problem;

fn start(consumer: std::net::SocketAddr, retry: &str) -> Node {
    let source = format!(
        "  pay: {{ verify: none, dedupe: {{ json: id }}, retry: {{ on_duplicate: true, {retry} }}, \
         sinks: [{{ name: out, type: http, url: 'http://{consumer}/', allow_unsigned: true }}] }}\n"
    );
    Node::start_as(
        consumer,
        &[],
        "dispatch: { breaker_failures: 1000 }\n",
        &source,
    )
}

fn reason(node: &Node, id: &str) -> Value {
    node.get(&format!("/v1/hooks/{id}")).1["deliveries"][0]["reason"].clone()
}

#[test]
fn a_cancelled_delivery_survives_a_kill_and_a_duplicate_and_is_replayed() {
    let sink = Sink::start(422);
    let mut node = start(sink.address, "base_ms: 10, max_attempts: 100");
    let rejected = node.post("pay", &json!({ "id": 1 }));
    until_state(&node, &rejected, "dead");
    sink.status.store(500, SeqCst);
    let id = node.post("pay", &json!({ "id": 2 }));
    node.until("the warning", || {
        problem(&node, "sink_retrying").is_object()
    });
    expect(&node, "status", 0, &["pay/out", "500", "hook cancel"]);
    assert_eq!(problem(&node, "dead_letters")["redundant"], false);

    expect(&node, "hook cancel --yes", 64, &["--all"]);
    expect(
        &node,
        "hook cancel --source pa --yes",
        1,
        &["unknown_source"],
    );
    expect(
        &node,
        "hook cancel --until 1h --yes",
        0,
        &["No waiting delivery"],
    );
    expect(&node, "hook cancel --all", 64, &[&id, "--yes"]);
    expect(
        &node,
        "hook cancel --source pay --dry-run",
        0,
        &[&id, "report --check", "ordered"],
    );
    assert!(reason(&node, &id).is_null());
    expect(&node, "sink pause --source pay", 0, &[]);
    node.until_is("/v1/status", "/queue/in_flight", 0);
    expect(
        &node,
        &format!("hook cancel {id} --yes"),
        0,
        &["Cancelled deliveries: 1."],
    );
    assert_eq!(node.get("/v1/audit").1["items"][0]["action"], "hook.cancel");
    expect(&node, "dlq causes", 0, &["--status cancelled"]);
    expect(
        &node,
        "dlq list --status cancelled --table",
        0,
        &[&id, "cancelled"],
    );
    assert!(!expect(&node, "dlq list --status unknown", 0, &[]).contains(&id));
    node.kill();
    node.start_again(&[]);
    expect(&node, "sink resume --source pay", 0, &[]);

    sink.status.store(200, SeqCst);
    for event in [2, 1] {
        let (_, answer) = node.call(
            node.ingest,
            "POST",
            "/webhooks/pay",
            Some(&json!({ "id": event })),
        );
        assert!(answer.contains("duplicate"), "{answer}");
    }
    until_state(&node, &rejected, "delivered");
    assert_eq!(reason(&node, &id), "cancelled");
    assert!(problem(&node, "sink_retrying").is_null());
    expect(&node, "report --check", 1, &["dead"]);
    let replay = json!({ "kind": "dlq", "reason": "cancelled" });
    assert_eq!(node.order("POST", "/v1/replays", &replay).0, 201);
    until_state(&node, &id, "delivered");
}

#[test]
fn only_the_purge_of_a_cancelled_delivery_ends_the_failure_of_the_check() {
    let sink = Sink::start(500);
    let mut node = start(sink.address, "base_ms: 1h, max_ms: 1h");
    let id = node.post("pay", &json!({ "id": 1 }));
    expect(&node, &format!("hook cancel {id} --yes"), 0, &[]);
    until_state(&node, &id, "dead");
    expect(&node, "report --check --strict", 1, &["1 dead"]);
    expect(&node, "dlq purge --status cancelled --yes", 0, &[]);
    expect(&node, "report --check --strict", 0, &["1 purged"]);
    node.kill();
    node.start_again(&[]);
    expect(
        &node,
        "report --check",
        0,
        &["cancelled hooks and mismatches that were purged"],
    );

    sink.status.store(422, SeqCst);
    let rejected = node.post("pay", &json!({ "id": 2 }));
    until_state(&node, &rejected, "dead");
    expect(&node, &format!("dlq purge --id {rejected} --yes"), 0, &[]);
    expect(&node, "report --check", 1, &["Not delivered: 1 purged"]);
    assert_eq!(node.get("/v1/report").1["deliveries"]["purged"], 2);
}

#[test]
fn a_running_attempt_ends_first_and_is_not_retried() {
    let status = Arc::new(AtomicU16::new(0));
    let requests = Arc::new(AtomicUsize::new(0));
    let shared = (Arc::clone(&status), Arc::clone(&requests));
    let consumer = respond_with(move |_| {
        let (status, requests) = &shared;
        requests.fetch_add(1, SeqCst);
        while status.load(SeqCst) == 0 {
            std::thread::sleep(Duration::from_millis(5));
        }
        (status.swap(0, SeqCst), String::new(), String::new())
    });
    let node = start(consumer, "base_ms: 1");
    for (count, (answer, state)) in (1..).zip([(500, "dead"), (422, "dead"), (200, "delivered")]) {
        let id = node.post("pay", &json!({ "id": count }));
        node.until("the attempt", || requests.load(SeqCst) == count);
        expect(
            &node,
            "hook cancel --all --yes --wait 0",
            75,
            &["still running"],
        );
        status.store(answer, SeqCst);
        until_state(&node, &id, state);
        assert_eq!(reason(&node, &id) == "cancelled", state == "dead");
        assert_eq!(requests.load(SeqCst), count);
    }
}
