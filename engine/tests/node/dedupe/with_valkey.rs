//! Two nodes that share their dedupe keys.

mod leases;
mod lost;
pub(super) mod queries;
mod resets;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use ankusa_harness::valkey::Valkey;
use serde_json::json;

use super::{mismatches, send};
use crate::harness::*;

const DOWN: &str = "ankusa_dedupe_fleet_down";

/// The `node` section with an unused name. A name that Redis knows marks a replacement.
fn new_node() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("node: {{ name: node-{number}, data_dir: ./data, cores: 2 }}\n")
}

fn start(server: &Valkey, sink: &Sink) -> Node {
    let source = |policy: &str| {
        format!(
            "  {policy}:\n    verify: {{ type: none }}\n    \
             dedupe: {{ json: id, on_fleet_down: {policy} }}\n    \
             sinks: [ {{ type: http, url: 'http://{}/', allow_unsigned: true }} ]\n",
            sink.address
        )
    };
    let settings = format!(
        "{}wal: {{ segment_bytes: 2 MiB }}\ndedupe: {{ scope: fleet }}\n\
         fleet: {{ redis_url: '{}', timeout_ms: 10000 }}\n",
        new_node(),
        server.url()
    );
    Node::start_as(
        sink.address,
        &[],
        &settings,
        &(source("refuse") + &source("node")),
    )
}

/// Sends an event, and repeats it after 409 as a provider would. Returns the hook's ID.
fn accepted(node: &Node, source: &str, event: u32) -> String {
    let body = json!({ "id": event });
    node.until("the other node commits", || {
        send(node, source, body.to_string().as_bytes()).0 != 409
    });
    node.post(source, &body)
}

fn delivered(sink: &Sink) -> BTreeSet<String> {
    sink.ids().collect()
}

#[test]
#[ignore = "needs valkey-server"]
fn an_event_sent_to_both_nodes_at_once_becomes_one_hook() {
    let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
    let (mut a, b) = (start(&server, &sink), start(&server, &sink));
    let all = |node| {
        (0..20)
            .map(|n| accepted(node, "refuse", n))
            .collect::<BTreeSet<_>>()
    };
    let ids = std::thread::scope(|scope| {
        let senders = [&a, &b, &a, &b].map(|node| scope.spawn(move || all(node)));
        senders.map(|sender| sender.join().unwrap())
    });
    assert!(ids.iter().all(|seen| seen.len() == 20 && *seen == ids[0]));
    a.until("delivery", || delivered(&sink) == ids[0]);

    let last = a.post("refuse", &json!({ "id": 20 }));
    a.stop();
    assert_eq!(b.post("refuse", &json!({ "id": 20 })), last);
    assert_eq!(b.metric("ankusa_dedupe_mismatches_total"), 0.0);
    let [kept, retry] = [(); 2].map(|()| b.post("refuse", &json!({ "id": 20, "state": 2 })));
    assert!(kept != last && retry == kept);
    assert_eq!(mismatches::count(&b, "refuse"), 1.0);

    server.cli("CONFIG SET requirepass other");
    a.child = a.run_again_with(&[("ANKUSA_FLEET_PASSWORD", "hunter2")]);
    a.until_logged("Redis rejected the credentials");
    assert_eq!(a.child.wait().unwrap().code(), Some(1));
    assert!(!a.log().contains("hunter2"));
}

#[test]
#[ignore = "needs valkey-server"]
fn a_full_or_flushed_server_is_reported_and_loses_no_hook() {
    let server = Valkey::start("maxmemory-policy volatile-lru").unwrap();
    let sink = Sink::start(200);
    let (a, b) = (start(&server, &sink), start(&server, &sink));
    let logged = |text: &str| a.until(text, || a.log().contains(text));
    logged("Redis evicts dedupe keys");
    let first = accepted(&a, "refuse", 1);

    server.cli("CONFIG SET maxmemory-policy noeviction maxmemory 1");
    let refused = send(&a, "refuse", br#"{"id":2}"#);
    assert_eq!(refused, (503, json!({ "error": "dedupe_unavailable" })));
    logged("Redis is out of memory");
    assert_eq!((a.metric(DOWN), a.get("/ready").0), (1.0, 200));
    assert_eq!(accepted(&a, "refuse", 1), first);
    let fallback = accepted(&a, "node", 3);
    assert_eq!(
        a.metric("ankusa_dedupe_fleet_claims_total{result=\"fallback\"}"),
        1.0
    );
    b.until("the outage", || b.metric(DOWN) == 1.0);
    a.until("a backlog", || {
        a.metric("ankusa_dedupe_fleet_backlog") > 0.0
    });

    server.cli("CONFIG SET maxmemory 0");
    a.until("recovery", || {
        a.metric("ankusa_dedupe_fleet_backlog") + b.metric(DOWN) == 0.0
    });
    assert_eq!(accepted(&b, "node", 3), fallback);
    let second = accepted(&b, "refuse", 2);

    assert_eq!(a.metric("ankusa_dedupe_fleet_resets_total"), 0.0);
    server.cli("FLUSHALL");
    logged("Redis may have lost dedupe keys");
    assert_eq!(a.metric("ankusa_dedupe_fleet_resets_total"), 1.0);
    assert_eq!(accepted(&a, "refuse", 1), first);
    server.until("KEYS ankusa:dedupe:*", |keys| keys.lines().count() == 3);
    assert_eq!(accepted(&b, "refuse", 1), first);
    let acked = BTreeSet::from([first, second, fallback]);
    assert_eq!(acked.len(), 3);
    a.until("delivery", || delivered(&sink) == acked);
}
