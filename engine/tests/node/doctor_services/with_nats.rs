//! The intake log and the streams of sinks, on real NATS servers.

use ankusa_harness::nats::Cluster;

use super::*;

const REACH: &str = "log since backup";

#[test]
#[ignore = "needs nats-server"]
fn a_log_that_does_not_reach_back_to_the_backup_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 3, "max_payload: 10000000").unwrap();
    cluster.create_stream("default").unwrap();
    let settings = format!(
        "wal: {{ type: dual, segment_bytes: 2 MiB }}\n\
         intake: {{ type: jetstream, node_id: n-1, publish_timeout_ms: 10s, jetstream: {{ url: '{}', stream: default }} }}\n\
         backup: {{ {BACKUP}, store: {{ type: local, root: backup }} }}\n",
        cluster.urls().join(",")
    );
    let mut node = Node::start_as(free_port(), &[], &settings, "");
    node.post("app", &json!(0));
    node.ask(&["backup", "now"]);
    node.post("app", &json!(1));
    expect_checks(&node, &[(REACH, "ok", "starts at position 0")]);
    node.kill();

    cluster.api("STREAM.PURGE.default", "", "success").unwrap();
    expect_checks(&node, &[(REACH, "failed", "intake_truncated")]);
    let advice = crate::commands::expect(&node, "rehearse", 1, &["ankusa backup now"]);
    assert!(!advice.contains("--allow-gap"), "{advice}");
    cluster.delete_stream("default").unwrap();
    cluster.create_stream("default").unwrap();
    expect_checks(&node, &[(REACH, "warning", "intake_recreated")]);
    fs::remove_dir_all(node.dir.path().join("data")).unwrap();
    expect_checks(&node, &[(REACH, "failed", "intake_recreated")]);
    cluster.kill(2).unwrap();
    node.until("a missing replica", || {
        crate::commands::json_of(&node, "doctor")
            .to_string()
            .contains("2 of 3 replicas")
    });
}

#[test]
#[ignore = "needs nats-server"]
fn the_login_and_the_stream_of_each_sink_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    let users = "no_auth_user: admin\nauthorization { users = [ { user: admin, password: secret }, \
                 { user: narrow, password: secret, permissions: { publish: \"hooks.>\" } } ] }";
    let cluster = Cluster::start(dir.path(), 1, users).unwrap();
    let stream = json!({ "name": "events", "subjects": ["hooks.>"] }).to_string();
    cluster
        .api("STREAM.CREATE.events", &stream, "\"created\"")
        .unwrap();
    let sinks = [
        ("good", "hooks.a", "admin", "secret"),
        ("uncovered", "other.a", "admin", "secret"),
        ("mistyped", "hooks.b", "admin", "wrong"),
        ("narrow", "hooks.c", "narrow", "secret"),
    ];
    let sinks = sinks.map(|(name, subject, user, password)| {
        format!(
            "{{ name: {name}, type: nats, servers: '{}', subject: {subject}, \
             auth: {{ username: {user}, password: {password} }} }}",
            cluster.urls()[0]
        )
    });
    let source = format!("  out: {{ verify: none, sinks: [{}] }}\n", sinks.join(", "));
    let node = Node::start_as(free_port(), &[], "", &source);
    expect_checks(
        &node,
        &[
            ("sink out/good", "ok", "stream events"),
            ("sink out/uncovered", "failed", "no stream covers"),
            ("sink out/mistyped", "failed", "authorization"),
            ("sink out/narrow", "warning", "Permissions Violation"),
        ],
    );
    cluster
        .api("STREAM.INFO.events", "", "\"messages\":0")
        .unwrap();
}
