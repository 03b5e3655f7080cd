//! `wal.type: none`.

use std::fs;
use std::net::TcpListener;
use std::sync::atomic::Ordering;

use ankusa_config::Env;
use serde_json::json;

use crate::harness::*;

const SETTINGS: &str = "wal: { type: none, segment_bytes: 2 MiB, publish_timeout_ms: 14s }\n";

#[test]
fn success_needs_every_sink_and_only_then_is_the_key_remembered() {
    let sink = Sink::start(500);
    let source = format!(
        "  both: {{ verify: none, dedupe: {{ json: id }}, sinks: [{{ type: file, path: out.ndjson }}, \
         {{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        sink.address
    );
    let mut node = Node::start_as(sink.address, &[], SETTINGS, &source);
    let body = json!({ "id": "evt_1" });
    for status in [500, 400] {
        sink.status.store(status, Ordering::SeqCst);
        let response = node.call(node.ingest, "POST", "/webhooks/both", Some(&body));
        assert_eq!(response, (503, r#"{"error":"store_unavailable"}"#.into()));
        node.until("the cause", || {
            node.get("/v1/tenants/default/sources/both/sinks/http").1["last_failure"].is_string()
        });
    }
    sink.status.store(200, Ordering::SeqCst);
    let id = node.post("both", &body);
    assert!(
        fs::read_to_string(node.dir.path().join("out.ndjson"))
            .unwrap()
            .contains(&id)
    );
    let (head, received) = sink.seen.lock().unwrap().pop().unwrap();
    assert_eq!(
        (&id_of(&head), received),
        (&id, body.to_string().into_bytes())
    );
    let hits = sink.hits.load(Ordering::SeqCst);
    assert_eq!(node.post("both", &body), id);
    assert_eq!(sink.hits.load(Ordering::SeqCst), hits);

    for (status, body) in [
        node.get("/v1/wal"),
        node.get("/v1/dlq"),
        node.order("POST", "/v1/replays", &json!({ "kind": "dlq" })),
        node.order("PATCH", crate::SINK, &json!({ "paused": true })),
    ] {
        assert_eq!((status, &body["error"]), (409, &json!("wal_disabled")));
    }

    let text = fs::read_to_string(node.file()).unwrap();
    fs::write(node.file(), text + &source.replace("both", "added")).unwrap();
    node.signal("-HUP");
    node.until("the new source", || {
        node.call(node.ingest, "POST", "/webhooks/added", Some(&body))
            .0
            == 201
    });
    node.stop();
}

#[test]
fn a_silent_sink_times_out_and_an_existing_wal_is_refused() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut node = Node::start_as(
        silent.local_addr().unwrap(),
        &[],
        &SETTINGS.replace("14s", "100"),
        "",
    );
    assert_eq!(
        node.call(node.ingest, "POST", "/webhooks/app", Some(&json!({})))
            .0,
        503
    );
    node.until("the cause", || {
        node.get(crate::SINK).1["last_failure"] == "timeout"
    });
    node.config("");
    node.signal("-HUP");
    node.until_logged("a change from none needs a restart");
    node.stop();

    node.start_again(&[]);
    node.stop();
    node.child = node.run_again_with(&[("ANKUSA_WAL_TYPE", "none")]);
    node.until_logged("may hold undelivered hooks");
    assert!(!node.child.wait().unwrap().success());
}

#[test]
fn settings_that_need_a_wal_are_refused() {
    let yaml = "wal: { type: none, publish_timeout_ms: 20s }
backup: { enabled: true, store: { type: local, root: /b }, signing_key: k }
archive: { store: { type: local, root: /a } }
source_store: { type: persistent }
lifecycle: { sinks: [{ type: log }] }
sources:
  a: { verify: none, sinks: [{ type: log }] }
  b: { provider: github, secret: s, on_verify_failure: quarantine, sinks: [{ type: file, path: f, paused: true }] }
";
    let error = ankusa_config::load_bytes(yaml.as_bytes(), "f".as_ref(), &Env::default())
        .unwrap_err()
        .to_string();
    for expected in [
        "20000 ms must be less than",
        "backups cannot be used with wal.type: none",
        "archive.store",
        "managed sources cannot be used",
        "lifecycle events cannot be used",
        "quarantine cannot be used",
        "add a sink other than log",
        "a paused sink cannot be used",
    ] {
        assert!(error.contains(expected), "{expected}: {error}");
    }
}
