//! A success response that repeats values of the request.

use std::io::Write as _;

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::{Node, Sink, post_to};
use crate::reload::edit;

const OLD: &str = "the-secret-before-the-rotation";
const NEW: &str = "the-secret-after-the-rotation";

/// A node whose source `echo` has these keys.
fn start(keys: &str) -> Node {
    let source = format!("  echo: {{ {keys}, sinks: [{{ type: log }}] }}\n");
    let settings = "wal: { segment_bytes: 16 MiB }\n";
    Node::start_as(Sink::start(200).address, &[], settings, &source)
}

/// The body of the response, which must be a success.
fn answer(node: &Node, query: &str, headers: &str, body: &[u8]) -> String {
    let target = format!("/webhooks/echo{query}");
    let (status, _, answer) = post_to(node.ingest, &target, headers, body);
    assert_eq!(status / 100, 2, "{answer}");
    answer
}

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn sign(secret: &str, text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    hex::encode(hmac::sign(&key, text.as_bytes()))
}

#[test]
fn firehose_gets_its_request_id_and_the_time_also_for_a_duplicate_and_a_large_batch() {
    let node = start(
        r#"verify: none, dedupe: { json: requestId }, split: records, response: { status: 200,
        content_type: application/json, body: '{"requestId":"{json:requestId}","timestamp":{time_ms}}' }"#,
    );
    let id = "a \"quoted\" \\ id";
    let small = json!({ "requestId": id, "records": [{ "requestId": 1 }] }).to_string();
    let data = "x".repeat(3 << 20);
    let large = json!({ "records": [{ "data": data }], "requestId": id }).to_string();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(small.as_bytes()).unwrap();
    let gzip = gzip.finish().unwrap();
    for (body, expected) in [
        (small.as_bytes(), id),
        (small.as_bytes(), id),
        (large.as_bytes(), id),
        (&gzip, id),
        (br#"{"records":[{}]}"#, ""),
        (b"not JSON", ""),
    ] {
        let before_ms = now_ms();
        let answer: Value = serde_json::from_str(&answer(&node, "", "", body)).unwrap();
        assert_eq!(answer["requestId"], expected);
        let at_ms = answer["timestamp"].as_u64().unwrap();
        assert!((before_ms - 1000..now_ms() + 1000).contains(&at_ms));
    }
}

#[test]
fn values_are_escaped_for_the_media_type() {
    for (content_type, expected) in [
        ("text/xml", "&#60;a&#62; b&#38;c d&#34;"),
        ("application/x-www-form-urlencoded", "%3Ca%3E b%26c d%22"),
        ("text/plain", "<a> b&c d\""),
    ] {
        let node = start(&format!(
            "verify: none, response: {{ content_type: {content_type}, body: '{{header:x-a}} {{query:b}} {{form:d}}' }}"
        ));
        let answer = answer(&node, "?b=b%26c", "x-a: <a>\r\n", b"d=d%22");
        assert_eq!(answer, expected);
    }
}

#[test]
fn the_time_has_three_formats() {
    let node = start("verify: none, response: { body: '{time} {time_s} {time_ms}' }");
    let answer = answer(&node, "", "", b"{}");
    let [time, seconds, millis] = Vec::from_iter(answer.split(' '))[..] else {
        panic!("{answer}");
    };
    let second = time.parse::<jiff::Timestamp>().unwrap().as_second();
    assert_eq!(seconds, second.to_string());
    assert_eq!(millis.parse::<i64>().unwrap() / 1000, second);
}

#[test]
fn other_text_in_braces_stays_text() {
    let text = r#"{ok} {status:done} {"a":{"b":1}} {body} {open"#;
    let node = start(&format!("verify: none, response: {{ body: '{text}' }}"));
    assert_eq!(answer(&node, "", "", b"{}"), text);
}

#[test]
fn only_a_signed_field_of_a_verified_request_is_signed() {
    let node = start(&format!(
        "verify: {{ type: github, secret: [{NEW}, {OLD}] }}, on_verify_failure: accept_flag, \
         response: {{ body: '<{{hmac:json:token}}>' }}"
    ));
    let body = r#"{"token":"t"}"#;
    for (secret, expected) in [
        (NEW, sign(NEW, "t")),
        (OLD, sign(OLD, "t")),
        ("a stranger's", String::new()),
    ] {
        let header = format!("x-hub-signature-256: sha256={}\r\n", sign(secret, body));
        let answer = answer(&node, "", &header, body.as_bytes());
        assert_eq!(answer, format!("<{expected}>"));
    }
    edit(&node, "json:token", "query:token");
    expect(&node, "check-config", 78, &["response.body", "signatures"]);
}

#[test]
fn a_node_starts_with_a_field_that_it_may_not_sign_and_sends_the_body_as_it_is() {
    let node = start("verify: none, response: { body: '{hmac:json:id}' }");
    assert_eq!(answer(&node, "", "", br#"{"id":"a"}"#), "{hmac:json:id}");
    expect(&node, "check-config", 78, &["response.body", "signatures"]);
}
