//! Consumers that reject hooks or time out while their breaker stays closed.

use super::*;
use crate::commands::expect;
use crate::reload::problem;

#[test]
fn rejecting_most_hooks_is_an_error_and_dead_letters_that_multiply_are_notified_again() {
    let [sink, chat] = [400, 200].map(Sink::start);
    let settings = format!(
        "lifecycle: {{ problem_delay_ms: 300, sinks: [ {{ type: http, url: 'http://{}/', \
         allow_unsigned: true, events: [io.ankusa.problem.raised] }} ] }}\n",
        chat.address
    );
    let node = Node::start_as(sink.address, &[], &settings, "");
    let raised = |code: &str| {
        let seen = chat.seen.lock().unwrap();
        seen.iter()
            .filter(|(_, body)| {
                String::from_utf8_lossy(body).contains(&format!(r#""code":"{code}""#))
            })
            .count()
    };
    node.post("app", &json!({}));
    node.until("the first notification", || raised("dead_letters") == 1);
    expect(&node, "status", 0, &[]);
    for _ in 0..12 {
        node.post("app", &json!({}));
    }
    node.until("the notifications", || {
        raised("dead_letters") == 2 && raised("sink_rejecting") == 1
    });
    expect(&node, "status", 1, &["rejects most hooks (status:400)"]);
    sink.status.store(200, SeqCst);
    expect(&node, "replay start --yes --wait", 0, &[]);
    node.until("the recovery", || {
        problem(&node, "sink_rejecting").is_null() && problem(&node, "sink_retrying").is_null()
    });
}

#[test]
fn an_open_breaker_without_hooks_is_a_warning() {
    let node = Node::start_with(Sink::start(401).address, &NO_PROBES);
    for count in 1..=5 {
        node.post("app", &json!({}));
        node.until("the dead letter", || dead_letters(&node) == count);
    }
    expect(&node, "status", 1, &["is failing"]);
    assert_eq!(
        node.order("POST", "/v1/dlq/purge", &json!({ "all": true }))
            .0,
        200
    );
    expect(&node, "status", 0, &["is failing"]);
}

#[test]
fn repeated_timeouts_of_one_hook_name_the_setting() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let node = Node::start_as(
        address,
        &[],
        "",
        &source("deploy", &format!("http://{address}/"), "timeout_ms: 200"),
    );
    node.post("deploy", &json!({}));
    node.until("the warning", || {
        problem(&node, "sink_timing_out")["next_step"]
            .to_string()
            .contains("timeout_ms")
    });
}

#[test]
fn a_duplicate_retries_the_dead_letter_of_its_original_if_the_source_asks_for_that() {
    const EVENTS: usize = 8;
    let sink = Sink::start(400);
    let sources = [("plain", false), ("adopted", true)].map(|(name, is_on)| {
        let keys = format!("dedupe: {{ json: id }}, retry: {{ on_duplicate: {is_on} }}, verify:");
        source(name, &format!("http://{}/", sink.address), "").replace("verify:", &keys)
    });
    let node = Node::start_as(sink.address, &[], "", &sources.concat());
    // Each request has its own connection, so some duplicates reach the other core.
    let send = || {
        ["plain", "adopted"]
            .map(|name| Vec::from_iter((0..EVENTS).map(|id| node.post(name, &json!({ "id": id })))))
    };
    let ids = send();
    node.until("the dead letters", || dead_letters(&node) == 2 * EVENTS);
    sink.status.store(200, SeqCst);
    assert_eq!(send(), ids);
    ids[1].iter().for_each(|id| until_delivered(&node, id));
    assert_eq!(
        (dead_letters(&node), sink.hits.load(SeqCst)),
        (EVENTS, 3 * EVENTS)
    );
}
