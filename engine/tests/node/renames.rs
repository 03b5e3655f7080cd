//! Removing or renaming a source or sink that has a backlog, and replaying it to the new name.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::*;
use crate::reload::{edit, problem};

const MANAGED: &str = "wal: { segment_bytes: 2 MiB }\nsource_store: { type: persistent }\n";

fn http_sink(name: &str, sink: &Sink) -> Value {
    let url = format!("http://{}/{name}", sink.address);
    json!({ "name": name, "type": "http", "url": url, "allow_unsigned": true })
}

fn post_many(node: &Node, path: &str, count: u32) -> BTreeSet<String> {
    (0..count).map(|n| node.post(path, &json!(n))).collect()
}

fn until_queue(node: &Node, waiting: u64, dead: u64) {
    node.until("the counts of the queue", || {
        let queue = &node.get("/v1/status").1["queue"];
        queue["waiting"] == waiting && queue["dead"] == dead
    });
}

/// Makes the sink accept hooks, and forgets the failed attempts.
fn repair(sink: &Sink) {
    sink.status.store(200, Ordering::SeqCst);
    sink.seen.lock().unwrap().clear();
}

/// Checks that the requests whose heads contain `part` are exactly these hooks, once each.
#[track_caller]
fn assert_received(sink: &Sink, part: &str, ids: &BTreeSet<String>) {
    let seen = sink.seen.lock().unwrap();
    let heads = seen.iter().filter(|(head, _)| head.contains(part));
    let mut received: Vec<_> = heads.map(|(head, _)| id_of(head)).collect();
    received.sort();
    assert_eq!(
        received,
        Vec::from_iter(ids.clone()),
        "{part}: {:?}",
        seen.first()
    );
}

#[test]
fn a_renamed_sink_gets_its_backlog_and_other_sinks_keep_theirs() {
    let (sink, audit) = (Sink::start(500), Sink::start(422));
    let sinks = json!([http_sink("old", &sink), http_sink("audit", &audit)]);
    // The hooks are far from their next attempt when the sink is renamed.
    let retry = json!({ "base_ms": "10m", "max_ms": "10m" });
    let pay = json!({ "verify": { "type": "none" }, "retry": retry, "sinks": sinks });
    let node = Node::start_as(sink.address, &[], "", &format!("  pay: {pay}\n"));
    let ids = post_many(&node, "pay", 30);
    until_queue(&node, 30, 30);
    expect(&node, "check-config", 0, &["ok"]);

    edit(&node, "old", "new");
    let warning = ["sink pay/old", "30 undelivered hooks", "--to-sink NEW"];
    expect(&node, "check-config --strict", 78, &warning);
    expect(&node, "reload", 0, &warning);
    node.until_logged("30 undelivered hooks");
    until_queue(&node, 0, 60);
    expect(
        &node,
        "status",
        1,
        &["--sink old --to-sink NEW", "sink_rejecting:pay/audit"],
    );
    assert!(!expect(&node, "reload", 0, &[]).contains("undelivered"));

    repair(&sink);
    let replay = "replay start --source pay --to-sink";
    expect(&node, &format!("{replay} nwe"), 1, &["has no sink nwe"]);
    expect(&node, "replay start --to-sink new", 64, &["--source"]);
    expect(
        &node,
        &format!("{replay} new --dry-run"),
        0,
        &["send 30 dead"],
    );
    expect(
        &node,
        &format!("{replay} new --wait --json"),
        0,
        &[r#""moved": 30,"#],
    );
    until_queue(&node, 0, 30);
    assert_received(&sink, "POST /new ", &ids);
    assert_received(&sink, "x-ankusa-replay", &ids);
    expect(&node, &format!("{replay} new"), 1, &["no job was started"]);
    assert_eq!(audit.hits.load(Ordering::SeqCst), 30);
}

#[test]
fn a_source_renamed_at_a_restart_gets_its_backlog_also_from_a_draining_shard() {
    let sink = Sink::start(200);
    let mut sinks = json!([http_sink("one", &sink), http_sink("two", &sink)]);
    (sinks[0]["paused"], sinks[1]["paused"]) = (json!(true), json!(true));
    let pay = json!({ "verify": { "type": "none" }, "sub_paths": true, "sinks": sinks });
    let mut node = Node::start_as(sink.address, &[], "", &format!("  pay: {pay}\n"));
    let ids = post_many(&node, "pay/eu", 40);
    let restart = |node: &mut Node| {
        node.stop();
        node.start_again(&[]);
    };
    edit(&node, "  pay:", "  billing:");
    edit(&node, "\"paused\":true", "\"paused\":false");
    edit(&node, "cores: 2", "cores: 1");
    restart(&mut node);
    node.until_logged("sink pay/two is not in the configuration and has 40 undelivered");
    until_queue(&node, 0, 80);
    let next_step = problem(&node, "dead_letters")["next_step"].to_string();
    assert!(
        next_step.contains("--source pay --to-source NEW"),
        "{next_step}"
    );

    let replay = "replay start --source pay --to-source billing";
    expect(
        &node,
        &format!("{replay} --to-sink one"),
        1,
        &["select one of one, two"],
    );
    let job = node.ask(&format!("{replay} --rate 10").split(' ').collect::<Vec<_>>());
    node.until("a delivery", || sink.hits.load(Ordering::SeqCst) > 0);
    restart(&mut node);
    let id = job["id"].as_str().unwrap();
    node.order(
        "PATCH",
        &format!("/v1/replays/{id}"),
        &json!({ "per_second": 1000 }),
    );
    until_queue(&node, 0, 0);
    let seen = sink.seen.lock().unwrap();
    for path in ["POST /one", "POST /two"] {
        let heads = seen.iter().filter(|(head, _)| head.starts_with(path));
        assert_eq!(
            heads.map(|(head, _)| id_of(head)).collect::<BTreeSet<_>>(),
            ids
        );
    }
    for (head, _) in seen.iter() {
        assert!(head.contains("x-ankusa-source: billing\r\n"), "{head}");
        assert!(head.contains("/webhooks/billing/eu"), "{head}");
    }
}

#[test]
fn managed_changes_warn_and_a_replay_stays_in_its_tenant() {
    let sink = Sink::start(422);
    let node = Node::start_as(sink.address, &[], MANAGED, "");
    let source = |name, sink_name| json!({ "name": name, "verify": "none", "sinks": [http_sink(sink_name, &sink)] });
    let create = |tenant, name, sink_name| {
        let path = format!("/v1/tenants/{tenant}/sources");
        assert_eq!(node.order("POST", &path, &source(name, sink_name)).0, 201);
    };
    create("acme", "pay", "old");
    create("beta", "pay", "old");
    create("beta", "billing", "other");
    let ids = post_many(&node, "acme/pay", 5);
    post_many(&node, "beta/pay", 3);
    until_queue(&node, 0, 8);
    assert!(!expect(&node, "check-config", 0, &[]).contains("undelivered"));

    let (_, view) = node.order("PUT", "/v1/tenants/beta/sources/pay", &source("pay", "new"));
    let warning = view["warnings"][0].to_string();
    assert!(
        warning.contains("beta/pay/old") && warning.contains("3 undelivered"),
        "{view}"
    );
    let deleted = node.call(node.admin, "DELETE", "/v1/tenants/acme/sources/pay", None);
    assert_eq!(deleted.0, 204);
    node.until_logged("acme/pay/old is not in the configuration and has 5 undelivered");

    repair(&sink);
    let replay =
        "replay start --tenant acme --source pay --to-source billing --to-sink other --wait";
    expect(&node, replay, 1, &["tenant acme has no source billing"]);
    for refused in [
        json!({ "kind": "dlq", "to_sink": "other" }),
        json!({ "kind": "quarantine", "source": "pay", "to_source": "billing" }),
        json!({ "kind": "dlq", "source": "pay", "to_source": "beta/billing" }),
    ] {
        assert_eq!(
            node.order("POST", "/v1/replays", &refused).0,
            400,
            "{refused}"
        );
    }
    create("acme", "billing", "other");
    expect(&node, &format!("{replay} --json"), 0, &[r#""moved": 5,"#]);
    until_queue(&node, 0, 3);
    assert_received(&sink, "POST /other ", &ids);
    assert_received(&sink, "x-ankusa-tenant: acme", &ids);
}
