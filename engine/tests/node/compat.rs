//! The shapes of `compat: reference`.

use std::sync::atomic::Ordering;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::harness::*;
use super::managed::delivered;

/// Also valid base64, so decoding it would give another key.
const SECRET: &str = "0123456789abcdef0123456789abcdef";
const SOURCES: &str = "/v1/tenants/acme/sources";

/// Asserts the status, and that the answer has every member and item of `expected`.
#[track_caller]
fn check((status, answer): (u16, Value), expected_status: u16, expected: Value) -> Value {
    fn contains(actual: &Value, expected: &Value) -> bool {
        match (actual, expected) {
            (_, Value::Object(members)) => members
                .iter()
                .all(|(key, value)| actual.get(key).is_some_and(|own| contains(own, value))),
            (Value::Array(own), Value::Array(items)) => {
                own.len() == items.len() && own.iter().zip(items).all(|(a, b)| contains(a, b))
            }
            _ => actual == expected,
        }
    }
    assert!(
        status == expected_status && contains(&answer, &expected),
        "{status} {answer}"
    );
    answer
}

fn delete(node: &Node, path: &str) -> (u16, Value) {
    let (status, text) = node.call(node.admin, "DELETE", path, None);
    (status, serde_json::from_str(&text).unwrap_or_default())
}

fn assert_signed_with_the_text(head: &str, body: &[u8]) {
    let header = |name: &str| {
        head.lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap()
    };
    let prefix = format!(
        "{}.{}.",
        header("webhook-id: "),
        header("webhook-timestamp: ")
    );
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()),
        &[prefix.as_bytes(), body].concat(),
    );
    assert_eq!(header("webhook-signature: v1,"), STANDARD.encode(tag));
}

#[test]
fn deliveries_and_the_admin_api_have_the_shapes_of_the_reference() {
    let (sink, listener) = (Sink::start(422), Sink::start(200));
    let sinks = |to: &Sink| json!([{ "type": "http", "url": format!("http://{}/", to.address), "secret": SECRET }]);
    let settings = format!(
        "compat: reference\nwal: {{ segment_bytes: 2 MiB }}\nsource_store: {{ type: persistent }}\nlifecycle: {{ sinks: {} }}\n",
        sinks(&listener)
    );
    let node = Node::start_as(sink.address, &[], &settings, "");
    check(
        node.get("/health"),
        200,
        json!({ "roles": ["dispatch", "edge", "storage"] }),
    );
    check(
        node.get("/v1/config"),
        200,
        json!({ "lifecycle": { "sinks": [{ "secret": "[REDACTED]" }] } }),
    );
    node.until("the metric alias", || {
        node.metric("ankusa_disk_free_bytes") > 0.0
    });

    let entry = json!({
        "tenant": "acme", "name": "app", "source_id": "acme.app", "ingest_path": "/webhooks/acme.app", "revision": 1,
        "verify": { "type": "none" }, "on_verify_failure": "reject", "sinks": [{ "type": "http", "secret": "[REDACTED]" }],
    });
    check(
        node.order(
            "POST",
            SOURCES,
            &json!({ "name": "app", "sinks": sinks(&sink) }),
        ),
        201,
        entry.clone(),
    );
    check(
        node.get(SOURCES),
        200,
        json!({ "tenant": "acme", "entries": [entry] }),
    );
    check(
        node.order("POST", SOURCES, &json!({ "name": "b", "x": 1 })),
        400,
        json!({ "error": "invalid_source", "message": "x: unknown key" }),
    );
    check(
        node.get(&format!("{SOURCES}/b")),
        404,
        json!({ "error": "source_not_found" }),
    );
    check(
        node.get("/v1/tenants/a.b/sources"),
        400,
        json!({ "error": "invalid_tenant" }),
    );

    node.until("the event", || listener.hits.load(Ordering::SeqCst) > 0);
    let (head, event) = listener.seen.lock().unwrap()[0].clone();
    assert_signed_with_the_text(&head, &event);
    check(
        (200, serde_json::from_slice(&event).unwrap()),
        200,
        json!({ "source": "urn:ankusa:instance:tested", "data": entry }),
    );

    let id = node.post("acme.app", &json!(12));
    let head = delivered(&node, &sink, &id);
    assert_signed_with_the_text(&head, b"12");
    assert!(
        head.contains("x-ankusa-source: acme.app\r")
            && head.contains("x-ankusa-verification: skipped\r"),
        "{head}"
    );

    let died_at = dead_letters(&node, &id);
    sink.status.store(200, Ordering::SeqCst);
    replays(&node, died_at);
    quarantine(&node);
    // The commands ask for the native shapes.
    assert_eq!(node.ask(&["dlq", "list"])["items"][0]["source"], "app");

    crate::reload::edit(&node, "admin: {", "admin: { token: a-token-of-some-length,");
    node.signal("-HUP");
    node.until("the token", || node.get("/v1/config").0 == 401);
    assert_eq!(delete(&node, "/v1/dlq?all=true").0, 401);
    assert_eq!(node.get("/health").0, 200);
    node.until("an open /ready", || {
        node.get("/ready") == (200, json!({ "store": "up" }))
    });
}

/// Returns when the hook `id` of `acme.app` became a dead letter.
fn dead_letters(node: &Node, id: &str) -> u64 {
    node.post("app", &json!(1));
    node.post("app", &json!(2));
    node.until("dead letters", || node.get("/v1/dlq").1["total"] == 3);
    check(
        node.get("/v1/dlq?source_id=app&limit=1"),
        200,
        json!({ "total": 2, "entries": [{ "source_id": "app" }] }),
    );
    let entry = json!({ "id": id, "source_id": "acme.app", "tenant_id": "acme", "size": 2, "content_type": "application/json" });
    let page = check(
        node.get("/v1/dlq?source_id=acme.app&limit=5000"),
        200,
        json!({ "entries": [entry] }),
    );
    let died_at = page["entries"][0]["dead_lettered_at"].as_u64().unwrap();
    for (since, total) in [(died_at, 1), (died_at + 1, 0)] {
        check(
            node.get(&format!("/v1/dlq?source_id=acme.app&since={since}")),
            200,
            json!({ "total": total }),
        );
    }
    check(
        node.get("/v1/dlq?since=x"),
        400,
        json!({ "error": "invalid_filter", "field": "since" }),
    );
    check(delete(node, "/v1/dlq"), 400, json!({ "field": "all" }));
    check(
        delete(node, "/v1/dlq?source_id=app&limit=1"),
        200,
        json!({ "deleted": 1, "bytes": 1, "more": true }),
    );
    died_at
}

fn replays(node: &Node, died_at: u64) {
    for (since, moved) in [(died_at + 1, 0), (died_at, 1)] {
        let request =
            json!({ "kind": "dlq", "source_id": "acme.app", "since": since, "max_lag_ms": 500 });
        let job = json!({ "rate": 1000, "filter": { "source_id": "acme.app", "since": since }, "error": null });
        let job = check(node.order("POST", "/v1/replays", &request), 202, job);
        let path = format!("/v1/replays/{}", job["id"].as_str().unwrap());
        node.until("the job", || node.get(&path).1["state"] == "done");
        assert!(check(node.get(&path), 200, json!({ "moved": moved }))["created_at"].is_u64());
        check(
            node.order("PATCH", &path, &json!({ "rate": 5 })),
            409,
            json!({ "error": "replay_finished" }),
        );
    }
    check(
        node.get("/v1/replays"),
        200,
        json!({ "replays": [{ "moved": 1 }, { "moved": 0 }] }),
    );
    check(
        node.get("/v1/replays/x"),
        404,
        json!({ "error": "replay_not_found" }),
    );
    for (request, field) in [
        (json!({ "kind": "dlq", "rate": 0 }), "rate"),
        (json!({ "kind": "dlq", "since": "x" }), "since"),
        (json!({ "kind": "dlq", "from": 1 }), "from"),
        (json!({ "kind": "archive", "from": 1 }), "to"),
    ] {
        check(
            node.order("POST", "/v1/replays", &request),
            400,
            json!({ "error": "invalid_filter", "field": field }),
        );
    }
    let audit = "/v1/audit?action=replay.create&since=1&limit=1";
    let page = check(
        node.get(audit),
        200,
        json!({ "entries": [{ "tenant": "acme" }] }),
    );
    assert!(page["entries"][0]["at"].is_string());
    let cursor = page["next_cursor"].as_str().unwrap();
    check(
        node.get(&format!("{audit}&cursor={cursor}")),
        200,
        json!({ "entries": [{}], "next_cursor": null }),
    );
}

fn quarantine(node: &Node) {
    let source = |secret: &str| {
        let verify = json!({ "type": "bearer", "from": "query:token", "secret": secret });
        json!({ "name": "q", "verify": verify, "on_verify_failure": "quarantine", "sinks": [{ "type": "log" }] })
    };
    check(
        node.order("POST", SOURCES, &source("wrong")),
        201,
        json!({}),
    );
    for token in ["right", "other"] {
        assert_eq!(
            node.call(
                node.ingest,
                "POST",
                &format!("/webhooks/acme.q?token={token}"),
                None
            )
            .0,
            202
        );
    }
    let entry = json!({ "source_id": "acme.q", "tenant_id": "acme", "size": 0 });
    check(
        node.get("/v1/quarantine"),
        200,
        json!({ "entries": [entry, entry] }),
    );
    check(
        node.order("PUT", &format!("{SOURCES}/q"), &source("right")),
        200,
        json!({ "revision": 2 }),
    );
    check(
        node.order("POST", "/v1/replays", &json!({ "kind": "quarantine" })),
        202,
        json!({}),
    );
    node.until_is("/v1/replays", "/replays/0/state", "done");
    check(
        delete(node, "/v1/quarantine?source_id=acme.q"),
        200,
        json!({ "deleted": 1 }),
    );
}

#[test]
fn configuration_keys_are_translated_or_refused_with_a_hint() {
    use ankusa_config::{Env, load_bytes};
    let load = |compat: &str, yaml: &str| {
        load_bytes(
            yaml.as_bytes(),
            "f".as_ref(),
            &Env::of(&[("ANKUSA_COMPAT", compat)]),
        )
    };
    let theirs = "config_version: 2
node: { roles: [edge, dispatch, storage] }
admin: { enabled: true }
egress: { allow_insecure_http: true, allow_hosts: [a.example] }
storage: { type: s3, roll_ms: 500, key_prefix: n/, s3: { bucket: b, region: r } }
sources: { a: { verify: none, sinks: [ { type: nats, servers: 'n:1', subject: s, publish_timeout_ms: 900, inline_max_bytes: 1 } ] } }";
    let ours = "egress: { allow_http: true, allow: [a.example] }
archive: { roll_ms: 500, store: { type: s3, s3: { bucket: b, region: r, prefix: n/ } } }
sources: { a: { verify: none, sinks: [ { type: nats, servers: 'n:1', subject: s, timeout_ms: 900 } ] } }";
    let (translated, native) = (
        load("reference", theirs).unwrap(),
        load("reference", ours).unwrap(),
    );
    assert_eq!(
        ankusa_config::Config::diff(&translated.config, &native.config),
        Default::default()
    );
    assert_eq!(translated.warnings.len(), native.warnings.len() + 4);
    for (compat, yaml, hint) in [
        (
            "native",
            "egress: { allow_hosts: [a] }",
            "use egress.allow\n",
        ),
        (
            "reference",
            "egress: { allow_hosts: [a], allow: [b] }",
            "use egress.allow\n",
        ),
        ("reference", "admin: { enabled: false }", "always on"),
        (
            "reference",
            "admin: { auth: { mode: none } }",
            "use admin.token",
        ),
        (
            "reference",
            "node: { roles: [edge] }",
            "every node has all roles",
        ),
        (
            "reference",
            "storage: { type: local }",
            "archive.store.root: is required",
        ),
        (
            "reference",
            "source_store: { type: redis }",
            "use persistent",
        ),
        (
            "reference",
            "sources: { a: { verify: none, sinks: [ { type: redis, url: 'redis://h', channel: c } ] } }",
            "use stream",
        ),
    ] {
        let error = load(compat, yaml).unwrap_err().to_string();
        assert!(error.contains(hint), "{error}");
    }
}

#[test]
fn a_repeated_request_for_a_replay_finds_the_unfinished_job() {
    let sink = Sink::start(422);
    let source = format!(
        "  pay: {{ verify: none, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        sink.address
    );
    let node = Node::start_as(sink.address, &[], "compat: reference\n", &source);
    for n in 0..60 {
        assert_eq!(post_to(node.ingest, "/webhooks/pay", "", &[n]).0 / 100, 2);
    }
    node.until_is("/v1/dlq", "/total", 60);
    sink.status.store(200, std::sync::atomic::Ordering::SeqCst);
    let request = json!({ "kind": "dlq", "rate": 1 });
    let [first, second] = [(); 2].map(|()| node.order("POST", "/v1/replays", &request));
    assert_eq!([first.0, second.0], [202, 200]);
    assert_eq!(first.1["id"], second.1["id"]);
    assert_eq!(first.1["filter"], json!({}));
}
