//! State that only backups protect: quarantined hooks, admin actions and replay jobs.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::commands::expect;
use super::described::agrees;
use super::harness::*;
use super::reload::problem;
use super::replays::{finish, start_job};

const SETTINGS: &str = "wal: { type: dual, segment_bytes: 2 MiB }
intake: { type: memory, node_id: n-1, publish_timeout_ms: 10s }
quarantine: { burst: 2000 }
source_store: { type: persistent }
archive: { roll_ms: 100, store: { type: local, root: ./archive } }
backup: { enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: a-key-of-some-length, store: { type: local, root: ./backup } }
";
const SIGNED: &str = "  signed: { verify: { type: github, secret: sixteen-byte-key }, \
                      on_verify_failure: quarantine, sinks: [ { type: log } ] }\n";
const NOT_BACKED_UP: &str = "ankusa_quarantine_not_backed_up_hooks";

fn start(sink: &Sink) -> Node {
    let node = Node::start_as(sink.address, &[], SETTINGS, SIGNED);
    until_backed_up_after(&node, 0);
    node
}

fn backups_begun(node: &Node) -> u64 {
    node.get("/v1/backups").1["runs_begun"].as_u64().unwrap()
}

fn until_backed_up_after(node: &Node, begun: u64) {
    node.until("a backup", || {
        let last = &node.get("/v1/backups").1["last"];
        last["run"].as_u64() > Some(begun) && last["failed"].is_null()
    });
}

fn crash(node: &mut Node) {
    node.kill();
    node.start_again(&[]);
}

fn replace_host(node: &mut Node) {
    node.lose_disk();
    node.start_again(&[]);
}

/// Makes backups fail at their first step, or work again. Existing backups stay readable.
fn block_backups(node: &Node, is_blocked: bool) {
    let [owner, saved] = ["backup/n-1/owner.json", "owner.saved"].map(|n| node.dir.path().join(n));
    if is_blocked {
        fs::rename(&owner, saved).unwrap();
        fs::create_dir(owner).unwrap();
    } else {
        fs::remove_dir(&owner).unwrap();
        fs::rename(saved, owner).unwrap();
    }
}

fn quarantine(node: &Node, count: u64) {
    for n in 0..count {
        let (status, body) = node.call(node.ingest, "POST", "/webhooks/signed", Some(&json!(n)));
        assert_eq!(status, 202, "{body}");
    }
}

fn queue(node: &Node) -> Value {
    node.get("/v1/status").1["queue"].clone()
}

fn until_not_backed_up(node: &Node, count: u64) {
    node.until("the count", || {
        queue(node)["quarantined_not_backed_up"] == count
            && node.metric(NOT_BACKED_UP) == count as f64
    });
}

fn make_dead_letters(node: &Node, count: u64) {
    for n in 0..count {
        node.post("app", &json!(n));
    }
    node.until("dead letters", || queue(node)["dead"] == count);
}

fn has_restored_replay(node: &Node) -> bool {
    let (_, status) = node.get("/v1/status");
    let problems = status["problems"].as_array().unwrap();
    problems.iter().any(|p| p["code"] == "replay_restored")
}

#[test]
fn quarantined_hooks_start_a_backup_and_survive_the_host() {
    let mut node = start(&Sink::start(200));
    quarantine(&node, 40);
    until_not_backed_up(&node, 0);
    replace_host(&mut node);
    node.until("the hooks", || queue(&node)["quarantined"] == 40);
    until_not_backed_up(&node, 0);
}

#[test]
fn a_restore_in_dual_mode_warns_of_no_loss() {
    let mut node = start(&Sink::start(200));
    quarantine(&node, 1);
    replace_host(&mut node);
    node.until_logged("restored backup");
    assert!(!node.log().contains("quarantined after the backup began"));
    for code in ["hooks_may_be_lost", "quarantine_may_be_lost"] {
        assert!(problem(&node, code).is_null());
    }
}

#[test]
fn status_asks_for_a_resend_after_a_restore_in_disk_mode() {
    const CODE: &str = "hooks_may_be_lost";
    let backup = SETTINGS.lines().last().unwrap();
    let settings = format!("wal: {{ segment_bytes: 2 MiB }}\n{backup}\n");
    let mut node = Node::start_as(free_port(), &[], &settings, "");
    node.ask(&["backup", "now"]);
    assert!(problem(&node, CODE).is_null());
    replace_host(&mut node);
    let from_s = node.metric("ankusa_possible_loss_resend_from_timestamp_seconds");
    let since_s = node.metric("ankusa_possible_loss_timestamp_seconds");
    assert!((900.0..1500.0).contains(&(since_s - from_s)));
    let from = jiff::Timestamp::from_second(from_s as i64).unwrap();
    expect(
        &node,
        "status",
        0,
        &[&format!("resend all events since {from}")],
    );
    let warning = problem(&node, CODE);
    crash(&mut node);
    assert_eq!(problem(&node, CODE), warning);
}

#[test]
fn hooks_that_no_backup_has_are_counted_also_after_a_restart() {
    let mut node = start(&Sink::start(200));
    quarantine(&node, 3);
    until_not_backed_up(&node, 0);
    node.ask(&["backup", "now"]);
    block_backups(&node, true);
    quarantine(&node, 5);
    let (_, status) = node.get("/v1/status");
    assert_eq!(status["queue"]["quarantined_not_backed_up"], 5);
    let (_, doc) = node.get("/openapi.json");
    let schema = &doc["paths"]["/v1/status"]["get"]["responses"]["200"]["content"];
    agrees(&doc, &schema["application/json"]["schema"], &status, "");
    expect(&node, "status", 0, &["5 not backed up"]);

    crash(&mut node);
    assert!(queue(&node)["quarantined_not_backed_up"].as_u64() >= Some(5));
    until_not_backed_up(&node, 5);
    // More than a shard counts on demand.
    quarantine(&node, 1100);
    until_not_backed_up(&node, 1105);
    block_backups(&node, false);
    node.ask(&["backup", "now"]);
    until_not_backed_up(&node, 0);
}

#[test]
fn admin_actions_start_a_backup() {
    let mut node = start(&Sink::start(422));
    make_dead_letters(&node, 5);
    quarantine(&node, 5);
    node.ask(&["backup", "now"]);
    let source =
        json!({ "name": "new", "verify": { "type": "none" }, "sinks": [{ "type": "log" }] });
    for (method, path, body) in [
        ("POST", "/v1/dlq/purge", Some(json!({ "all": true }))),
        ("DELETE", "/v1/quarantine?all=true", None),
        ("POST", "/v1/tenants/acme/sources", Some(source)),
    ] {
        let begun = backups_begun(&node);
        let (status, text) = node.call(node.admin, method, path, body.as_ref());
        assert!(matches!(status, 200 | 201), "{path}: {text}");
        until_backed_up_after(&node, begun);
    }
    replace_host(&mut node);
    assert_eq!(node.get("/v1/dlq").1["items"], json!([]));
    assert_eq!(node.get("/v1/quarantine").1["items"], json!([]));
    assert_eq!(node.get("/v1/tenants/acme/sources/new").0, 200);
}

#[test]
fn a_restore_pauses_replay_jobs_and_a_restart_does_not() {
    let sink = Sink::start(422);
    let mut node = start(&sink);
    make_dead_letters(&node, 300);
    sink.status.store(200, Ordering::SeqCst);
    let path = start_job(&node, &json!({ "kind": "dlq", "per_second": 1 }));
    let id = path.rsplit('/').next().unwrap();
    let state = |node: &Node| {
        let (_, job) = node.get(&path);
        json!([job["state"], job["reason"]])
    };
    crash(&mut node);
    assert_eq!(state(&node), json!(["running", null]));
    assert!(!has_restored_replay(&node));
    until_backed_up_after(&node, 0);

    replace_host(&mut node);
    node.until_logged("replay_restored");
    // The mark is stored, so it outlasts a restart.
    crash(&mut node);
    assert_eq!(state(&node), json!(["paused", "restored"]));
    let commands = [format!("replay resume {id}"), format!("replay cancel {id}")];
    expect(&node, "status", 0, &[&commands[0], &commands[1]]);
    node.until_metric("ankusa_replay_restored", 1.0);
    expect(&node, &commands[0], 0, &[]);
    assert!(!has_restored_replay(&node));
    expect(&node, &format!("replay pause {id}"), 0, &[]);
    assert_eq!(state(&node), json!(["paused", "operator"]));
    expect(&node, &commands[0], 0, &[]);
    node.ask(&["backup", "now"]);

    node.lose_disk();
    expect(&node, "restore", 0, &[]);
    node.start_again(&[]);
    assert_eq!(state(&node), json!(["paused", "restored"]));
    until_backed_up_after(&node, 0);
    let begun = backups_begun(&node);
    expect(&node, &commands[1], 0, &[]);
    until_backed_up_after(&node, begun);
    replace_host(&mut node);
    assert_eq!(state(&node), json!(["cancelled", null]));
    assert!(!has_restored_replay(&node));
}

#[test]
fn an_archive_replay_is_done_only_when_a_backup_has_its_deliveries() {
    let sink = Sink::start(200);
    let mut node = start(&sink);
    let ids: BTreeSet<_> = (0..20).map(|n| node.post("app", &json!(n))).collect();
    node.until_is("/v1/wal", "/wal/hooks", 0);
    node.ask(&["backup", "now"]);
    let pause = json!({ "paused": true });
    let paused = node.order("PATCH", "/v1/tenants/default/sources/app/sinks/out", &pause);
    assert_eq!(paused.0, 200);
    node.ask(&["backup", "now"]);
    sink.seen.lock().unwrap().clear();

    block_backups(&node, true);
    let path = start_job(&node, &json!({ "kind": "archive" }));
    node.until("the job waits", || {
        let (_, job) = node.get(&path);
        assert_eq!(job["state"], "running");
        job["error"].to_string().contains("waiting for a backup")
    });
    block_backups(&node, false);
    node.ask(&["backup", "now"]);
    assert_eq!(finish(&node, &path)["moved"], 20);

    replace_host(&mut node);
    expect(&node, "sink resume --source app", 0, &[]);
    node.until("the deliveries", || {
        sink.ids().collect::<BTreeSet<_>>() == ids
    });
    assert_eq!(node.get(&path).1["moved"], 20);
}
