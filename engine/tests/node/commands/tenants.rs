//! Commands whose source or sink name exists in several tenants.

use std::process::Command;

use serde_json::json;

use super::*;

const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }
source_store: { type: persistent }
archive: { roll_ms: 100, store: { type: local, root: ./archive } }
";
const BOTH: [&str; 3] = ["2 tenants", "--tenant acme", "--tenant default"];
const ACME_APP: &str = "/v1/tenants/acme/sources/app";

/// Adds a source with the sink `out` to the tenant `acme`.
fn create(node: &Node, name: &str, verify: Value) {
    let url = format!("http://{}/", node.sink);
    let source = json!({
        "name": name, "verify": verify, "on_verify_failure": "quarantine",
        "sinks": [{ "name": "out", "type": "http", "url": url, "allow_unsigned": true }],
    });
    let (status, answer) = node.order("POST", "/v1/tenants/acme/sources", &source);
    assert_eq!(status, 201, "{answer}");
}

fn delete(node: &Node, path: &str) {
    assert_eq!(node.call(node.admin, "DELETE", path, None).0, 204);
}

fn dead(node: &Node, tenant: &str) -> Value {
    node.get(&format!("/v1/dlq?tenant={tenant}")).1["total"].clone()
}

/// A node with 3 dead letters of `app/out` and 1 of `acme/app/out`.
fn node_with_dead_letters(sink: &Sink) -> Node {
    let node = Node::start_as(sink.address, &[], SETTINGS, "");
    create(&node, "app", json!("none"));
    for source in ["app", "app", "app", "acme/app"] {
        node.post(source, &json!({}));
    }
    node.until("the dead letters", || {
        dead(&node, "default") == 3 && dead(&node, "acme") == 1
    });
    node
}

/// Runs the command that `status` suggests for a problem in a shell, and returns its JSON output.
pub(crate) fn follow_next_step(node: &Node, message: &str) -> Value {
    let screen = expect(node, "status", 0, &[message]);
    let mut lines = screen.split_once(message).unwrap().1.lines();
    let arguments = lines
        .find_map(|line| line.trim().strip_prefix("ankusa "))
        .unwrap();
    let output = Command::new("sh")
        .args(["-c", &format!("\"$0\" {arguments} --json")])
        .arg(env!("CARGO_BIN_EXE_ankusa"))
        .current_dir(node.dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn an_action_on_a_name_of_two_tenants_is_refused() {
    let sink = Sink::start(422);
    let node = node_with_dead_letters(&sink);
    let actions = node.audit().len();
    for line in [
        "dlq purge --source app --yes",
        "dlq purge --source app --dry-run",
        "dlq purge --sink out --yes",
        "replay start --source app",
        "replay start --sink out --wait",
        "replay start --archive --source app --since 1h",
        "quarantine release --source app",
        "quarantine purge --source app --yes",
        "sink pause --source app",
        "sink resume --source app --sink out",
        "sink retry --source app",
    ] {
        expect(&node, line, 64, &BOTH);
    }
    assert_eq!(node.audit().len(), actions);
    expect(
        &node,
        "dlq list --source app",
        0,
        &["acme/app/out", BOTH[0]],
    );

    delete(&node, ACME_APP);
    let left = ["1 dead letter, 0 quarantined; no longer configured"];
    expect(&node, "dlq purge --source app --yes", 64, &left);
    expect(&node, "replay start --source app", 64, &BOTH);
    expect(
        &node,
        "dlq purge --tenant default --source app --yes",
        0,
        &["Purged 3 dead letters (tenant default, source app)."],
    );
    assert_eq!(dead(&node, "acme"), 1);

    // The filters of the API still cover all tenants.
    let purge = json!({ "source": "app" });
    assert_eq!(node.order("POST", "/v1/dlq/purge", &purge).1["purged"], 1);
    assert_eq!(
        json_of(&node, "sink pause --source app")["tenant"],
        "default"
    );
}

#[test]
fn a_name_of_one_tenant_needs_no_tenant() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], SETTINGS, "");
    create(&node, "billing", json!("none"));
    node.post("acme/billing", &json!({}));
    let paused = ["Sink acme/billing/out is paused"];
    expect(&node, "sink pause --source billing", 0, &paused);
    let typo = "sink resume --source billing --sink our";
    expect(&node, typo, 1, &["unknown_sink"]);
    assert_eq!(
        json_of(&node, "replay start --source billing")["tenant"],
        "acme"
    );
    let other = ["belongs to the tenant default"];
    expect(&node, "send --tenant acme --source app", 1, &other);

    let (_, first) = node.get("/v1/tenants?limit=1");
    assert_eq!(
        (&first["next"], &first["total"]),
        (&json!("acme"), &json!(2))
    );
    let (_, second) = node.get("/v1/tenants?cursor=acme");
    assert_eq!(second["items"][0]["tenant"], "default");
    assert!(second["next"].is_null());
}

#[test]
fn quarantined_hooks_of_a_deleted_source_make_its_name_ambiguous() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], SETTINGS, "");
    let verify = json!({ "type": "github", "secret": "a-secret-of-the-provider" });
    create(&node, "app", verify);
    node.call(node.ingest, "POST", "/webhooks/acme/app", Some(&json!({})));
    node.until_logged(r#""tenant":"acme","source":"app","reason":"missing_signature""#);
    delete(&node, ACME_APP);
    let left = ["1 quarantined; no longer configured"];
    expect(&node, "quarantine purge --source app --yes", 64, &left);
    assert_eq!(node.get("/v1/quarantine").1["total"], 1);
}

#[test]
fn problems_name_the_tenant_and_their_commands_select_only_that_tenant() {
    let sink = Sink::start(422);
    let node = node_with_dead_letters(&sink);
    node.until_logged(r#""tenant":"acme","source":"app","sink":"out""#);
    for (message, count) in [
        ("Dead letters of sink app/out: 3.", 3),
        ("Dead letters of sink acme/app/out: 1.", 1),
    ] {
        assert_eq!(follow_next_step(&node, message)["total"], count);
    }
    for (tenant, message) in [
        ("acme", "Sink acme/app/out is paused."),
        ("default", "Sink app/out is paused."),
    ] {
        let pause = format!("sink pause --tenant {tenant} --source app");
        expect(&node, &pause, 0, &[]);
        let view = follow_next_step(&node, message);
        assert!(
            view["tenant"] == tenant && view["paused"] == false,
            "{view}"
        );
    }
}
