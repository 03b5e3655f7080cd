//! Event types, filters and transforms.

mod batch_presets;
mod batches;
mod erased_elements;
mod filters;
mod groups;
mod large_batches;
mod operator;
mod recipes;
mod request_shape;
mod transform;
mod whole_batches;

use std::collections::BTreeSet;
use std::io::Write;

use serde_json::{Value, json};

use crate::harness::*;
use crate::reload::edit;
use crate::replays::{finish, start_job};

const DISK: &str = "wal: { segment_bytes: 2 MiB }\n";
const ARCHIVE: &str = "archive: { roll_ms: 100, store: { type: local, root: ./archive } }\n";

/// An HTTP sink whose URL path is its name.
fn http_sink(sink: &Sink, name: &str, keys: &str) -> String {
    let url = format!("http://{}/{name}", sink.address);
    format!("{{ name: {name}, type: http, url: '{url}', allow_unsigned: true, {keys} }}")
}

/// The source `pay`, whose events have an `id` and a `type`.
fn source(keys: &str, sinks: &[String]) -> String {
    let keys = if keys.is_empty() {
        "verify: none"
    } else {
        keys
    };
    format!(
        "  pay: {{ {keys}, dedupe: {{ json: id }}, event_type: {{ json: type }}, sinks: [{}] }}\n",
        sinks.join(", ")
    )
}

fn start(sink: &Sink, sinks: &[String]) -> Node {
    let settings = format!("{DISK}{ARCHIVE}");
    Node::start_as(sink.address, &[], &settings, &source("", sinks))
}

/// Sends an event with a new dedupe key, and returns the hook's id.
fn event(node: &Node, kind: &str, amount: u32) -> String {
    node.post("pay", &event_body(kind, amount))
}

fn event_body(kind: &str, amount: u32) -> Value {
    json!({ "id": format!("{kind} {amount}"), "type": kind, "data": { "amount": amount } })
}

/// Sends a request with these header lines. Returns the status and the hook's id.
fn post_raw(node: &Node, target: &str, headers: &str, body: &[u8]) -> (u16, String) {
    let (status, _, answer) = post_to(node.ingest, &format!("/webhooks/{target}"), headers, body);
    let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
    (status, answer["id"].as_str().unwrap_or_default().into())
}

fn requests(sink: &Sink, name: &str) -> Vec<Request> {
    let line = format!("POST /{name} ");
    let mut seen = sink.seen.lock().unwrap().clone();
    seen.retain(|(head, _)| head.starts_with(&line));
    seen
}

/// Checks which hooks the sink `name` has received.
#[track_caller]
fn assert_received(sink: &Sink, name: &str, expected: &[&String]) {
    let requests = requests(sink, name);
    let received: BTreeSet<String> = requests.iter().map(|(head, _)| id_of(head)).collect();
    let expected = expected.iter().copied().cloned().collect();
    assert_eq!(received, expected, "the hooks of {name}");
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| {
        let (found, value) = line.split_once(": ")?;
        found.eq_ignore_ascii_case(name).then_some(value)
    })
}

/// Waits until every hook is delivered and archived.
fn until_finished(node: &Node) {
    node.until_is("/v1/wal", "/wal/hooks", 0);
}

fn replay(node: &Node, request: &Value) -> Value {
    let job = finish(node, &start_job(node, request));
    until_finished(node);
    job
}

fn replay_archive(node: &Node) -> Value {
    let now_ms = node.get("/v1/status").1["now"].as_u64().unwrap();
    let since = now_ms - 3_600_000;
    let request = json!({ "kind": "archive", "source": "pay", "since": since, "until": now_ms });
    replay(node, &request)
}
