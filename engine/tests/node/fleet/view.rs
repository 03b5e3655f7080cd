//! Commands and routes that cover all nodes.

mod access;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::super::commands::expect;
use super::super::described::agrees;
use super::*;

#[test]
fn any_node_cancels_for_all_and_names_one_that_does_not_answer() {
    let fleet = Fleet::new(500);
    let [a, mut b] = fleet.pair();
    let ids = [&a, &b].map(|node| node.post("app", &json!({})));
    expect(&a, "hook cancel --source app --yes", 0, &[&ids[0], &ids[1]]);
    for node in [&a, &b] {
        assert_eq!(node.get("/v1/dlq").1["items"][0]["reason"], "cancelled");
    }
    b.kill();
    expect(&a, "hook cancel --source app --yes", 75, &["node b"]);
}

#[test]
fn any_node_lists_replays_and_purges_for_all_and_names_one_that_does_not_answer() {
    let fleet = Fleet::new(422);
    let [a, mut b] = fleet.pair();
    let mut owners = BTreeSet::new();
    for (node, name, count) in [(&a, "a", 4), (&b, "b", 5), (&a, "a", 2)] {
        owners.extend(
            make_dead_letters(node, count)
                .into_iter()
                .map(|id| (id, name.to_owned())),
        );
    }
    let (mut listed, mut cursor) = (Vec::new(), String::new());
    loop {
        let (status, page) = b.get(&format!("/v1/dlq?scope=fleet&limit=4{cursor}"));
        assert_eq!(status, 200, "{page}");
        let items = page["items"].as_array().unwrap();
        assert!(items.len() <= 4);
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        listed.extend(
            items
                .iter()
                .map(|item| (text(&item["id"]), text(&item["node"]))),
        );
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    listed.sort();
    assert_eq!(listed, Vec::from_iter(owners.clone()));
    let (on_b, _) = owners.iter().find(|(_, node)| node == "b").unwrap();
    let doc = a.get("/openapi.json").1;
    for (path, schema) in [
        ("/v1/status?scope=fleet", "Status"),
        ("/v1/dlq?scope=fleet", "DeadLetters"),
        ("/v1/tenants?scope=fleet", "Tenants"),
        (
            &format!("/v1/hooks/{on_b}/history?scope=fleet"),
            "HookHistory",
        ),
        ("/v1/fleet/nodes", "Nodes"),
    ] {
        agrees(
            &doc,
            &doc["components"]["schemas"][schema],
            &a.get(path).1,
            path,
        );
    }
    assert_eq!(a.ask(&["hook", "show", on_b])["node"], "b");
    expect(&a, "dlq list --table", 0, &["NODE", on_b]);
    assert_eq!(a.ask(&["dlq", "list", "--node", "b"])["total"], 5);
    assert_eq!(a.ask(&["dlq", "list", "--node"])["total"], 6);
    expect(&a, "dlq list --node nobody", 1, &["unknown_node"]);
    expect(&a, "status --json", 1, &["sink_rejecting"]);
    expect(&a, "status", 1, &["11 dead"]);
    expect(
        &a,
        &format!("dlq purge --id {on_b} --yes"),
        0,
        &["1 dead letter"],
    );

    fleet.sink.status.store(200, Ordering::SeqCst);
    let job = a.ask(&["replay", "start", "--source", "app", "--wait"]);
    assert_eq!(
        (&job["moved"], &job["nodes"]),
        (&json!(10), &json!(["a", "b"])),
        "{job}"
    );
    assert_eq!(
        b.ask(&["replay", "list"])["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );

    edit(&b, "sixteen-byte-key", "another-long-key");
    b.reload();
    until_problem(&a, "peer_sources_differ");
    expect(&b, "sink pause --source app --sink out", 0, &[]);
    b.post("app", &json!(0));
    a.until("the heartbeat", || row(&a, "b")["waiting"] == 1);
    process::kill(&mut b.child).unwrap();
    expect(&a, "dlq list", 75, &["the result is partial; node b"]);
    expect(&a, "hook find --key nothing", 75, &["node b"]);
    assert!(until_problem(&a, "peer_silent").contains("1 undelivered hooks"));
    expect(
        &a,
        "status",
        1,
        &[
            "a is healthy",
            "NO ANSWER",
            "Node b has been silent",
            "node rescue b",
        ],
    );
    expect(&a, "node list", 0, &["silent for", "this node"]);
    assert_eq!(a.metric("ankusa_peer_undelivered_hooks{peer=\"b\"}"), 1.0);
}

#[test]
fn peers_use_tls_and_the_callers_access_without_a_shared_token() {
    let fleet = Fleet::new(422);
    let script = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node \
                  -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE -keyout key -out cert";
    let mut words = script.split_whitespace();
    let mut openssl = std::process::Command::new(words.next().unwrap());
    assert!(
        openssl
            .args(words)
            .current_dir(fleet.dir.path())
            .output()
            .unwrap()
            .status
            .success()
    );
    let [mut a, mut b] = fleet.pair();
    let id = make_dead_letters(&b, 1).remove(0);
    let [cert, key] = ["cert", "key"].map(|name| fleet.dir.path().join(name));
    for (node, name) in [(&mut a, "a"), (&mut b, "b")] {
        node.stop();
        let settings = format!(
            "admin: {{ token: admin-token-of-node-{name}, read_token: read-token-of-node-{name}, \
             tls: {{ cert: {cert:?}, key: {key:?}, ca: {cert:?} }},"
        );
        edit(node, "admin: {", &settings);
        node.child = node.run_again();
    }
    let run = |token: &str, line: &str| {
        let mut command = binary();
        command.args(line.split(' ')).arg("--config").arg(a.file());
        command
            .env("ANKUSA_ADMIN_TOKEN", token)
            .env("ANKUSA_ADMIN_READ_TOKEN", "some-unused-read-token");
        let output = command.output().unwrap();
        (
            output.status.code(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    a.until("the list", || {
        run("read-token-of-node-a", "dlq list").1.contains(&id)
    });
    assert_eq!(
        run("admin-token-of-node-a", &format!("hook show {id} --raw")),
        (Some(0), "0".into())
    );
    assert!(
        run("read-token-of-node-a", &format!("hook show {id} --raw"))
            .1
            .contains("read_only")
    );
    assert!(
        run("admin-token-of-node-b", "dlq list")
            .1
            .contains("unauthorized")
    );
    assert_eq!(a.call(a.admin, "GET", "/health", None).0, 0);
}

#[test]
fn a_node_with_another_key_or_without_a_heartbeat_is_reported() {
    let fleet = Fleet::new(503);
    let old = fleet.start("old", "shared: false");
    old.post("app", &json!(1));
    old.ask(&["backup", "now"]);
    let a = fleet.start("a", SHARED);
    assert!(until_problem(&a, "peer_without_heartbeat").contains("Node old"));
    let _b = fleet.start_with(
        "b",
        SHARED,
        &[("ANKUSA_BACKUP_SIGNING_KEY", "another-key-of-some-length")],
    );
    assert!(until_problem(&a, "peer_invalid").contains("backup.signing_key"));
    assert_eq!(
        a.get("/v1/dlq?scope=fleet").1["scope"]["answered"],
        json!(["a"])
    );
}
