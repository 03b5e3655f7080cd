//! What a team and its monitoring see: credentials, metrics, notifications and traces.

pub(crate) mod access;
mod local_users;
mod notifications;
mod oidc;
mod risks;
mod shares;
mod teams;
mod times;
mod traces;
mod with_collector;

use std::io::Write;

use serde_json::{Value, json};

use super::harness::*;
use super::managed::edit;

/// Sends a request with extra header lines to the admin port. Returns status, head and body.
fn send(node: &Node, request: &str, headers: &str, body: &str) -> (u16, String, String) {
    let mut stream = connect(node.admin);
    let (host, length) = (node.admin, body.len());
    let text = format!(
        "{request} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\n\
         content-length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(text.as_bytes()).unwrap();
    read_whole(&mut stream).unwrap()
}

pub(super) fn until_scraped(node: &Node, line: &str) {
    let scrape = || node.call(node.admin, "GET", "/metrics", None).1;
    node.until(line, || scrape().lines().any(|own| own == line));
}

fn bodies(sink: &Sink) -> Vec<Value> {
    let seen = sink.seen.lock().unwrap();
    seen.iter()
        .map(|(_, body)| serde_json::from_slice(body).unwrap())
        .collect()
}

#[test]
fn metrics_name_source_and_sink_and_a_read_token_scrapes_them() {
    let sink = Sink::start(422);
    let node = Node::start(sink.address);
    // Added by a reload, with the same sink name as the source `app`.
    node.config(
        "  held: { verify: { type: none }, sinks: [ { name: out, type: log, paused: true } ] }\n  \
         signed: { verify: { type: github, secret: sixteen-byte-key }, sinks: [ { type: log } ] }\n",
    );
    node.reload();
    let held = r#"{source_id="held",sink="out"}"#;
    let scrape = || node.call(node.admin, "GET", "/metrics", None).1;
    let expect = |line: String| until_scraped(&node, &line);

    let id = node.post("app", &json!({}));
    node.post("held", &json!(1));
    node.post("held", &json!(2));
    let unsigned = node.call(node.ingest, "POST", "/webhooks/signed", Some(&json!({})));
    assert_eq!(unsigned.0, 401);
    let app = r#"{source_id="app",sink="out"}"#;
    expect(format!("ankusa_sink_dead_letters{app} 1"));
    expect(format!("ankusa_sink_dead_lettered_total{app} 1"));
    expect(format!("ankusa_sink_backlog{app} 0"));
    expect(format!("ankusa_sink_dead_letters{held} 0"));
    expect(format!("ankusa_sink_backlog{held} 2"));
    expect(format!("ankusa_sink_paused{held} 1"));
    for line in [
        r#"ankusa_sink_deliveries_total{source_id="app",sink="out",result="permanent"} 1"#,
        r#"ankusa_source_verify_failures_total{source_id="signed"} 1"#,
        r#"ankusa_dispatch_deliveries_total{result="permanent",sink="out"} 1"#,
        "ankusa_verify_failures_total 1",
        "ankusa_queue_dead 1",
    ] {
        expect(line.into());
    }
    let no_age = format!("ankusa_sink_oldest_undelivered_age_seconds{held} 0\n");
    node.until("an age", || !scrape().contains(&no_age));

    let file = std::fs::read_to_string(node.file()).unwrap();
    let tokens = "admin: { token: full-access-token, read_token: read-access-token,";
    std::fs::write(node.file(), file.replace("admin: {", tokens)).unwrap();
    node.signal("-HUP");
    node.until("the tokens", || node.get("/metrics").0 == 401);
    let reader = "authorization: Bearer read-access-token\r\n";
    let (status, _, text) = send(&node, "GET /metrics", reader, "");
    assert!(
        status == 200 && text.contains("ankusa_queue_dead 1"),
        "{text}"
    );
    for (request, body) in [
        ("POST /v1/dlq/purge", r#"{"all":true}"#),
        (format!("GET /v1/hooks/{id}?body=true").as_str(), ""),
    ] {
        let (status, _, text) = send(&node, request, reader, body);
        assert!(status == 403 && text.contains("read_only"), "{text}");
    }
    let (status, head, _) = send(&node, "GET /console/", "", "");
    assert_eq!(status, 200);
    assert!(head.contains("content-security-policy: default-src 'none'"));
}
