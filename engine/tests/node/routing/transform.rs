//! `transform`.

use aws_lc_rs::{digest, hmac};
use base64::prelude::*;

use super::*;

#[test]
fn the_signature_and_the_checksum_cover_what_is_sent() {
    const KEY: &[u8] = b"a-signing-key-of-some-length";
    let sink = Sink::start(200);
    let transform = r#"'{"order": body.order, "team": headers.x_team, "other": headers.x_other}'"#;
    let signed = format!(
        "secret: {}, transform: {transform}",
        BASE64_STANDARD.encode(KEY)
    );
    let sinks = [
        http_sink(&sink, "json", &signed),
        http_sink(&sink, "text", r#"transform: '"Order " ~ body.order'"#),
        http_sink(&sink, "original", "paused: false"),
    ];
    let keys = "verify: none, forward_headers: [x-team, x-hub-signature-256]";
    let node = Node::start_as(sink.address, &[], "", &source(keys, &sinks));
    let order = "123456789012345678901234567890";
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    write!(gzip, r#"{{"order": {order}}}"#).unwrap();
    let original = gzip.finish().unwrap();
    let headers =
        "content-encoding: gzip\r\nx-hub-signature-256: sha256=00\r\nx-team: a\r\nx-other: b\r\n";
    let (_, id) = post_raw(&node, "pay", headers, &original);
    until_finished(&node);

    let [(head, body), text, unchanged] =
        ["json", "text", "original"].map(|name| requests(&sink, name).remove(0));
    let expected = format!(r#"{{"order":{order},"team":"a","other":null}}"#);
    assert_eq!(String::from_utf8_lossy(&body), expected);
    let timestamp = header(&head, "webhook-timestamp").unwrap();
    let message = format!("{id}.{timestamp}.{expected}");
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), message.as_bytes());
    let signature = format!("v1,{}", BASE64_STANDARD.encode(tag));
    let checksum = hex::encode(digest::digest(&digest::SHA256, &body));
    for (name, value) in [
        ("webhook-signature", Some(&*signature)),
        ("x-ankusa-body-sha256", Some(&*checksum)),
        ("content-type", Some("application/json")),
        ("x-team", Some("a")),
        ("content-encoding", None),
        ("x-hub-signature-256", None),
    ] {
        assert_eq!(header(&head, name), value, "{name}");
    }
    assert_eq!(text.1, format!("Order {order}").as_bytes());
    let content_type = header(&text.0, "content-type");
    assert_eq!(content_type, Some("text/plain; charset=utf-8"));
    assert_eq!(unchanged.1, original);
    assert_eq!(header(&unchanged.0, "content-encoding"), Some("gzip"));
}

#[test]
fn a_failure_makes_a_dead_letter_that_a_corrected_transform_delivers() {
    let sink = Sink::start(200);
    let node = start(&sink, &[http_sink(&sink, "chat", "transform: body.dta")]);
    let id = event(&node, "invoice.paid", 5);
    let letter = node.until_some("a dead letter", || {
        let (_, letters) = node.get("/v1/dlq?details=true&status=transform");
        letters["items"].get(0).cloned()
    });
    assert_eq!(letter["last_failure"], "transform");
    assert!(
        letter["error"].to_string().contains("undefined"),
        "{letter}"
    );
    assert_received(&sink, "chat", &[]);

    edit(&node, "body.dta", "body.data");
    node.reload();
    replay(&node, &json!({ "kind": "dlq" }));
    assert_received(&sink, "chat", &[&id]);
    assert_eq!(requests(&sink, "chat")[0].1, br#"{"amount":5}"#);
}

#[test]
fn an_unsigned_sink_keeps_the_header_of_the_event_type() {
    let sink = Sink::start(200);
    let sinks = [http_sink(&sink, "deploy", "transform: body.ref")];
    let source = source("verify: none", &sinks).replace("json: type", "header: X-Event");
    let node = Node::start_as(sink.address, &[], "", &source);
    let headers = "x-event: push\r\nx-auth-token: CANARY\r\n";
    post_raw(&node, "pay", headers, br#"{"id":1,"ref":"main"}"#);
    until_finished(&node);

    let (head, _) = requests(&sink, "deploy").remove(0);
    assert_eq!(header(&head, "x-event"), Some("push"));
    assert!(!head.contains("CANARY"), "{head}");
}

#[test]
fn an_unsigned_sink_gets_the_headers_that_its_source_lists() {
    let sink = Sink::start(200);
    let sinks = [http_sink(&sink, "deploy", "transform: body.ref")];
    let source = source("verify: none, forward_headers: [x-stage]", &sinks);
    let node = Node::start_as(sink.address, &[], "", &source);
    let headers = "x-stage: live\r\nx-auth-token: CANARY\r\n";
    post_raw(
        &node,
        "pay?token=CANARY",
        headers,
        br#"{"id":1,"ref":"main"}"#,
    );
    until_finished(&node);

    let (head, _) = requests(&sink, "deploy").remove(0);
    assert_eq!(header(&head, "x-stage"), Some("live"));
    assert!(!head.contains("CANARY"), "{head}");
}

#[test]
fn an_unsigned_sink_gets_the_headers_and_the_query_only_if_it_asks() {
    let sink = Sink::start(200);
    let transform = "transform: headers.x_team";
    let secret = BASE64_STANDARD.encode("a-signing-key-of-some-length");
    let sinks = [
        http_sink(&sink, "chat", transform),
        http_sink(
            &sink,
            "asks",
            &format!("{transform}, forward: [headers, query]"),
        ),
        http_sink(&sink, "signed", &format!("{transform}, secret: {secret}")),
        http_sink(&sink, "original", "paused: false"),
    ];
    let node = Node::start_as(sink.address, &[], "", &source("verify: none", &sinks));
    let headers = "cf-access-client-secret: CANARY\r\nx-auth-token: CANARY\r\nx-team: a\r\n";
    post_raw(&node, "pay?access_token=CANARY", headers, b"{}");
    until_finished(&node);

    let (head, body) = requests(&sink, "chat").remove(0);
    assert!(!head.contains("CANARY"), "{head}");
    assert_eq!(body, b"a");
    let seen = sink.seen.lock().unwrap();
    for (head, _) in seen.iter().filter(|(own, _)| *own != head) {
        assert_eq!(header(head, "x-auth-token"), Some("CANARY"));
        assert_eq!(header(head, "x-ankusa-query"), Some("access_token=CANARY"));
    }
    assert_eq!(seen.len(), sinks.len());
}
