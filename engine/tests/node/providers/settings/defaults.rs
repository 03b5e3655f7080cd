//! A short, hand-written source is as safe as the one that `init` writes.

use std::sync::atomic::Ordering;

use aws_lc_rs::{digest, hmac};
use base64::prelude::*;

use super::*;
use crate::harness::{Node, Sink, post_to};
use crate::providers::same_request::{adopted, start};
use crate::providers::sign_as::SECRET;

fn mac(algorithm: hmac::Algorithm, bytes: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(algorithm, SECRET.as_bytes()), bytes)
}

fn plain(sink: &Sink) -> Value {
    json!({ "name": "plain", "type": "http", "url": format!("http://{}/plain", sink.address), "allow_unsigned": true })
}

fn push(node: &Node, source: &str, bytes: usize) -> u16 {
    let body = vec![b'a'; bytes];
    let signature = hex::encode(mac(hmac::HMAC_SHA256, &body));
    let headers = format!("x-hub-signature-256: sha256={signature}\r\n");
    post_to(node.ingest, &format!("/webhooks/{source}"), &headers, &body).0
}

#[test]
fn github_can_push_nine_megabytes_to_a_source_of_the_file_and_to_a_managed_one() {
    let sink = Sink::start(200);
    let mut source = json!({ "provider": "github", "secret": SECRET, "sinks": [plain(&sink)] });
    let node = Node::launch(sink.address, &[], |dir, ingest, admin| {
        let file = json!({
            "node": { "cores": 1 },
            "http": { "ip": ingest.ip(), "port": ingest.port() },
            "admin": { "port": admin.port() },
            "wal": { "segment_bytes": "16MiB" },
            "egress": { "allow": ["127.0.0.1"] },
            "source_store": { "type": "persistent" },
            "sources": { "code": source },
        });
        std::fs::write(dir.path().join("ankusa.yml"), file.to_string()).unwrap();
    });
    node.until_ready();
    source["name"] = "code".into();
    assert_eq!(
        node.order("POST", "/v1/tenants/acme/sources", &source).0,
        201
    );
    for source in ["code", "acme/code"] {
        assert_eq!(push(&node, source, 9_000_000), 201);
    }
    // The largest body that the node names fits into a segment.
    let keys = node.get("/v1/config").1;
    let limit = keys["keys"]["sources.code.max_body_bytes"]["value"].as_u64();
    assert_eq!(push(&node, "code", limit.unwrap() as usize), 201);
    node.until("the deliveries", || sink.hits.load(Ordering::SeqCst) == 3);
}

/// Twilio's GET of a path below `/webhooks/`.
fn call_back(node: &Node, path: &str, is_signed: bool) -> u16 {
    let query = "?MessageSid=SM1&MessageStatus=sent";
    let url = format!("https://hooks.example/webhooks/{path}{query}");
    let signed = if is_signed { &url } else { "other" };
    let signature = mac(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, signed.as_bytes());
    let headers = json!({ "x-twilio-signature": BASE64_STANDARD.encode(signature) });
    let request = json!({ "name": path, "method": "GET", "query": query, "headers": headers });
    serving::send(node, &request).0
}

#[test]
fn a_get_of_twilio_below_the_source_reaches_the_handler_only_if_it_is_signed() {
    let sink = Sink::start(200);
    let source = json!({ "provider": "twilio", "secret": SECRET, "sinks": [adopted(&sink)] });
    let node = start(&sink, &source);
    assert_eq!(call_back(&node, "s/status", false), 401);
    assert_eq!(call_back(&node, "s/status", true), 200);
    node.until_is("/v1/status", "/queue/waiting", 0);
    let seen = sink.seen.lock().unwrap();
    let lines = Vec::from_iter(seen.iter().filter_map(|(head, _)| head.lines().next()));
    assert_eq!(
        lines,
        ["GET /s/status?MessageSid=SM1&MessageStatus=sent HTTP/1.1"]
    );
}

#[test]
fn the_sub_paths_of_a_preset_hide_no_managed_source() {
    let sink = Sink::start(200);
    let source = json!({ "provider": "twilio", "secret": SECRET, "sub_paths": false, "sinks": [plain(&sink)] });
    let store = "source_store: { type: persistent }\n";
    let node = Node::start_as(sink.address, &[], store, &format!("  s: {source}\n"));
    let managed = json!({ "name": "pay", "verify": { "type": "none" }, "sinks": [plain(&sink)] });
    assert_eq!(node.order("POST", "/v1/tenants/s/sources", &managed).0, 201);
    crate::reload::edit(&node, r#""sub_paths":false,"#, "");
    node.reload();
    assert_eq!(post_to(node.ingest, "/webhooks/s/pay", "", b"{}").0, 201);
    assert_eq!(
        node.order("PUT", "/v1/tenants/s/sources/pay", &managed).0,
        200
    );
    assert_eq!(call_back(&node, "s/status", true), 200);
}

/// The status that FusionAuth gets for an event.
fn fusionauth(node: &Node, event_type: &str) -> u16 {
    let body = json!({ "event": { "id": "1", "type": event_type } }).to_string();
    let hash = BASE64_STANDARD.encode(digest::digest(&digest::SHA256, body.as_bytes()));
    let signed = [
        json!({ "alg": "HS256" }),
        json!({ "request_body_sha256": hash }),
    ]
    .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
    .join(".");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(mac(hmac::HMAC_SHA256, signed.as_bytes()));
    let headers = format!("x-fusionauth-signature-jwt: {signed}.{signature}\r\n");
    post_to(node.ingest, "/webhooks/s", &headers, body.as_bytes()).0
}

#[test]
fn a_handler_refuses_a_login_unless_it_was_not_asked_to_decide() {
    for (keys, expected) in [
        (json!({}), 403),
        (json!({ "events": "user.*" }), 403),
        (json!({ "events": "user.create" }), 200),
        (
            json!({ "events": "user.create", "decisions": "provider" }),
            502,
        ),
        (json!({ "decisions": "none" }), 200),
        (
            json!({ "sign_as": "standard_webhooks", "allow_unsigned": true, "adopted": true }),
            200,
        ),
    ] {
        let sink = Sink::start(403);
        let mut handler = adopted(&sink);
        for (key, value) in keys.as_object().unwrap() {
            handler[key] = value.clone();
        }
        let source = json!({ "provider": "fusionauth", "secret": SECRET, "sinks": [handler] });
        let node = start(&sink, &source);
        assert_eq!(fusionauth(&node, "user.login.success"), expected, "{keys}");

        // An ordinary event keeps its success and its retries.
        assert_eq!(fusionauth(&node, "user.create"), 200, "{keys}");
        node.until("a retry", || {
            let seen = sink.seen.lock().unwrap();
            let bodies = seen.iter().map(|(_, body)| String::from_utf8_lossy(body));
            bodies.filter(|body| body.contains("user.create")).count() > 1
        });
    }
}

#[test]
fn the_first_handler_that_receives_a_login_decides_and_the_others_get_it_as_an_event() {
    let (accounts, logins, audit) = (Sink::start(200), Sink::start(403), Sink::start(200));
    let handler = |name: &str, sink: &Sink, events: &str| {
        let mut handler = adopted(sink);
        (handler["name"], handler["events"]) = (name.into(), events.into());
        handler
    };
    let sinks = [
        handler("accounts", &accounts, "user.create"),
        handler("logins", &logins, "user.login.*"),
        handler("audit", &audit, "*"),
    ];
    let source = json!({ "provider": "fusionauth", "secret": SECRET, "sinks": sinks });
    let node = start(&accounts, &source);
    assert_eq!(fusionauth(&node, "user.login.success"), 403);
    assert_eq!(fusionauth(&node, "jwt.refresh"), 200);
    node.until_is("/v1/status", "/queue/waiting", 0);
    let hits = || [&accounts, &logins, &audit].map(|sink| sink.hits.load(Ordering::SeqCst));
    assert_eq!(hits(), [0, 1, 2]);
    assert_eq!(node.get("/v1/status").1["queue"]["dead"], 0);

    // A resend leaves out each decision only for the sink that has answered it.
    crate::commands::expect(&node, "hook resend --skip-decisions --yes --wait", 0, &[]);
    node.until("the resent login", || hits()[2] == 3);
    node.until_is("/v1/status", "/queue/waiting", 0);
    assert_eq!(hits(), [0, 1, 3]);
}

#[test]
fn a_rejected_event_does_not_stop_an_ordered_sink_and_status_says_what_holds_back_a_group() {
    let sink = Sink::start(400);
    let mut handler = adopted(&sink);
    handler["ordered"] = true.into();
    let mut source = json!({ "provider": "fusionauth", "secret": SECRET, "sinks": [handler] });
    let node = start(&sink, &source);
    assert_eq!(fusionauth(&node, "user.create"), 200);
    node.until_is("/v1/status", "/queue/dead", 1);
    sink.status.store(200, Ordering::SeqCst);
    assert_eq!(fusionauth(&node, "user.update"), 200);
    node.until_is("/v1/status", "/queue/waiting", 0);
    assert_eq!(sink.hits.load(Ordering::SeqCst), 2);

    sink.status.store(400, Ordering::SeqCst);
    source["group_by"] = "body.event.id".into();
    let node = start(&sink, &source);
    for event_type in ["user.create", "user.update"] {
        assert_eq!(fusionauth(&node, event_type), 200);
    }
    node.until("the problem", || {
        let problems = node.get("/v1/status").1["problems"].to_string();
        problems.contains("holds back the later hooks of its group")
    });
    assert_eq!(node.get("/v1/status").1["queue"]["dead"], 0);
}
