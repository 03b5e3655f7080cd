//! `report --check --strict`, and what the chat is told about missed events and waiting hooks.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use serde_json::{Value, json};

use crate::commands::expect;
use crate::harness::*;
use crate::reload::problem;

pub(crate) const STRICT: &str = "report --check --strict";
const HOUR_MS: u64 = 3_600_000;
const PROVIDERS: &str =
    "  shop: { provider: woocommerce, secret: sixteen-byte-key, sinks: [{ type: log }] }
  pay: { provider: stripe, secret: whsec_sixteen-byte-key, sinks: [{ type: log }] }
";

fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond() as u64
}

/// Restarts the node with an `uptime.json` of release 0.6.0 that says it has been down for this long.
fn restart_after(node: &mut Node, hours: u64) {
    node.stop();
    let at_ms = now_ms() - hours * HOUR_MS;
    let state = json!({ "trusted": { "now_ms": at_ms }, "served": [at_ms, "stop"], "down": [] });
    fs::write(node.dir.path().join("data/uptime.json"), state.to_string()).unwrap();
    node.start_again(&[]);
}

#[test]
fn an_outage_is_told_once_with_the_sources_whose_retries_it_exceeded() {
    let chat = Sink::start(200);
    let settings = format!(
        "lifecycle: {{ problem_delay_ms: 200, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true, events: [io.ankusa.problem.*] }}] }}\n",
        chat.address
    );
    let told = |code: &str| {
        let seen = chat.seen.lock().unwrap();
        let bodies = seen
            .iter()
            .map(|(_, body)| String::from_utf8_lossy(body).into_owned());
        Vec::from_iter(bodies.filter(|body| body.contains(code)))
    };
    let mut node = Node::start_as(free_port(), &[], &settings, PROVIDERS);
    expect(&node, STRICT, 0, &[]);
    restart_after(&mut node, 2);
    expect(
        &node,
        "report --check",
        0,
        &["Events may have been missed."],
    );
    expect(
        &node,
        &format!("{STRICT} --source shop"),
        1,
        &["Source shop may have missed", "does not retry. Resend"],
    );
    expect(
        &node,
        &format!("{STRICT} --source pay"),
        75,
        &["retries for 3d"],
    );
    expect(&node, &format!("{STRICT} --until 4h"), 0, &[]);
    node.until("the notification", || {
        told("events_may_be_missed").len() == 1
    });
    expect(&node, "status", 0, &["resend them: app, shop."]);
    let advice = problem(&node, "events_may_be_missed")["next_step"].to_string();
    let command = advice
        .split('`')
        .nth(1)
        .unwrap()
        .trim_start_matches("ankusa ");
    println!(
        "{}",
        expect(&node, command, 0, &["Source shop may have missed"])
    );

    node.stop();
    node.start_again(&[]);
    expect(&node, "sink pause --source app --sink out", 0, &[]);
    node.until("a later notification", || !told("sink_paused").is_empty());
    assert_eq!(told("events_may_be_missed").len(), 1);
}

#[test]
fn a_long_downtime_is_named_and_a_lost_record_gives_no_all_clear() {
    let mut node = Node::start(free_port());
    restart_after(&mut node, 60);
    expect(
        &node,
        "status",
        0,
        &["was down for that long, or the clock is wrong"],
    );
    node.stop();
    fs::remove_file(node.dir.path().join("data/uptime.json")).unwrap();
    node.start_again(&[]);
    expect(&node, STRICT, 75, &["are not recorded"]);
}

#[test]
fn older_hooks_that_wait_or_are_dead_fail_only_the_strict_check() {
    let sink = Sink::start(422);
    let held = "  held: { verify: none, sinks: [{ name: out, type: log, paused: true }] }\n";
    let node = Node::start_as(sink.address, &[], "", held);
    let later = jiff::Timestamp::from_millisecond((now_ms() + 2 * HOUR_MS) as i64).unwrap();
    let plain = format!("report --check --since {later} --until {later}");
    let strict = format!("{plain} --strict");
    node.post("held", &json!(1));
    expect(&node, &plain, 0, &["ankusa hook waiting"]);
    // The command would first wait for the paused sink.
    let path = format!("/v1/report?since={0}&until={0}", later.as_millisecond());
    assert_eq!(node.get(&path).1["strict_verdict"], "pending");
    node.post("app", &json!(2));
    node.until_is("/v1/dlq", "/total", 1);
    expect(
        &node,
        &plain,
        0,
        &["before this period: 1 waiting, 1 dead."],
    );
    expect(&node, &strict, 1, &["ankusa dlq list"]);

    expect(&node, "sink resume --source held --sink out", 0, &[]);
    node.until_is("/v1/report", "/deliveries/waiting", 0);
    expect(&node, &format!("{strict} --source held"), 0, &[]);
    assert_eq!(problem(&node, "sink_paused"), Value::Null);
}

#[test]
fn a_wrong_signature_fails_the_strict_check_and_a_stray_request_does_not() {
    let kept = "  kept: { provider: github, secret: sixteen-byte-key, on_verify_failure: quarantine, sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], "", &format!("{PROVIDERS}{kept}"));
    let send = |source: &str, headers: &str| {
        post_to(node.ingest, &format!("/webhooks/{source}"), headers, b"{}").0
    };
    assert_eq!(send("pay", ""), 401);
    expect(&node, "report --check", 0, &["Refused requests: 1."]);
    expect(&node, STRICT, 0, &[]);
    let wrong = format!(
        "stripe-signature: t={},v1={}\r\n",
        now_ms() / 1000,
        "0".repeat(64)
    );
    assert_eq!(send("pay", &wrong), 401);
    expect(&node, "report --check", 1, &["No hook was accepted"]);
    expect(
        &node,
        STRICT,
        1,
        &["failed verification", "leaves the daily check at"],
    );
    assert_eq!(send("kept", ""), 202);
    let of_kept = format!("{STRICT} --source kept");
    expect(&node, &of_kept, 0, &["1 in quarantine"]);
    assert_eq!(send("kept", "x-github-event: push\r\n"), 202);
    expect(&node, &of_kept, 75, &["Not delivered: 1 in quarantine"]);

    (0..10).for_each(|_| assert_eq!(send("pay", &wrong), 401));
    expect(&node, "status", 1, &[]);
    expect(&node, STRICT, 1, &["rotate-secret --source"]);
    expect(&node, &format!("{STRICT} --source shop"), 0, &[]);
}

/// The causes of the gaps of a source.
fn causes(node: &Node, source: &str) -> Value {
    node.get(&format!("/v1/report?source={source}")).1["missed"][0]["causes"].clone()
}

#[test]
fn a_mark_in_the_headers_the_url_or_the_body_makes_a_gap() {
    let key = "secret: sixteen-byte-key";
    let token = |from: &str| format!("verify: {{ type: bearer, from: '{from}', {key} }}");
    // The settings, and the query, headers and body of a request with a mark.
    let cases = [
        (
            format!("verify: {{ type: bearer, {key} }}"),
            "",
            "authorization: Bearer x\r\n",
            "",
        ),
        (token("query:t"), "?t=x", "", ""),
        (token("form:token"), "", "", "token=x"),
        (
            format!("provider: mailgun, {key}"),
            "",
            "",
            r#"{"signature":{"signature":"00"}}"#,
        ),
        (
            format!("provider: github, {key}"),
            "",
            "X-GitHub-Delivery: 1\r\n",
            "",
        ),
        (
            "provider: stripe, secret: whsec_sixteen-byte-key".into(),
            "",
            "",
            r#"{"id":"evt_1","type":"a"}"#,
        ),
    ];
    let sources = cases
        .iter()
        .enumerate()
        .map(|(n, case)| format!("  s{n}: {{ {}, sinks: [{{ type: log }}] }}\n", case.0));
    let node = Node::start_as(free_port(), &[], "", &String::from_iter(sources));
    for (n, (settings, query, headers, body)) in cases.iter().enumerate() {
        let name = format!("s{n}");
        for stray in ["", "a=b", r#"{"id":1}"#] {
            assert_eq!(
                post_to(
                    node.ingest,
                    &format!("/webhooks/{name}?a=b"),
                    "",
                    stray.as_bytes()
                )
                .0,
                401
            );
        }
        assert_eq!(causes(&node, &name), Value::Null, "{settings}");
        assert_eq!(
            post_to(
                node.ingest,
                &format!("/webhooks/{name}{query}"),
                headers,
                body.as_bytes()
            )
            .0,
            401
        );
        assert_eq!(causes(&node, &name), json!(["verification"]), "{settings}");
    }
    // A source that gets nothing but unsigned requests may be behind a proxy that removes the marks.
    (0..10).for_each(|_| drop(post_to(node.ingest, "/webhooks/s5", "", b"")));
    expect(
        &node,
        &format!("{STRICT} --source s5"),
        1,
        &["no proxy removes"],
    );
}

#[test]
fn an_invalid_or_incomplete_request_makes_a_gap_unless_it_is_stray() {
    let signature = format!("x-hub-signature-256: sha256={}\r\n", "0".repeat(64));
    let many_headers = "a: b\r\n".repeat(200) + "\r\n";
    let large_header = format!("a: {}\r\n\r\n", "b".repeat(40_000));
    // The method, the rest of the request after its signature, and the error.
    let cases = [
        ("PUT", "content-length: 2\r\n\r\n{}", "method_not_allowed"),
        // What a client makes of a POST after a redirect.
        ("GET", "\r\n", "method_not_allowed"),
        ("POST", &many_headers, "headers_too_large"),
        ("POST", &large_header, "headers_too_large"),
        (
            "POST",
            "content-length: 2, 2\r\n\r\n{}",
            "malformed_request",
        ),
        (
            "POST",
            "transfer-encoding: chunked\r\n\r\n{}\r\n",
            "malformed_request",
        ),
        ("POST", "content-le", "request_timeout"),
        ("POST", "content-length: 2\r\n\r\n{", "request_timeout"),
        (
            "POST",
            "transfer-encoding: chunked\r\n\r\n2\r\n{",
            "request_timeout",
        ),
        ("POST", "content-length: 2\r\n\r\n{", "body_read_failed"),
    ];
    let source = |n| {
        format!(
            "  s{n}: {{ provider: github, secret: sixteen-byte-key, sinks: [{{ type: log }}] }}\n"
        )
    };
    let sources = String::from_iter((0..cases.len()).map(source))
        + "  open: { verify: none, sinks: [{ type: log }] }\n";
    let timeouts = [
        ("ANKUSA_HTTP_LIMITS_HEAD_TIMEOUT_MS", "1000"),
        ("ANKUSA_HTTP_LIMITS_BODY_TIMEOUT_MS", "1000"),
    ];
    let node = Node::start_as(free_port(), &timeouts, "", &sources);
    let send = |method: &str, source: &str, rest: &str, error: &str| {
        let request = format!("{method} /webhooks/{source} HTTP/1.1\r\nhost: a\r\n{rest}");
        let mut stream = TcpStream::connect(node.ingest).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        if error != "request_timeout" {
            stream.shutdown(Shutdown::Write).unwrap();
        }
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.contains(error), "{source}: {response}");
    };
    for (n, (method, rest, error)) in cases.into_iter().enumerate() {
        let name = format!("s{n}");
        // A body of unknown length is not read without a signature.
        let is_chunked = rest.contains("chunked");
        let stray_error = if is_chunked {
            "verification_failed"
        } else {
            error
        };
        send(method, &name, rest, stray_error);
        assert_eq!(causes(&node, &name), Value::Null, "{name}");
        send(method, &name, &format!("{signature}{rest}"), error);
        assert_eq!(causes(&node, &name), json!(["invalid_request"]), "{name}");
        node.until("the refusal in the history", || {
            let path = format!("/v1/events?state=refused&source={name}");
            node.get(&path).1.to_string().contains(error)
        });
    }
    expect(
        &node,
        STRICT,
        1,
        &["wrong method", "Resend the failed deliveries"],
    );
    expect(&node, "report --check", 0, &[]);

    send("GET", "open", "\r\n", "method_not_allowed");
    assert_eq!(causes(&node, "open"), Value::Null);
    send(
        "PUT",
        "open",
        "content-length: 2\r\n\r\n{}",
        "method_not_allowed",
    );
    assert_eq!(causes(&node, "open"), json!(["invalid_request"]));
}

#[test]
fn a_gap_outlives_a_crash_and_a_new_source_has_none() {
    let mut node = Node::start_as(
        free_port(),
        &[],
        "source_store: { type: persistent }\n",
        PROVIDERS,
    );
    let signed = "stripe-signature: t=1,v1=00\r\n";
    assert_eq!(post_to(node.ingest, "/webhooks/pay", signed, b"{}").0, 401);
    let file = node.dir.path().join("data/uptime.json");
    node.until("a saved gap", || {
        fs::read_to_string(&file).is_ok_and(|text| text.contains("verification"))
    });
    node.kill();
    node.start_again(&[]);
    assert_eq!(causes(&node, "pay"), json!(["crash", "verification"]));

    // The provider's test event comes before the source.
    assert_eq!(
        post_to(node.ingest, "/webhooks/acme/new", signed, b"{}").0,
        404
    );
    assert_eq!(causes(&node, "new"), json!(["unknown_source"]));
    let source = json!({ "name": "new", "verify": "none", "sinks": [{ "type": "log" }] });
    let (status, body) = node.order("POST", "/v1/tenants/acme/sources", &source);
    assert_eq!(status, 201, "{body}");
    expect(&node, &format!("{STRICT} --tenant acme"), 0, &[]);

    node.stop();
    crate::reload::edit(&node, "  shop:", "  renamed:");
    node.start_again(&[]);
    expect(&node, &format!("{STRICT} --source renamed"), 0, &[]);
    assert_eq!(causes(&node, "new"), json!(["stop"]));
}

#[test]
fn stray_requests_in_quarantine_do_not_hide_a_silence() {
    let quiet = "  quiet: { provider: github, secret: sixteen-byte-key, expect_every_ms: 3s, on_verify_failure: quarantine, sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], "quarantine: { rate: 1000 }\n", quiet);
    node.until("the silence", || {
        assert_eq!(post_to(node.ingest, "/webhooks/quiet", "", b"").0, 202);
        causes(&node, "quiet") == json!(["verification", "silence"])
    });
}

#[test]
fn the_strict_verdict_can_leave_out_later_hooks() {
    let sink = Sink::start(422);
    let node = Node::start(sink.address);
    let before = node.get("/v1/report").1["now"].as_u64().unwrap();
    node.until("a later time", || now_ms() > before + 50);
    node.post("app", &json!(1));
    node.until_is("/v1/report", "/strict_verdict", "failed");
    let report = node.get(&format!("/v1/report?before={before}")).1;
    assert_eq!(
        [&report["verdict"], &report["strict_verdict"]],
        ["failed", "delivered"]
    );
    assert_eq!(node.get("/v1/report?before=soon").1["key"], "before");
}

#[test]
#[ignore = "slow: second tier"]
fn a_hook_that_still_runs_after_the_wait_gives_75() {
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let node = Node::start(hanging.local_addr().unwrap());
    crate::reload::edit(&node, "type: http,", "type: http, timeout_ms: 5m,");
    node.reload();
    node.post("app", &json!(1));
    let report = node.get("/v1/report").1;
    assert_eq!(
        [&report["strict_verdict"], &report["expected_verdict"]],
        ["pending", "delivered"]
    );
    expect(&node, STRICT, 75, &["Not delivered: 1 waiting."]);
    assert_eq!(node.get("/v1/report").1["expected_verdict"], "pending");
}

#[test]
fn a_failing_sink_says_how_many_hooks_wait_and_until_when() {
    for (retry, hours) in [("jitter: true", 95), ("max_attempts: 84", 3)] {
        let settings = format!("dispatch: {{ retry: {{ {retry} }} }}\n");
        let node = Node::start_as(free_port(), &[], &settings, "");
        (0..12).for_each(|n| drop(node.post("app", &json!(n))));
        node.until("the problem", || problem(&node, "sink_failing").is_object());
        expect(
            &node,
            "status",
            1,
            &["Waiting hooks: 12. They are stored, retried until at least 2"],
        );
        let status = node.get("/v1/status").1;
        let until_ms = status["sinks"][0]["retried_until"].as_u64().unwrap();
        assert_eq!((until_ms - now_ms()) / HOUR_MS, hours);
    }
}
