//! `report --settle`, and the warning for a gap that no other problem shows.

use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::*;
use crate::missed::STRICT;
use crate::monitoring::access;
use crate::reload::problem;

pub(crate) const SETTLE: &str = "report --settle --yes";
const SOURCES: &str =
    "  pay: { verify: { type: bearer, secret: the-right-secret }, sinks: [{ type: log }] }
  own: { tenant: acme, verify: { type: bearer, secret: the-right-secret }, sinks: [{ type: log }] }
";
const RIGHT: &str = "authorization: Bearer the-right-secret\r\n";
const WRONG: &str = "authorization: Bearer the-wrong-secret\r\n";

fn send(node: &Node, source: &str, headers: &str, times: usize) {
    for _ in 0..times {
        let status = post_to(node.ingest, &format!("/webhooks/{source}"), headers, b"{}").0;
        assert_eq!(status, if headers == RIGHT { 201 } else { 401 });
    }
}

/// The arguments of the `--settle` command in a text.
fn command_in(text: &str) -> String {
    let (_, rest) = text.split_once("ankusa report --settle").unwrap();
    let (options, _) = rest.split_once(['`', '\n']).unwrap();
    SETTLE.to_owned() + &options.replace('\'', "")
}

#[test]
fn the_printed_command_covers_no_later_refusal_and_no_other_source() {
    let mut node = Node::start_as(free_port(), &[], "", SOURCES);
    send(&node, "pay", WRONG, 1);
    let first = command_in(&expect(&node, STRICT, 1, &[]));
    expect(
        &node,
        "report --settle",
        64,
        &["failed verification", "--yes"],
    );
    expect(&node, &first, 0, &["Settled the gaps of 1 source."]);
    expect(&node, STRICT, 0, &["Settled: Source pay may have missed"]);
    expect(&node, "status", 0, &["No action is needed"]);

    send(&node, "pay", RIGHT, 5);
    send(&node, "pay", WRONG, 1);
    expect(&node, &first, 0, &[]);
    expect(&node, STRICT, 1, &[]);
    let warning = problem(&node, "hooks_gap");
    assert_eq!(warning["id"], "hooks_gap:pay");
    assert_eq!(post_to(node.ingest, "/elsewhere", RIGHT, b"{}").0, 404);
    expect(
        &node,
        &command_in(warning["next_step"].as_str().unwrap()),
        0,
        &[],
    );
    expect(
        &node,
        &format!(
            "status --ack {}",
            problem(&node, "hooks_gap")["id"].as_str().unwrap()
        ),
        0,
        &[],
    );
    let unnamed = command_in(&expect(&node, STRICT, 1, &["got 404"]));
    expect(&node, &unnamed, 0, &[]);
    expect(&node, STRICT, 0, &[]);

    node.stop();
    // A container can get another host name.
    node.start_again(&[("ANKUSA_NODE_NAME", "renamed")]);
    let report = node.get("/v1/report?source=pay").1;
    assert_eq!(report["settled"][0]["causes"], json!(["verification"]));
    assert_eq!(report["missed"][0]["causes"], json!(["stop"]));
}

#[test]
fn settling_excuses_no_continuing_cause_and_no_dead_letter() {
    let node = Node::start_as(Sink::start(422).address, &[], "", SOURCES);
    // Without the credential, the requests have no mark.
    send(&node, "pay", "", 30);
    expect(
        &node,
        SETTLE,
        1,
        &["Not settled: Source pay", "cause continues"],
    );
    send(&node, "pay", RIGHT, 1);
    assert_eq!(problem(&node, "verification_failing"), Value::Null);
    expect(&node, STRICT, 1, &["failed verification"]);
    for _ in 0..10 {
        assert_eq!(
            node.call(node.ingest, "PUT", "/webhooks/app", Some(&json!(1)))
                .0,
            405
        );
    }
    expect(&node, SETTLE, 1, &["1 source.", "Not settled: Source app"]);
    node.post("app", &json!(1));
    node.until_is("/v1/dlq", "/total", 1);
    expect(&node, SETTLE, 0, &["1 source."]);
    expect(&node, STRICT, 1, &["1 dead"]);
    expect(&node, &format!("{STRICT} --source pay"), 0, &[]);
}

#[test]
fn a_silence_can_be_settled_once_it_has_ended() {
    let source = "  beat: { verify: none, expect_every_ms: 1s, sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], "", source);
    node.until_is("/v1/report", "/missed/0/continues", true);
    expect(&node, SETTLE, 1, &["cause continues"]);
    node.config(&source.replace("1s", "1h"));
    node.reload();
    expect(&node, "status", 0, &["no hook arrived"]);
    expect(&node, SETTLE, 0, &[]);
    expect(&node, STRICT, 0, &["Settled: Source beat"]);
}

#[test]
fn a_gap_that_a_slower_clock_puts_before_a_settlement_is_open() {
    let mut node = Node::start_as(free_port(), &[], "", SOURCES);
    send(&node, "pay", WRONG, 1);
    send(&node, "pay", RIGHT, 1);
    expect(&node, SETTLE, 0, &["1 source."]);
    let stamp = node.get("/v1/report").1["now"].as_u64().unwrap();
    node.stop();
    // What the node would record next if its clock were ten minutes earlier.
    let file = node.dir.path().join("data/uptime.json");
    let mut stored: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let at_ms = stamp - 600_000;
    let gaps = stored["gaps"]["sources"]["default/pay"]
        .as_array_mut()
        .unwrap();
    gaps.push(json!({ "from_ms": at_ms, "until_ms": at_ms + 1, "cause": "verification", "requests": 1, "stamp": stamp }));
    std::fs::write(&file, stored.to_string()).unwrap();
    node.start_again(&[]);
    let report = node.get("/v1/report?source=pay").1;
    assert_eq!(report["settled"][0]["causes"], json!(["verification"]));
    assert_eq!(report["missed"][0]["periods"][0]["from"], at_ms);
}

#[test]
fn hooks_without_a_body_from_a_new_address_cause_a_warning_and_then_a_gap() {
    let source = "  ping: { verify: none, allow_from: [192.0.2.1], sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], "", source);
    let ping = |times| {
        for _ in 0..times {
            assert_eq!(post_to(node.ingest, "/webhooks/ping", "", b"").0, 401);
        }
    };
    ping(3);
    expect(&node, "status", 0, &["allow_from"]);
    expect(&node, STRICT, 0, &[]);
    ping(7);
    expect(&node, STRICT, 1, &["Source ping"]);
}

#[test]
fn only_a_right_credential_makes_a_gap_at_a_path_of_no_source() {
    let sources =
        "  a: { verify: { type: bearer, secret: the-right-secret }, sinks: [{ type: log }] }
  b: { verify: { type: basic, username: u, password: the-right-secret }, sinks: [{ type: log }] }
  c: { provider: azure_event_grid, secret: the-right+secret, sinks: [{ type: log }] }
";
    let node = Node::start_as(free_port(), &[], "", sources);
    let last_ms = || node.get("/v1/report").1["missed"][0]["periods"][0]["until"].as_u64();
    for (target, headers, is_right) in [
        ("/x?token=wrong", WRONG, false),
        ("/x", "authorization: Basic dTp3cm9uZw==\r\n", false),
        ("/x", "authorization: Basic the-right-secret\r\n", false),
        ("/x", RIGHT, true),
        (
            "/x",
            "authorization: basic dTp0aGUtcmlnaHQtc2VjcmV0\r\n",
            true,
        ),
        ("/x?token=the-right+secret", "", true),
    ] {
        let before_ms = last_ms();
        // The record has whole milliseconds.
        std::thread::sleep(std::time::Duration::from_millis(2));
        assert_eq!(post_to(node.ingest, target, headers, b"{}").0, 404);
        assert_eq!(last_ms() > before_ms, is_right, "{target} {headers}");
    }
}

#[test]
fn a_request_that_is_repeated_after_the_basic_challenge_makes_no_gap_or_warning() {
    const LOGIN: &str = "authorization: Basic dTp0aGUtcmlnaHQtc2VjcmV0\r\n";
    let source = |name: &str| {
        format!(
            "  {name}: {{ verify: {{ type: basic, username: u, password: the-right-secret }}, \
             dedupe: {{ json: id }}, event_type: {{ header: x-event }}, sinks: [{{ type: log }}] }}\n"
        )
    };
    let node = Node::start_as(
        free_port(),
        &[],
        "",
        &(source("patient") + &source("other") + &source("large")),
    );
    let post = |source: &str, headers: &str, id: usize| {
        // The head of such a large request decides.
        let bytes = if source == "large" { 200_000 } else { 0 };
        let body = json!({ "id": id, "text": "x".repeat(bytes) }).to_string();
        let mut stream = connect(node.ingest);
        let head = format!(
            "POST /webhooks/{source} HTTP/1.1\r\nhost: a\r\nx-event: paid\r\n{headers}content-length: {}\r\n\r\n",
            body.len()
        );
        // The node need not read the body of a request that it refuses.
        let _ = std::io::Write::write_all(&mut stream, (head + &body).as_bytes());
        read_whole(&mut stream).unwrap().0
    };
    for id in 0..12 {
        assert_eq!(
            [post("patient", "", id), post("patient", LOGIN, id)],
            [401, 201]
        );
    }
    for source in ["other", "large"] {
        assert_eq!([post(source, "", 2), post(source, LOGIN, 4)], [401, 201]);
        let report = format!("/v1/report?source={source}");
        node.until_is(&report, "/missed/0/causes/0", "verification");
    }
    expect(&node, &format!("{STRICT} --source patient"), 0, &[]);
    assert_eq!(problem(&node, "verification_failing"), Value::Null);
}

#[test]
fn a_report_says_that_it_may_omit_sources_with_gaps() {
    let source =
        |number| format!("  s{number}: {{ verify: {{ type: none }}, sinks: [{{ type: log }}] }}\n");
    let sources = String::from_iter((0..201).map(source));
    let mut node = Node::start_as(free_port(), &[], "", &sources);
    node.stop();
    node.start_again(&[]);
    let limit = "the gaps of at most 200 sources";
    expect(&node, "report", 0, &[limit]);
    assert!(!expect(&node, "report --source s200", 0, &["s200 may have missed"]).contains(limit));
}

#[test]
fn a_scanner_outside_allow_from_raises_no_error() {
    let source = "  code: { provider: github, secret: only-for-this-test, allow_from: [192.0.2.1], sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], "", source);
    for _ in 0..3 {
        assert_eq!(post_to(node.ingest, "/webhooks/code", "", b"x").0, 401);
    }
    let problems = node.get("/v1/status").1["problems"].to_string();
    assert!(!problems.contains("allow_from"), "{problems}");
}

#[test]
fn a_tenant_settles_only_its_part_of_an_outage_and_is_audited() {
    let mut node = Node::start_as(free_port(), &[], "", SOURCES);
    node.stop();
    node.start_again(&[]);
    access::add_credentials(&node);
    let get = |name, path| access::get(&node, name, path).1;
    assert_eq!(
        get("acme-viewer", "/v1/status")["problems"][0]["id"],
        "hooks_gap:acme/own"
    );
    let body = json!({ "before": get("acme-viewer", "/v1/report")["now"] });
    let settle = |name, body: &Value| access::ask(&node, name, "POST /v1/report/settlements", body);
    assert_eq!(settle("acme-viewer", &body).0, 403);
    assert_eq!(settle("acme-operator", &json!({})).1["key"], "before");
    assert_eq!(
        settle("acme-operator", &body).1["items"][0]["name"],
        "acme/own"
    );
    assert_eq!(
        get("acme-viewer", "/v1/report")["strict_verdict"],
        "delivered"
    );
    assert_eq!(get("acme-viewer", "/v1/status")["problems"], json!([]));
    assert_eq!(
        get("viewer", "/v1/report")["missed"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let record = &get("acme-viewer", "/v1/audit")["items"][0];
    assert_eq!(
        [&record["action"], &record["detail"]["sources"][0]["source"]],
        ["report.settle", "own"]
    );
}

#[test]
fn an_outage_of_more_sources_than_a_report_lists_is_one_warning_and_one_command() {
    let source = |number| format!("  s{number}: {{ verify: none, sinks: [{{ type: log }}] }}\n");
    let mut node = Node::start_as(
        free_port(),
        &[],
        "",
        &String::from_iter((0..250).map(source)),
    );
    node.stop();
    node.start_again(&[]);
    assert_eq!(node.get("/v1/status").1["problems_total"], 1);
    expect(&node, SETTLE, 0, &["251 sources"]);
    expect(&node, STRICT, 0, &[]);
}

#[test]
fn the_warning_notifies_nobody() {
    let chat = Sink::start(200);
    let settings = format!(
        "lifecycle: {{ problem_delay_ms: 0, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true, events: [io.ankusa.problem.*] }}] }}\n",
        chat.address
    );
    let node = Node::start_as(free_port(), &[], &settings, "");
    assert_eq!(
        node.call(node.ingest, "PUT", "/webhooks/app", Some(&json!(1)))
            .0,
        405
    );
    expect(&node, "status", 0, &["wrong method"]);
    node.until("the address", || {
        expect(&node, "hook list --state refused", 0, &[]).contains("127.0.0.1")
    });
    expect(&node, "sink pause --source app --sink out", 0, &[]);
    let was_told = |code| {
        chat.seen
            .lock()
            .unwrap()
            .iter()
            .any(|(_, body)| String::from_utf8_lossy(body).contains(code))
    };
    node.until("a later notification", || was_told("sink_paused"));
    assert!(!was_told("hooks_gap"));
}
