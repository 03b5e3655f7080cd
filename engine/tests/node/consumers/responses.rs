//! Responses whose status alone does not say what the node should do.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use serde_json::json;

use crate::commands::expect;
use crate::harness::*;
use crate::reload::problem;

const SETTINGS: &str =
    "wal: { segment_bytes: 2 MiB }\ndispatch: { retry: { base_ms: 10, max_ms: 10 } }\n";

fn start(consumer: SocketAddr, keys: &str) -> Node {
    let sink = format!("name: out, type: http, url: 'http://{consumer}/', allow_unsigned: true");
    let source = format!("  pay: {{ verify: none, sinks: [{{ {sink}, {keys} }}] }}\n");
    Node::start_as(consumer, &[], SETTINGS, &source)
}

/// A consumer that sends these responses in order. Also returns the attempt number of each request.
fn scripted(responses: &'static [(u16, &str, &str)]) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let attempts = Arc::<Mutex<Vec<_>>>::default();
    let shared = Arc::clone(&attempts);
    let address = respond_with(move |request| {
        let mut attempts = shared.lock().unwrap();
        let (status, headers, body) = responses[attempts.len()];
        attempts.push(request.header("x-ankusa-attempt").unwrap().to_owned());
        (status, headers.into(), body.into())
    });
    (address, attempts)
}

fn until_delivered(node: &Node, id: &str) {
    let path = format!("/v1/hooks/{id}/history");
    node.until("the delivery", || node.get(&path).1["state"] == "delivered");
}

#[test]
fn a_2xx_is_retried_until_success_when_is_true() {
    let (consumer, attempts) = scripted(&[
        (200, "", r#"{"ok":false}"#),
        (200, "", "Endpoint returned HTTP error 429"),
        (500, "", r#"{"ok":true}"#),
        (200, "x-policy: a;\r\n  folded\r\n", r#"{"ok":true}"#),
        (409, "", ""),
    ]);
    let node = start(consumer, "success_when: status == 409 or body.ok");
    until_delivered(&node, &node.post("pay", &json!(1)));
    until_delivered(&node, &node.post("pay", &json!(2)));
    assert_eq!(*attempts.lock().unwrap(), ["1", "2", "3", "4", "1"]);
}

#[test]
fn a_retry_that_overtakes_the_record_of_its_failure_has_the_next_number() {
    let (consumer, attempts) = scripted(&[(500, "", ""); 100]);
    let sink = format!("{{ type: http, url: 'http://{consumer}/', allow_unsigned: true }}");
    let source = format!(
        "  pay: {{ verify: none, retry: {{ base_ms: 1, max_ms: 1, max_attempts: 20 }}, sinks: [{sink}] }}\n"
    );
    let node = Node::start_as(
        consumer,
        &[],
        "dispatch: { breaker_failures: 100 }\n",
        &source,
    );
    let path = format!("/v1/hooks/{}/history", node.post("pay", &json!(1)));
    node.until("the dead letter", || node.get(&path).1["state"] == "dead");
    assert_eq!(
        *attempts.lock().unwrap(),
        Vec::from_iter((1..=20).map(|n| n.to_string()))
    );
}

#[test]
fn a_long_retry_after_is_shown_and_can_be_ended_or_capped() {
    const RESPONSES: &[(u16, &str, &str)] = &[(429, "retry-after: 1200\r\n", ""), (200, "", "")];
    let node = start(scripted(RESPONSES).0, "pacing: on");
    let id = node.post("pay", &json!(1));
    node.until("the warning", || {
        problem(&node, "sink_retry_after").is_object()
    });
    expect(
        &node,
        "status",
        0,
        &["Retry-After ends in", "max_retry_after_ms"],
    );
    node.until_logged("Retry-After");
    expect(&node, "sink retry --source pay", 0, &[]);
    until_delivered(&node, &id);

    let node = start(scripted(RESPONSES).0, "max_retry_after_ms: 100");
    until_delivered(&node, &node.post("pay", &json!(1)));
}

#[test]
fn a_token_is_renewed_after_a_403_and_by_sink_retry() {
    let mut issued = 0;
    let issuer = respond_with(move |_| {
        issued += 1;
        let token = json!({ "access_token": format!("t{issued}"), "token_type": "BearerToken" });
        (200, String::new(), token.to_string())
    });
    let tokens = Arc::<Mutex<Vec<String>>>::default();
    let shared = Arc::clone(&tokens);
    let consumer = respond_with(move |request| {
        let token = request.header("authorization").unwrap();
        shared.lock().unwrap().push(token.replace("Bearer ", ""));
        let status = if token.ends_with("t1") { 403 } else { 200 };
        (status, String::new(), String::new())
    });
    let auth = format!(
        "auth: {{ type: oauth2, token_url: 'http://{issuer}/', client_id: a, client_secret: b }}"
    );
    let node = start(consumer, &auth);
    until_delivered(&node, &node.post("pay", &json!(1)));
    expect(&node, "sink retry --source pay", 0, &[]);
    until_delivered(&node, &node.post("pay", &json!(2)));
    let mut tokens = tokens.lock().unwrap().clone();
    tokens.dedup();
    assert_eq!(tokens, ["t1", "t2", "t3"]);
}

/// A handler that compresses like Express: with Brotli if the request allows it, or else with gzip.
fn compressing(status: u16, body: &'static str) -> SocketAddr {
    use std::io::{Read, Write};

    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = ankusa_harness::http::Message::read(&mut stream).unwrap();
            let accepted = request.header("accept-encoding").unwrap_or_default();
            let coding = ["br", "gzip"]
                .into_iter()
                .find(|own| accepted.contains(own));
            let mut bytes = Vec::new();
            match coding {
                Some("gzip") => {
                    let mut encoder =
                        flate2::read::GzEncoder::new(body.as_bytes(), Default::default());
                    encoder.read_to_end(&mut bytes).unwrap();
                }
                Some(_) => bytes.extend(b"\x1b\x03"),
                None => bytes.extend(body.bytes()),
            }
            let head = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-encoding: {}\r\ncontent-length: {}\r\n\r\n",
                coding.unwrap_or("identity"),
                bytes.len()
            );
            stream
                .write_all(&[head.as_bytes(), &bytes].concat())
                .unwrap();
        }
    });
    address
}

fn post_accepting(node: &Node, codings: &str) -> ankusa_harness::http::Message {
    use std::io::Write;

    let mut stream = connect(node.ingest);
    write!(
        stream,
        "POST /webhooks/pay HTTP/1.1\r\nhost: a\r\naccept-encoding: {codings}\r\n\r\n"
    )
    .unwrap();
    ankusa_harness::http::Message::read(&mut stream).unwrap()
}

#[test]
fn a_handler_is_asked_only_for_encodings_that_the_node_and_the_provider_read() {
    let handler = compressing(200, r#"{"ok":true}"#);
    let node = start(handler, "success_when: body.ok, reply_timeout_ms: 10s");
    for (accepted, coding) in [("gzip, compress, deflate, br", "gzip"), ("br", "identity")] {
        let reply = post_accepting(&node, accepted);
        assert_eq!(reply.status(), Some(200));
        assert_eq!(reply.header("content-encoding"), Some(coding));
        assert_eq!(reply.body.starts_with(b"\x1f\x8b"), coding == "gzip");
    }
    node.until_is("/v1/status", "/counters/delivered", 2);
    assert_eq!(node.get("/v1/status").1["counters"]["failed_attempts"], 0);
}

#[test]
fn a_compressed_error_is_shown_as_text() {
    let handler = compressing(422, r#"{"error":"missing field total"}"#);
    let node = start(handler, "paused: false");
    let ack: serde_json::Value =
        serde_json::from_slice(&post_accepting(&node, "gzip").body).unwrap();
    let id = ack["id"].as_str().unwrap();
    node.until_is(&format!("/v1/hooks/{id}/history"), "/state", "dead");
    expect(
        &node,
        &format!("hook show {id} --table"),
        0,
        &["missing field total"],
    );
    let status = node.get("/v1/status").1.to_string();
    assert!(status.contains("missing field total"), "{status}");
}
