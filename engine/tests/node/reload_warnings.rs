//! What the commands say after an edit of the file that affects stored hooks or the running node.

use std::fs;

use serde_json::json;

use crate::commands::expect;
use crate::harness::*;
use crate::reload::{edit, problem};

/// A node with three dead letters of the source `pay`.
fn with_dead_letters(sink: &Sink) -> Node {
    let url = format!("http://{}/", sink.address);
    let sinks = json!([{ "name": "out", "type": "http", "url": url, "allow_unsigned": true }]);
    let pay = json!({ "tenant": "acme", "verify": { "type": "none" }, "sinks": sinks });
    let node = Node::start_as(sink.address, &[], "", &format!("  pay: {pay}\n"));
    for n in 0..3 {
        node.post("acme/pay", &json!(n));
    }
    until_dead(&node, 3);
    node
}

fn until_dead(node: &Node, count: u64) {
    node.until("dead letters", || {
        node.get("/v1/status").1["queue"]["dead"] == count
    });
}

fn post_status(node: &Node, path: &str) -> u16 {
    node.call(node.ingest, "POST", path, Some(&json!({}))).0
}

/// The standard output and standard error of a command with this configuration file.
fn output(node: &Node, command: &str, file: &str) -> String {
    let mut binary = binary();
    binary.current_dir(node.dir.path());
    let output = binary.args([command, "--config", file]).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn quarantined_hooks_of_a_renamed_source_are_reported() {
    let source = "  pay: { verify: { type: bearer, secret: a-secret-of-some-length }, \
        on_verify_failure: quarantine, sinks: [{ type: log }] }\n";
    let mut node = Node::start_as(Sink::start(200).address, &[], "", source);
    for _ in 0..3 {
        assert_eq!(post_status(&node, "/webhooks/pay"), 202);
    }
    expect(&node, "quarantine release", 1, &["correct the secret"]);
    edit(&node, "  pay:", "  billing:");
    let warning = ["has 3 quarantined hooks", "old name", "--source pay"];
    expect(&node, "check-config --strict", 78, &warning);
    expect(&node, "reload", 0, &warning);
    assert!(!expect(&node, "reload", 0, &[]).contains("quarantined"));
    assert!(!expect(&node, "quarantine release", 1, &warning).contains("secret"));

    let doc = node.get("/openapi.json").1;
    let described = &doc["paths"]["/v1/backlog"]["get"]["responses"]["200"];
    let schema = &described["content"]["application/json"]["schema"];
    crate::described::agrees(&doc, schema, &node.get("/v1/backlog").1, "backlog");

    node.stop();
    fs::write(node.dir.path().join("log"), "").unwrap();
    node.child = node.run_again();
    node.until_logged(warning[0]);
}

#[test]
fn a_rename_reports_the_old_url_and_a_replay_that_can_send_nothing_fails() {
    let node = with_dead_letters(&Sink::start(422));
    edit(&node, "  pay:", "  billing:");
    expect(
        &node,
        "reload",
        0,
        &["/webhooks/pay and /webhooks/acme/pay now get 404"],
    );
    assert_eq!(post_status(&node, "/webhooks/pay"), 404);
    let refusal = ["3 skipped", "--to-source", "no job was started"];
    expect(&node, "replay start --source pay", 1, &refusal);
    assert_eq!(node.get("/v1/replays").1["items"], json!([]));
}

#[test]
fn a_changed_tenant_is_repaired_in_the_old_tenant() {
    let sink = Sink::start(422);
    let node = with_dead_letters(&sink);
    edit(&node, "acme", "beta");
    let advice = "Configure it in tenant acme again";
    expect(&node, "check-config", 0, &[advice]);
    let text = expect(
        &node,
        "reload",
        0,
        &[advice, "to /webhooks/acme/pay now get 404"],
    );
    assert!(!text.contains("--to-s"), "{text}");
    assert_eq!(post_status(&node, "/webhooks/acme/pay"), 404);

    node.post("beta/pay", &json!(4));
    until_dead(&node, 4);
    expect(&node, "replay start --wait", 0, &["3 skipped"]);
    edit(&node, "beta", "acme");
    expect(&node, "reload", 0, &[]);
    expect(
        &node,
        "replay start --tenant acme --source pay --wait --json",
        0,
        &[r#""moved": 3,"#],
    );
}

#[test]
fn a_changed_data_directory_must_be_moved() {
    let mut node = with_dead_letters(&Sink::start(422));
    let text = fs::read_to_string(node.file()).unwrap();
    let old = text.split("data_dir: ").nth(1).unwrap();
    let old = old.split([',', ' ', '\n']).next().unwrap();
    edit(&node, &format!("data_dir: {old}"), "data_dir: ./moved");
    let parts = [
        "3 dead letters, 0 quarantined) stay in /",
        "Stop the node, move",
    ];
    expect(&node, "reload", 0, &parts);
    let found = problem(&node, "restart_needed").to_string();
    assert!(parts.iter().all(|part| found.contains(part)), "{found}");

    node.stop();
    fs::rename(node.dir.path().join(old), node.dir.path().join("moved")).unwrap();
    node.start_again(&[]);
    until_dead(&node, 3);
}

#[test]
fn reload_names_the_file_that_the_node_read() {
    let node = Node::start(Sink::start(200).address);
    let own = output(&node, "reload", "./ankusa.yml");
    assert!(
        own.contains("/ankusa.yml; no changes") && !own.contains("node read"),
        "{own}"
    );
    fs::copy(node.file(), node.dir.path().join("b.yml")).unwrap();
    let other = output(&node, "reload", "b.yml");
    assert!(other.contains("/ankusa.yml, not b.yml"), "{other}");
}

#[test]
fn doctor_counts_problems_and_sees_a_node_on_other_ports() {
    let mut node = with_dead_letters(&Sink::start(422));
    let doctor = |node: &Node, part: &str| {
        let text = output(node, "doctor", "ankusa.yml");
        assert!(text.contains(part), "no {part:?} in\n{text}");
    };
    let status = node.get("/v1/status").1;
    let warnings = status["problems"].as_array().unwrap().len();
    doctor(
        &node,
        &format!("errors: 0, warnings: {warnings}. Run `ankusa status"),
    );
    for old in [node.ingest, node.admin] {
        let [old, new] = [old, free_port()].map(|address| format!("port: {}", address.port()));
        edit(&node, &old, &new);
    }
    doctor(&node, "locked by a running node");
    node.stop();
    doctor(&node, "not running");
}

#[test]
fn doctor_keeps_an_old_signing_key_if_it_finds_no_backup() {
    let node = Node::start(Sink::start(200).address);
    fs::create_dir(node.dir.path().join("empty")).unwrap();
    let backup = "backup: { enabled: true, store: { type: local, root: ./empty }, \
        signing_key: [the-second-signing-key, the-first-signing-key] }\nsources:";
    edit(&node, "sources:", backup);
    let text = output(&node, "doctor", "ankusa.yml");
    assert!(
        text.contains("Keep the key") && !text.contains("unused"),
        "{text}"
    );
}
