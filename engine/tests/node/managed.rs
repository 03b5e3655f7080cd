//! Sources managed over the admin API, and their lifecycle events.

use std::fs;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::harness::*;

const SOURCES: &str = "/v1/tenants/acme/sources";
const PAY: &str = "/v1/tenants/acme/sources/pay";
const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }\nsource_store: { type: persistent }\n";

fn http_sink(sink: &Sink) -> Value {
    json!({ "name": "out", "type": "http", "url": format!("http://{}/", sink.address), "allow_unsigned": true })
}

fn source(name: &str, sink: &Sink) -> Value {
    json!({ "name": name, "verify": "none", "sinks": [http_sink(sink)] })
}

fn write(node: &Node, method: &str, path: &str, body: &Value, expected: u16) -> Value {
    let (status, answer) = node.order(method, path, body);
    assert_eq!(status, expected, "{method} {path} {body}: {answer}");
    answer
}

fn delete(node: &Node, path: &str) -> (u16, Value) {
    let (status, text) = node.call(node.admin, "DELETE", path, None);
    (status, serde_json::from_str(&text).unwrap_or_default())
}

/// Several requests, so that every core is likely to get one.
fn assert_ingest(node: &Node, path: &str, expected: u16) {
    for _ in 0..6 {
        let (status, text) = node.call(node.ingest, "POST", &format!("/webhooks/{path}"), None);
        assert_eq!(status, expected, "{path}: {text}");
    }
}

/// Waits for the delivery of a hook, and returns its head.
pub(super) fn delivered(node: &Node, sink: &Sink, id: &str) -> String {
    let find = || {
        let seen = sink.seen.lock().unwrap();
        seen.iter()
            .map(|(head, _)| head.clone())
            .find(|head| id_of(head) == id)
    };
    node.until("the delivery", || find().is_some());
    find().unwrap()
}

pub(super) fn edit(node: &Node, from: &str, to: &str) {
    fs::write(
        node.file(),
        fs::read_to_string(node.file()).unwrap().replace(from, to),
    )
    .unwrap();
}

#[test]
fn a_source_is_created_rotated_reloaded_and_deleted() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[("SET", "expanded")], SETTINGS, "");
    refuses_bad_input(&node, &sink);

    let mut body = source("pay", &sink);
    body["verify"] = json!({ "type": "bearer", "from": "query:token", "secret": "CANARY-1" });
    body["sub_paths"] = json!(true);
    body["sinks"][0]["url"] = json!(format!("http://{}/CANARY", sink.address));
    body["sinks"][0]["headers"] = json!({ "x-key": "CANARY ${SET} $${SET}" });
    let created = write(&node, "POST", SOURCES, &body, 201);
    assert_eq!(created["ingest_path"], "/webhooks/acme/pay");
    assert_eq!(created["settings"]["verify"]["secret"], "[REDACTED]");
    assert_eq!(
        write(&node, "POST", SOURCES, &body, 409)["error"],
        "source_exists"
    );
    assert_eq!(
        write(&node, "PUT", PAY, &created["settings"], 400)["error"],
        "invalid_source"
    );
    assert_ingest(&node, "acme.pay?token=CANARY-1", 201);
    assert_ingest(&node, "pay?token=CANARY-1", 404);
    assert_ingest(&node, "acme/pay/../x?token=CANARY-1", 404);
    let head = delivered(
        &node,
        &sink,
        &node.post("acme/pay/x?token=CANARY-1", &json!({})),
    );
    for line in [
        "x-key: CANARY ${SET} $${SET}\r",
        "x-ankusa-source: pay\r",
        "x-ankusa-sub-path: /x\r",
    ] {
        assert!(head.contains(line), "{head}");
    }
    node.until("no waiting hook", || {
        node.get("/v1/hooks").1["items"] == json!([])
    });

    body["verify"]["secret"] = json!("CANARY-2");
    body["sinks"][0]["paused"] = json!(true);
    assert_eq!(write(&node, "PUT", PAY, &body, 200)["revision"], 2);
    assert_ingest(&node, "acme/pay?token=CANARY-1", 401);
    assert_ingest(&node, "acme/pay?token=CANARY-2", 201);
    for path in [SOURCES, PAY, "/v1/audit", "/v1/config"] {
        let (status, answer) = node.get(path);
        assert!(
            status == 200 && !answer.to_string().contains("CANARY"),
            "{answer}"
        );
    }
    assert!(!node.log().contains("CANARY"));
    let series = r#"ankusa_source_verify_failures_total{tenant="acme",source_id="acme/pay"}"#;
    assert_eq!(
        node.call(node.admin, "GET", "/metrics", None)
            .1
            .matches(series)
            .count(),
        1
    );

    let (status, refusal) = delete(&node, PAY);
    assert_eq!((status, &refusal["pending"]), (409, &json!(6)), "{refusal}");
    assert_eq!(
        delete(&node, &format!("{PAY}?deliveries=dead_letter")).0,
        204
    );
    assert_eq!(delete(&node, PAY).0, 404);
    assert_ingest(&node, "acme/pay?token=CANARY-2", 404);
    node.until_is("/v1/dlq", "/items/5/reason", "sink_gone");
    let audit = node.get("/v1/audit").1;
    let actions: Vec<_> = audit["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| &row["action"])
        .collect();
    assert_eq!(actions, ["source.delete", "source.update", "source.create"]);

    std::thread::scope(|scope| {
        let (node, sink) = (&node, &sink);
        for (path, name) in [
            (SOURCES, "pay"),
            (SOURCES, "a"),
            (SOURCES, "b"),
            ("/v1/tenants/acme2/sources", "pay"),
        ] {
            scope.spawn(move || write(node, "POST", path, &source(name, sink), 201));
        }
    });
    assert_eq!(node.get(&format!("{SOURCES}?limit=2")).1["next"], "b");
    let last = node.get(&format!("{SOURCES}?limit=1&cursor=b")).1;
    assert_eq!(
        (&last["items"][0]["source"], &last["next"]),
        (&json!("pay"), &Value::Null)
    );
    delivered(&node, &sink, &node.post("acme/pay", &json!({})));

    edit(&node, "persistent", "static");
    node.signal("-HUP");
    node.until("the reload", || {
        delete(&node, &format!("{SOURCES}/absent")).1["error"] == "source_store_read_only"
    });
    assert_ingest(&node, "acme/pay", 201);
    delivered(&node, &sink, &node.post("acme2/pay", &json!({})));
}

fn refuses_bad_input(node: &Node, sink: &Sink) {
    let sinks_with = |key: &str, value: Value| {
        let mut sink = http_sink(sink);
        sink[key] = value;
        json!([sink])
    };
    for (member, value, key) in [
        ("name", json!("a.b"), "name"),
        ("tenant", json!("other"), "tenant"),
        ("verify", json!({ "type": "github" }), "verify.secret"),
        ("verify", json!({ "type": "${SET:-none}" }), "verify.type"),
        ("max_body_bytes", json!("60MiB"), "max_body_bytes"),
        (
            "retry",
            json!({ "base_ms": 9, "max_ms": 8 }),
            "retry.max_ms",
        ),
        ("public_url", json!("x".repeat(20_000)), "settings"),
        ("sinks", json!([]), "sinks"),
        (
            "sinks",
            json!([{ "type": "nats", "servers": sink.address.to_string(), "subject": "a" }]),
            "sinks[0].servers",
        ),
        (
            "sinks",
            json!([{ "type": "file", "path": "out.ndjson" }]),
            "sinks[0].path",
        ),
        (
            "sinks",
            sinks_with("tls", json!({ "ca": "ca.pem" })),
            "sinks[0].tls.ca",
        ),
        (
            "sinks",
            sinks_with("timeout_ms", json!("10m")),
            "sinks[0].timeout_ms",
        ),
        ("sinks", sinks_with("uri", json!("x")), "sinks[0].uri"),
    ] {
        let mut body = source("pay", sink);
        body[member] = value;
        assert_eq!(write(node, "POST", SOURCES, &body, 400)["key"], key);
    }
    let twice =
        r#"{"name":"pay","verify":{"type":"github","type":"none"},"sinks":[{"type":"log"}]}"#;
    assert_eq!(
        ankusa_harness::http::request(node.admin, "POST", SOURCES, twice, WAIT_TIMEOUT)
            .unwrap()
            .0,
        400
    );
    write(node, "PUT", PAY, &source("pay", sink), 404);
    write(
        node,
        "POST",
        "/v1/tenants/default/sources",
        &source("app", sink),
        409,
    );
    assert_eq!(delete(node, "/v1/tenants/default/sources/app").0, 409);
    for path in [SOURCES, "/v1/audit"] {
        assert_eq!(node.get(path).1["items"], json!([]));
    }
}

/// The hook id and body of each lifecycle event received, without immediate repeats.
fn events(sink: &Sink) -> Vec<(String, Value)> {
    let seen = sink.seen.lock().unwrap();
    let parse = |(head, body): &Request| (id_of(head), serde_json::from_slice(body).unwrap());
    let mut events: Vec<_> = seen.iter().map(parse).collect();
    events.dedup();
    events
}

#[test]
fn sources_and_ordered_events_survive_a_kill() {
    let (sink, listener) = (Sink::start(200), Sink::start(422));
    let settings = format!(
        "{SETTINGS}dispatch: {{ retry: {{ max_ms: 100 }} }}\nlifecycle: {{ sinks: [{}] }}\n",
        http_sink(&listener)
    );
    let mut node = Node::start_as(sink.address, &[], &settings, "");
    let mut paused = source("pay", &sink);
    paused["sinks"][0]["paused"] = json!(true);
    paused["sinks"][0]["headers"] = json!({ "x-key": "CANARY" });
    write(&node, "POST", SOURCES, &paused, 201);
    write(&node, "POST", SOURCES, &source("gone", &sink), 201);
    let ids: Vec<_> = (0..6).map(|n| node.post("acme/pay", &json!(n))).collect();
    node.until("a retry", || listener.hits.load(Ordering::SeqCst) >= 2);
    assert_eq!(delete(&node, &format!("{SOURCES}/gone")).0, 204);
    node.kill();

    node.start_again(&[]);
    assert_ingest(&node, "acme/gone", 404);
    assert_eq!(
        write(&node, "PUT", PAY, &source("pay", &sink), 200)["revision"],
        2
    );
    for id in &ids {
        delivered(&node, &sink, id);
    }
    node.until_metric("ankusa_lifecycle_pending_events", 4.0);
    assert_eq!(events(&listener).len(), 1);
    listener.status.store(200, Ordering::SeqCst);
    node.until_metric("ankusa_lifecycle_pending_events", 0.0);
    let events = events(&listener);
    let summary: Value = events
        .iter()
        .map(|(_, e)| json!([e["sequence"], e["type"], e["subject"]]))
        .collect();
    let expected = json!([
        ["1", "io.ankusa.source.created", "acme.pay"],
        ["2", "io.ankusa.source.created", "acme.gone"],
        ["3", "io.ankusa.source.deleted", "acme.gone"],
        ["4", "io.ankusa.source.updated", "acme.pay"],
    ]);
    assert_eq!(summary, expected);
    assert!(!format!("{events:?}").contains("CANARY"));
    assert!(delivered(&node, &listener, &events[0].0).contains("application/cloudevents+json"));

    edit(&node, "allow_private: true", "allow_private: false");
    node.signal("-HUP");
    node.until("the reload", || {
        node.get("/v1/config").1["keys"]["egress.allow_private"]["value"] == false
    });
    assert_eq!(
        write(&node, "POST", SOURCES, &source("b", &sink), 400)["key"],
        "sinks[0].url"
    );
}

/// The backup has an outdated `pay` and lacks `late`. The hooks come from the intake log.
fn survives_host_loss(offline_commands: &[&str]) {
    let (sink, listener) = (Sink::start(200), Sink::start(200));
    let settings = format!(
        "{}intake: {{ type: memory, node_id: n-1, publish_timeout_ms: 10s }}\nlifecycle: {{ sinks: [{}] }}\n\
         backup: {{ enabled: true, wait_for_owner: false, interval_ms: 30m, max_age_ms: 1h, signing_key: a-key-of-some-length, store: {{ type: local, root: ./backup }} }}\n",
        SETTINGS.replace("wal: {", "wal: { type: dual,"),
        http_sink(&listener),
    );
    let mut node = Node::start_as(sink.address, &[], &settings, "");
    let mut paused = source("pay", &sink);
    paused["sinks"][0]["paused"] = json!(true);
    write(&node, "POST", SOURCES, &paused, 201);
    node.ask(&["backup", "now"]);
    let manifests = || {
        let entries = fs::read_dir(node.dir.path().join("backup/n-1/manifests")).unwrap();
        entries
            .map(|entry| entry.unwrap().path())
            .collect::<Vec<_>>()
    };
    let backups = manifests();
    paused["sinks"][0]["name"] = json!("renamed");
    write(&node, "PUT", PAY, &paused, 200);
    let ids: Vec<_> = (0..6).map(|n| node.post("acme/pay", &json!(n))).collect();
    paused["name"] = json!("late");
    write(&node, "POST", SOURCES, &paused, 201);
    let late = node.post("acme/late", &json!({}));
    // As if the host were lost before the backups that the changes start.
    node.signal("-KILL");
    let newer = manifests()
        .into_iter()
        .filter(|path| !backups.contains(path));
    newer.for_each(|path| fs::remove_file(path).unwrap());
    node.kill();
    fs::remove_dir_all(node.dir.path().join("data")).unwrap();
    for command in offline_commands {
        crate::commands::expect(&node, command, 0, &[]);
    }
    node.start_again(&[]);
    for name in ["pay", "late"] {
        let path = format!("{SOURCES}/{name}/sinks/renamed");
        write(&node, "PATCH", &path, &json!({ "paused": false }), 200);
    }
    for id in &ids {
        delivered(&node, &sink, id);
    }
    node.until("the restore event", || {
        events(&listener)
            .iter()
            .any(|(_, event)| event["type"] == "io.ankusa.instance.restored")
    });
    delivered(&node, &sink, &late);
}

#[test]
fn sources_are_loaded_before_the_replay_at_startup() {
    survives_host_loss(&[]);
}

#[test]
fn sources_are_loaded_before_an_offline_recovery() {
    survives_host_loss(&["restore", "recover"]);
}

#[test]
fn status_follows_the_source_in_effect() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], SETTINGS, "");
    let sinks = json!([http_sink(&sink), { "name": "old", "type": "log", "paused": true }]);
    let mut body = json!({ "name": "pay", "verify": "none", "split": "a", "sinks": [sinks[0]] });
    write(&node, "POST", SOURCES, &body, 201);
    delivered(&node, &sink, &node.post("acme/pay", &json!({ "b": [1] })));
    body["split"] = "b".into();
    body["sinks"] = sinks;
    write(&node, "PUT", PAY, &body, 200);
    assert!(crate::reload::problem(&node, "batch_unsplit").is_object());

    let moved = "pay: { tenant: acme, verify: none, split: b, sinks: [{ name: out, type: log }] }";
    crate::reload::edit(&node, "sources:", &format!("sources:\n  {moved}"));
    node.reload();
    assert!(crate::reload::problem(&node, "batch_unsplit").is_object());
    let status = node.get("/v1/status").1;
    let mut sinks = status["sinks"].as_array().unwrap().clone();
    sinks.retain(|sink| sink["tenant"] == "acme");
    assert_eq!(sinks.len(), 1, "{status}");
    assert_eq!(sinks[0]["type"], "log");
}

#[test]
fn an_error_or_a_warning_says_what_to_write() {
    let settings = "wal: { segment_bytes: 16 MiB }\nsource_store: { type: persistent }\n";
    let node = Node::start_as(free_port(), &[], settings, "");
    let plan = |sink: Value| {
        let source = json!({
            "provider": "github",
            "secret": "8fj3k29dk3l1m4n5",
            "on_no_match": "discard",
            "sinks": [sink],
        });
        node.order("POST", &format!("{PAY}/plan"), &source)
            .1
            .to_string()
    };
    let when = |text: &str| json!({ "type": "log", "when": text });
    for (sink, expected) in [
        (
            when("'||' != body.a && body.b"),
            "column 16: write `and` in place of `&&`",
        ),
        (
            when("body.a == 'x' && body.b"),
            "column 15: write `and` in place of `&&`",
        ),
        (when("body.a || body.b"), "write `or` in place of `||`"),
        (when("!body.a"), "write `not` in place of `!`"),
        (
            json!({ "type": "redis", "url": "redis://127.0.0.1:1", "stream": "" }),
            "stream: must not be empty",
        ),
        (json!({ "type": "log" }), "set http.max_body_bytes to 25MiB"),
    ] {
        let found = plan(sink);
        assert!(found.contains(expected), "{found}");
    }
}
