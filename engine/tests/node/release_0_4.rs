//! The data that release 0.4.0 was the first to store. `fixtures/make-0.4` describes it.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::harness::*;
use super::release_0_3::{list, unpack};

/// Starts the node without the sink `wanted`, and checks what it has both in its store and after a recovery.
fn start_and_check(fixture: &Path) -> Node {
    let (chat, at, pull) = (Sink::start(200), fixture.display(), free_port().port());
    let settings = format!(
        "node: {{ name: writer, data_dir: '{at}/data', cores: 1 }}
pull: {{ port: {pull} }}
wal: {{ type: dual, segment_bytes: 1 MiB, group_max_bytes: 256 KiB }}
intake: {{ type: memory, node_id: writer, memory: {{ dir: '{at}/intake' }} }}
backup: {{ enabled: true, wait_for_owner: false, max_age_ms: 1h, signing_key: a-key-of-some-length, store: {{ type: local, root: '{at}/backup' }} }}
archive: {{ store: {{ type: local, root: '{at}/archive' }} }}
fleet: {{ shared: true, heartbeat_ms: 200, rescue_after_ms: 0 }}
source_store: {{ type: persistent }}
secrets: {{ kek: YS1rZXktZW5jcnlwdGlvbi1rZXktb2YtMzItYnl0ZXM= }}
lifecycle:
  problem_delay_ms: 0
  sinks: [ {{ name: chat, type: http, url: 'http://{}/', allow_unsigned: true, events: [io.ankusa.problem.cleared] }} ]
",
        chat.address
    );
    let sources = "  batch:
    verify: none
    split: { json: $ }
    group_by: body.shop
    sinks: [ { name: out, type: file, path: out, ordered: true, paused: true } ]
  named: { verify: none, sinks: [ { name: other, type: log, when: 'body.id == 0' } ] }
";
    let env = [("ANKUSA_HTTP_MAX_BODY_BYTES", "4096")];
    let node = Node::start_as(free_port(), &env, &settings, sources);
    let events =
        |source: &str, members| list(&node, &format!("/v1/events?source={source}"), members);

    node.until("the dead letter of the hook that was not erased", || {
        list(&node, "/v1/dlq", "sink reason") == json!([["wanted", "sink_gone"]])
    });
    assert_eq!(events("named", "dedupe_key"), json!([["named"]]));
    assert_eq!(
        events("managed", "state deliveries/0/sink"),
        json!([["waiting", "pull"]])
    );
    node.post("acme/managed", &json!({}));

    node.until("the acknowledged problem", || {
        let status = node.get("/v1/status").1;
        let mut problems = status["problems"].as_array().unwrap().iter();
        problems.any(|problem| {
            problem["code"] == "sink_paused" && problem["acknowledged_until"].is_u64()
        })
    });
    node.until("the end of a problem that 0.4.0 raised", || {
        let seen = chat.seen.lock().unwrap();
        seen.iter()
            .any(|(_, body)| String::from_utf8_lossy(body).contains("sink_paused:named/wanted"))
    });

    assert_eq!(
        events("batch", "dedupe_key group"),
        json!([["third", "b"], ["second", "a"], ["first", "a"]])
    );
    let sink = "/v1/tenants/default/sources/batch/sinks/out";
    assert_eq!(
        node.order("PATCH", sink, &json!({ "paused": false })).0,
        200
    );
    let delivered = node.until_some("the elements", || {
        let text = fs::read_to_string(node.dir.path().join("out")).ok()?;
        (text.matches('\n').count() == 3).then_some(text)
    });
    let item = |line| {
        serde_json::from_str::<Value>(line).unwrap()["headers"]["x-ankusa-batch-item"].take()
    };
    let of_group_a = Vec::from_iter(delivered.lines().map(item).filter(|item| item != "3/3"));
    assert_eq!(of_group_a, ["1/3", "2/3"]);
    node
}

#[test]
fn an_upgraded_node_reads_its_store_and_history() {
    let fixture = unpack("node-0.4.0");
    let node = start_and_check(fixture.path());
    assert_eq!(
        list(&node, "/v1/events?source=burst", "dedupe_key state group"),
        json!([["newer", "delivered", "a"], ["older", "superseded", "a"]])
    );

    let batches = || list(&node, "/v1/events?source=batch", "batch_id");
    let erase = format!("hook erase {} --yes", batches()[0][0].as_str().unwrap());
    super::commands::expect(&node, &erase, 0, &["Erased 4 hooks"]);
    assert_eq!(batches(), json!([]));
}

#[test]
fn a_replacement_reads_the_backup_the_intake_log_and_the_erasures() {
    let fixture = unpack("node-0.4.0");
    // The archive also has a marker of the erasure.
    for lost in ["data", "archive/date=2090-01-01"] {
        fs::remove_dir_all(fixture.path().join(lost)).unwrap();
    }
    start_and_check(fixture.path());
}
