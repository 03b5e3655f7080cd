//! Consumers that limit their load.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use ankusa_harness::http::{Connection, Server};
use serde_json::json;

use super::{dead_letters, reload, source, view};
use crate::harness::{Node, Sink, id_of};

/// A token bucket of 10 hooks that refills at 40 per second.
struct Bucket {
    tokens: f64,
    at: Instant,
    accepted: HashSet<String>,
    refused: usize,
}

#[test]
fn backlog_drains_to_a_consumer_that_answers_429() {
    const HOOKS: usize = 80;
    let bucket = Arc::new(Mutex::new(Bucket {
        tokens: 10.0,
        at: Instant::now(),
        accepted: HashSet::new(),
        refused: 0,
    }));
    let shared = Arc::clone(&bucket);
    let consumer = Server::start(Connection::Close, move |request| {
        let mut bucket = shared.lock().unwrap();
        let elapsed = std::mem::replace(&mut bucket.at, Instant::now()).elapsed();
        bucket.tokens = (bucket.tokens + 40.0 * elapsed.as_secs_f64()).min(10.0);
        if bucket.tokens < 1.0 {
            bucket.refused += 1;
            return 429;
        }
        bucket.tokens -= 1.0;
        bucket.accepted.insert(id_of(&request.head));
        200
    })
    .unwrap();
    // A refusal that counted would make a dead letter, and an open breaker would never close.
    let env = [
        ("ANKUSA_DISPATCH_RETRY_MAX_ATTEMPTS", "1"),
        super::NO_PROBES[0],
        super::NO_PROBES[1],
    ];
    let url = format!("http://{}/", consumer.address());
    let sources = source("shop", &url, "rate: 0.0001, concurrency: 8");
    let node = Node::start_as(Sink::start(200).address, &env, "", &sources);
    for n in 0..HOOKS {
        node.post("shop", &json!({ "n": n }));
    }

    // The configured rate lets one hook through.
    node.until("the backlog", || {
        let view = view(&node, "shop");
        view["waiting"] == HOOKS - 1 && view["in_flight"] == 0
    });
    assert_eq!(bucket.lock().unwrap().accepted.len(), 1);
    let metric = |name: &str, more: &str| {
        node.metric(&format!(
            "ankusa_sink_{name}{{source_id=\"shop\",sink=\"out\"{more}}}"
        ))
    };
    node.until("the metrics", || metric("drain_seconds", "") >= 789_999.0);
    assert_eq!(metric("pace_limited", ",reason=\"rate\""), 1.0);
    assert_eq!(metric("concurrency_limit", ""), 8.0);

    let pace = &view(&node, "shop")["pace"];
    assert_eq!(
        (&pace["limited_by"], &pace["drain_ms"]),
        (&json!("rate"), &json!(790_000_000))
    );
    let status = node.get("/v1/status").1;
    let mut sinks = status["sinks"].as_array().unwrap().iter();
    assert!(
        sinks.any(|sink| sink["pace"]["rate_limit"] == 0.0001),
        "{status}"
    );

    reload(&node, "rate: 0.0001, ", "");
    node.until("every hook", || {
        bucket.lock().unwrap().accepted.len() == HOOKS
    });
    assert!(bucket.lock().unwrap().refused <= HOOKS);
    assert_eq!(dead_letters(&node), 0);
    assert_eq!(
        node.metric("ankusa_dispatch_breaker_transitions_total"),
        0.0
    );
}

#[test]
fn an_auto_replay_queues_only_what_the_consumer_takes() {
    const HOOKS: usize = 30;
    let sink = Sink::start(422);
    let sources = source(
        "shop",
        &format!("http://{}/", sink.address),
        "concurrency: auto",
    );
    let node = Node::start_as(
        sink.address,
        &[("ANKUSA_DISPATCH_BREAKER_FAILURES", "1000")],
        "",
        &sources,
    );
    for n in 0..HOOKS {
        node.post("shop", &json!({ "n": n }));
    }
    node.until("the dead letters", || dead_letters(&node) == HOOKS);
    sink.status.store(200, std::sync::atomic::Ordering::SeqCst);
    reload(&node, "concurrency: auto", "concurrency: auto, rate: 10");
    node.ask(&["replay", "start", "--rate", "auto", "--yes"]);
    let replayed = || sink.seen.lock().unwrap().len() - HOOKS;
    node.until("half of the replay", || {
        assert!(view(&node, "shop")["waiting"].as_u64().unwrap() <= 8);
        replayed() >= HOOKS / 2
    });
    reload(&node, ", rate: 10", "");
    node.until("the rest", || replayed() == HOOKS);
}

#[test]
fn status_recommends_auto_while_a_fixed_concurrency_causes_a_backlog() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let sources = source("shop", &format!("http://{address}/"), "concurrency: 1");
    let node = Node::start_as(address, &[], "", &sources);
    let is_recommended = || {
        String::from_utf8_lossy(&crate::commands::run(&node, "status").stdout)
            .contains("`concurrency: auto`")
    };
    assert!(!is_recommended());
    for n in 0..4 {
        node.post("shop", &json!({ "n": n }));
    }
    node.until("the recommendation", is_recommended);
    reload(&node, "concurrency: 1", "concurrency: auto");
    assert!(!is_recommended());
}
