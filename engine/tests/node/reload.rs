//! `ankusa reload`, changes that wait for a restart, and the last log line of a stop.

use std::fs;

use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::*;

const BACKUPS: &str = "wal: { segment_bytes: 2 MiB }\nbackup: { enabled: true, \
    signing_key: \"${file:backup.key}\", store: { type: local, root: ./first } }\n";

pub(crate) fn edit(node: &Node, from: &str, to: &str) {
    let text = fs::read_to_string(node.file()).unwrap();
    assert!(text.contains(from), "no {from:?} in\n{text}");
    fs::write(node.file(), text.replace(from, to)).unwrap();
}

/// The problem with this code in `status`, or null.
pub(crate) fn problem(node: &Node, code: &str) -> Value {
    let status = node.get("/v1/status").1;
    let mut problems = status["problems"].as_array().unwrap().iter();
    let found = problems.find(|problem| problem["code"] == code);
    found.cloned().unwrap_or_default()
}

fn restart_gauges(node: &Node) -> [f64; 2] {
    ["restart_needed", "replacement_unsafe"]
        .map(|name| node.metric(&format!("ankusa_config_{name}")))
}

#[test]
fn a_needed_restart_is_shown_until_the_restart_or_the_old_value() {
    let mut node = Node::start(Sink::start(200).address);
    expect(&node, "reload", 0, &["no changes"]);
    let proxies = "http: { trusted_proxies: [10.0.0.0/8],";
    edit(&node, "http: {", proxies);
    let text = expect(&node, "reload", 0, &["restart: http.trusted_proxies"]);
    assert!(!text.contains("no changes"), "{text}");
    node.until_logged("need a restart: http.trusted_proxies");
    assert_eq!(node.log().matches("no changes").count(), 1);

    edit(&node, "log: {", "log: { level: debug,");
    let parts = ["Changed: log.level", "restart: http.trusted_proxies"];
    expect(&node, "reload", 0, &parts);
    expect(&node, "status", 0, &["warning", "http.trusted_proxies"]);
    assert_eq!(restart_gauges(&node), [1.0, 0.0]);
    assert_eq!(node.audit()[0]["action"], "config.reload");

    edit(&node, proxies, "http: {");
    let (status, report) = node.order("POST", "/v1/config/reload", &json!({}));
    assert_eq!((status, &report["restart_needed"]), (200, &json!([])));
    let doc = node.get("/openapi.json").1;
    let described = &doc["paths"]["/v1/config/reload"]["post"]["responses"]["200"];
    let schema = &described["content"]["application/json"]["schema"];
    crate::described::agrees(&doc, schema, &report, "reload");
    assert_eq!(problem(&node, "restart_needed"), Value::Null);
    assert_eq!(restart_gauges(&node), [0.0, 0.0]);

    edit(&node, "http: {", proxies);
    node.reload();
    assert_eq!(problem(&node, "restart_needed")["severity"], "warning");
    node.stop();
    node.start_again(&[]);
    assert_eq!(problem(&node, "restart_needed"), Value::Null);
}

#[test]
fn a_change_that_hides_the_backups_from_a_replacement_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("backup.key");
    fs::write(&key, "the-first-signing-key").unwrap();
    let settings = BACKUPS.replace("backup.key", key.to_str().unwrap());
    let node = Node::start_as(Sink::start(200).address, &[], &settings, "");
    let check = |severity: &str, name: &str| {
        expect(&node, "reload", 0, &[name]);
        let found = problem(&node, "restart_needed");
        assert_eq!(found["severity"], severity, "{found}");
        assert!(found["message"].as_str().unwrap().contains(name), "{found}");
        let is_error = severity == "error";
        let at_risk = node.get("/v1/status").1["at_risk"].to_string();
        assert_eq!(at_risk.contains("replacement"), is_error, "{at_risk}");
        assert_eq!(restart_gauges(&node), [1.0, f64::from(u8::from(is_error))]);
    };
    fs::write(&key, "the-second-signing-key").unwrap();
    check("error", "backup.signing_key");
    edit(&node, "signing_key: ", "signing_key: [");
    edit(&node, ", store:", ", the-first-signing-key], store:");
    check("warning", "backup.signing_key");
    edit(&node, "./first }", "./second }");
    check("error", "backup.store");
    edit(
        &node,
        "./second }",
        "./second }, secondary: { type: local, root: ./first }",
    );
    check("warning", "backup.secondary");
    edit(&node, "name: tested", "name: renamed");
    check("error", "node.name");
}

#[test]
fn reload_works_after_the_admin_settings_changed_and_fails_for_a_broken_file() {
    let node = Node::start(Sink::start(200).address);
    let unit = include_str!("../../packaging/ankusa.service");
    let line = unit
        .lines()
        .find_map(|l| l.strip_prefix("ExecReload=/usr/local/bin/ankusa "));
    let as_unit = line
        .unwrap()
        .replace("$MAINPID", &node.child.id().to_string());
    let valid = fs::read_to_string(node.file()).unwrap();

    fs::write(node.file(), "sources: [").unwrap();
    expect(&node, "reload", 78, &["reload refused"]);
    expect(&node, &as_unit, 78, &["reload refused", "ankusa.yml"]);
    assert_eq!(node.metric("ankusa_config_reload_failed"), 1.0);
    fs::write(node.file(), valid.replace("type: none", "type: nonsense")).unwrap();
    expect(
        &node,
        "reload",
        78,
        &["reload refused", "sources.app.verify.type"],
    );

    fs::write(node.file(), &valid).unwrap();
    edit(&node, "admin: {", "admin: { token: the-first-admin-token,");
    expect(&node, "reload", 0, &["Changed: admin.token"]);
    edit(&node, "the-first", "the-second");
    expect(&node, &as_unit, 0, &["Changed: admin.token"]);
    edit(&node, "the-second", "the-third");
    expect(&node, "reload", 0, &["Changed: admin.token"]);
    expect(&node, "status", 0, &["No action is needed"]);

    let [old, new] = [node.admin, free_port()].map(|at| format!("port: {} }}", at.port()));
    edit(&node, &old, &new);
    expect(&node, &as_unit, 0, &["restart: admin.port"]);
    expect(&node, "reload", 0, &["restart: admin.port"]);

    // The same data directory, but not the node's file.
    let copy = node.dir.path().join("copy.yml");
    fs::copy(node.file(), &copy).unwrap();
    let mut other = binary();
    other
        .current_dir(node.dir.path())
        .args(["reload", "--config", "copy.yml"]);
    assert_eq!(other.output().unwrap().status.code(), Some(1));
    let not_a_node = format!("reload --pid {}", std::process::id());
    expect(&node, &not_a_node, 1, &["cannot reload process"]);
}

#[test]
fn a_node_without_a_wal_reloads() {
    let node = Node::start_as(Sink::start(200).address, &[], "wal: { type: none }\n", "");
    edit(&node, "  app:", "  other:");
    expect(&node, "reload", 0, &["added sources other"]);
    node.post("other", &json!({}));
}

#[test]
fn the_last_log_line_counts_the_undelivered_hooks() {
    let sources = "  held: { verify: { type: none }, sinks: [ { type: log, paused: true } ] }\n  \
        signed: { verify: { type: github, secret: sixteen-byte-key }, on_verify_failure: quarantine, \
        sinks: [ { type: log } ] }\n";
    let mut node = Node::start_as(Sink::start(422).address, &[], "", sources);
    for source in ["held", "held", "held", "app", "app"] {
        node.post(source, &json!({}));
    }
    let unsigned = node.call(node.ingest, "POST", "/webhooks/signed", Some(&json!({})));
    assert_eq!(unsigned.0, 202);
    node.until_is("/v1/status", "/queue/dead", 2);
    node.stop();
    let log = node.log();
    let last = log.lines().last().unwrap();
    assert!(
        last.contains("3 waiting, 2 dead letters, 1 quarantined"),
        "{last}"
    );
}

#[test]
fn reloads_give_their_memory_back() {
    let source = |n| format!("  s{n}: {{ verify: none, sinks: [ {{ type: log }} ] }}\n");
    let sources = String::from_iter((0..400).map(source));
    let node = Node::start_as(Sink::start(200).address, &[], "", &sources);
    let anonymous_kib = || -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", node.child.id())).unwrap();
        let mut words = status
            .split_whitespace()
            .skip_while(|word| *word != "RssAnon:");
        words.nth(1).unwrap().parse().unwrap()
    };
    let at_start = anonymous_kib();
    for _ in 0..3 {
        expect(&node, "reload", 0, &[]);
    }
    node.until("the release", || anonymous_kib() < at_start + at_start / 4);
}
