//! The admin port and the commands while one core does not respond.

use std::time::Duration;

use ankusa_harness::http;
use ankusa_harness::stopped_thread::StoppedThread;
use serde_json::{Value, json};

use super::described::agrees;
use super::harness::*;

/// Stops core 1 between two syncs. During one, the commits of core 0 would wait for its result.
pub(super) fn stop_second_core(node: &Node) -> StoppedThread {
    node.until_some("core 1 stops outside a sync", || {
        let stopped = StoppedThread::named(&node.child, "core-1").unwrap();
        let (path, body) = (
            "/v1/status/acknowledgements",
            r#"{"id":"quarantined","for_ms":0}"#,
        );
        let commit = http::request(node.admin, "POST", path, body, Duration::from_secs(1));
        matches!(commit, Ok((200, _))).then_some(stopped)
    })
}

#[test]
fn no_partial_result_looks_complete() {
    let sink = Sink::start(200);
    let node = Node::start(sink.address);
    node.order("PATCH", super::SINK, &json!({ "paused": true }));
    for _ in 0..8 {
        node.post("app", &json!({}));
    }
    let (_, doc) = node.get("/openapi.json");
    let call = |method, path, body: Option<&Value>| {
        let (status, text) = node.call(node.admin, method, path, body);
        let answer: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (status, &answer["error"]),
            (503, &json!("core_unavailable"))
        );
        answer
    };
    let command = |args: &[&str]| {
        let output = binary()
            .args(args)
            .arg("--config")
            .arg(node.file())
            .output();
        let output = output.unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    // Each request waits for its timeout, so they run concurrently.
    let stuck = stop_second_core(&node);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let wal = call("GET", "/v1/wal", None);
            let response = &doc["paths"]["/v1/wal"]["get"]["responses"]["503"];
            let schema = &response["content"]["application/json"]["schema"];
            agrees(&doc, schema, &wal, "/v1/wal");
            assert_eq!(wal["unanswered"][0]["core"], 1);
            assert_eq!(wal["shards"][0]["core"], 0);
            assert_eq!(wal.get("wal"), None);
        });
        // Not `unknown_source`: the stopped core may know the name.
        let unknown = json!({ "source": "other", "dry_run": true });
        scope.spawn(move || call("POST", "/v1/dlq/purge", Some(&unknown)));
        scope.spawn(|| {
            let text = command(&["dlq", "purge", "--source", "app", "--yes"]);
            assert!(text.contains("core_unavailable"), "{text}");
        });
        let text = command(&["status"]);
        assert!(text.contains("incomplete, because a core"), "{text}");
        assert!(!text.contains("disk errors"), "{text}");
    });
    drop(stuck);
    let (status, wal) = node.get("/v1/wal");
    assert_eq!((status, &wal["wal"]["hooks"]), (200, &json!(8)));
    assert_eq!(wal["unanswered"], json!([]));
}
