//! What `status` and `dlq causes` say about a failing consumer, and who may see it.

use std::io::Write;
use std::sync::atomic::Ordering;

use serde_json::json;

use super::*;
use crate::reload::{edit, problem};

#[test]
fn a_failing_consumer_is_explained_and_is_not_a_failure_of_the_node() {
    let consumer = respond_with(|_| (302, "location: /CANARY-login\r\n".into(), String::new()));
    let settings = "wal: { segment_bytes: 2 MiB }\ndispatch: { breaker_failures: 1 }\narchive: { store: { type: local, root: ./archive } }\n";
    let sink = format!("type: http, url: 'http://{consumer}/CANARY-path', allow_unsigned: true");
    let source = format!(
        "  pay: {{ verify: none, sinks: [{{ name: out, {sink} }}, {{ name: copy, type: log }}] }}\n"
    );
    let mut node = Node::start_as(consumer, &[], settings, &source);
    node.post("pay", &json!({ "to": "CANARY-customer" }));
    let until_failing =
        |node: &Node| node.until("the error", || problem(node, "sink_failing").is_object());
    until_failing(&node);
    let parts = [
        "a source, a sink or another node has an error",
        "/CANARY-login",
        "--reveal",
        "[sink_failing:pay/out]",
    ];
    expect(&node, "status", 1, &parts);
    expect(&node, "status --only node", 0, &[]);
    expect(
        &node,
        "source show --source pay --reveal",
        0,
        &["/CANARY-path"],
    );
    expect(
        &node,
        "sink retry --source pay",
        0,
        &["pay/out", "pay/copy"],
    );
    until_failing(&node);

    expect(
        &node,
        "status --ack sink_failing:pay/other",
        1,
        &["no current problem"],
    );
    expect(&node, "status --ack sink_failing:pay/out --for 2h", 0, &[]);
    restart(&mut node);
    expect(&node, "sink retry --source pay", 0, &[]);
    until_failing(&node);
    expect(&node, "status", 0, &["acknowledged until"]);
    expect(&node, "status --ack sink_failing:pay/out --for 0", 0, &[]);
    expect(&node, "status", 1, &[]);

    let resend =
        json!({ "kind": "events", "source": "pay", "where": "body.to == 'CANARY-customer'" });
    assert_eq!(node.order("POST", "/v1/replays", &resend).0, 201);
    edit(
        &node,
        "admin: {",
        "admin: { token: full-access-token, read_token: read-access-token,",
    );
    node.signal("-HUP");
    node.until("the tokens", || node.get("/v1/status").0 == 401);
    let get = |path: &str, access: &str| {
        let mut stream = connect(node.admin);
        let head = format!(
            "GET /v1/{path} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {access}-access-token\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).unwrap();
        read_answer(&mut stream).unwrap().1
    };
    let source = "tenants/default/sources/pay";
    let of_source = ["", "?reveal=true", "/sinks/out"].map(|rest| format!("{source}{rest}"));
    for path in ["status", "replays", "audit"]
        .into_iter()
        .chain(of_source.iter().map(String::as_str))
    {
        let shown = ["full", "read"].map(|access| get(path, access).contains("CANARY"));
        assert_eq!(shown, [true, false], "{path}");
    }
}

#[test]
fn dead_letters_are_grouped_by_cause_with_a_command_that_replays_the_group() {
    let sink = Sink::start(422);
    let node = Node::start(sink.address);
    for (status, dead) in [(422, 1.0), (400, 2.0), (400, 3.0)] {
        sink.status.store(status, Ordering::SeqCst);
        node.post("app", &json!({}));
        node.until("the dead letter", || {
            node.metric("ankusa_queue_dead") == dead
        });
    }
    let text = expect(
        &node,
        "dlq causes",
        0,
        &["app/out: 2 dead letters with 400", "1 dead letter with 422"],
    );
    sink.status.store(200, Ordering::SeqCst);
    let command = text
        .lines()
        .nth(1)
        .unwrap()
        .trim()
        .trim_start_matches("ankusa ");
    let words = command
        .split(' ')
        .filter(|word| !word.contains("config") && !word.ends_with(".yml"));
    expect(
        &node,
        &(Vec::from_iter(words).join(" ") + " --wait"),
        0,
        &[],
    );
    let left = json_of(&node, "dlq causes")["items"].clone();
    assert_eq!(
        (&left[0]["status"], &left[1]),
        (&json!("422"), &json!(null))
    );
    assert_eq!(node.get("/").0 / 100, 3);
}

#[test]
fn a_growing_backlog_is_not_said_to_drain() {
    let sink = Sink::start(200);
    let source = format!(
        "  slow: {{ verify: none, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true, rate: 0.1 }}] }}\n",
        sink.address
    );
    let node = Node::start_as(sink.address, &[], "", &source);
    for number in 0..20 {
        node.post("slow", &number.into());
    }
    super::expect(&node, "status", 0, &["DRAINS IN", "growing: "]);
}

#[test]
fn a_closed_pipe_changes_no_exit_code() {
    let sink = Sink::start(200);
    let source = format!(
        "  pay: {{ verify: none, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true, paused: true }}] }}\n",
        sink.address
    );
    let node = Node::start_as(sink.address, &[], "", &source);
    node.post("pay", &serde_json::json!({ "id": 1 }));
    for (line, code) in [
        ("report --check", 75),
        ("hook find --source pay --key absent", 1),
        ("dlq list --sink typo", 0),
        ("hook tail", 0),
    ] {
        let (_, closed) = std::io::pipe().unwrap();
        let mut command = binary();
        command
            .current_dir(node.dir.path())
            .args(line.split(' '))
            .args(["--config", "ankusa.yml"]);
        let status = command
            .stdout(closed.try_clone().unwrap())
            .stderr(closed)
            .status();
        assert_eq!(status.unwrap().code(), Some(code), "{line}");
    }
}
