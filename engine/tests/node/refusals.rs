//! Refused requests and silent sources in `ankusa status` and the metrics.

use serde_json::{Value, json};

use super::commands::expect;
use super::harness::*;

const SOURCES: &str = "  pay:
    verify: { type: bearer, secret: the-right-secret }
    sinks: [ { type: log } ]
  code:
    tenant: acme
    verify: { type: github, secret: sixteen-byte-key }
    max_body_bytes: 16
    sinks: [ { type: log } ]
";
const RIGHT: &str = "authorization: Bearer the-right-secret\r\n";
const WRONG: &str = "authorization: Bearer the-wrong-secret\r\n";
const SIGNED: &str = "x-hub-signature-256: sha256=00\r\n";

fn start(settings: &str, sources: &str) -> Node {
    let settings = format!("wal: {{ segment_bytes: 2 MiB }}\n{settings}");
    Node::start_as(Sink::start(200).address, &[], &settings, sources)
}

/// Posts on a new connection, so that requests reach both cores. Returns the status.
fn post(node: &Node, path: &str, headers: &str, body: &str) -> u16 {
    post_to(node.ingest, path, headers, body.as_bytes()).0
}

fn repeat(node: &Node, times: usize, path: &str, headers: &str, status: u16) {
    for _ in 0..times {
        assert_eq!(post(node, path, headers, "{}"), status);
    }
}

/// The severity and code of each problem.
fn problems(node: &Node) -> Vec<String> {
    let (_, status) = node.get("/v1/status");
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let line = |problem: &Value| text(&problem["severity"]) + " " + &text(&problem["code"]);
    status["problems"]
        .as_array()
        .unwrap()
        .iter()
        .map(line)
        .collect()
}

#[test]
fn a_wrong_secret_is_an_error_until_a_hook_is_accepted() {
    let node = start("", SOURCES);
    repeat(&node, 50, "/webhooks/pay", WRONG, 401);
    let message = "Source pay: 50 of 50 requests in the last hour failed verification (no_match)";
    expect(
        &node,
        "status",
        1,
        &["has an error", message, "50 no_match"],
    );
    assert_eq!(node.call(node.ingest, "GET", "/ready", None).0, 200);
    for (series, value) in [
        (
            r#"ankusa_source_refusing{source_id="pay",cause="verification"}"#,
            1.0,
        ),
        (
            r#"ankusa_source_refusals_total{source_id="pay",reason="no_match"}"#,
            50.0,
        ),
    ] {
        assert_eq!(node.metric(series), value);
    }
    let (doc, status) = (node.get("/openapi.json").1, node.get("/v1/status").1);
    let response = &doc["paths"]["/v1/status"]["get"]["responses"]["200"];
    let schema = &response["content"]["application/json"]["schema"];
    super::described::agrees(&doc, schema, &status, "status");

    repeat(&node, 1, "/webhooks/pay", RIGHT, 201);
    assert_eq!(problems(&node), ["warning hooks_gap"]);
    // Whichever cores receive the accepted hook and the refusals.
    for _ in 0..5 {
        repeat(&node, 1, "/webhooks/pay", RIGHT, 201);
        repeat(&node, 10, "/webhooks/pay", WRONG, 401);
        assert_eq!(problems(&node), ["error verification_failing"]);
    }
}

#[test]
fn beside_good_traffic_only_a_request_with_a_mark_is_a_warning() {
    let node = start("", SOURCES);
    repeat(&node, 20, "/webhooks/pay", RIGHT, 201);
    repeat(&node, 3, "/webhooks/acme/code", "", 401);
    repeat(&node, 3, "/webhooks/stripe", "", 404);
    repeat(&node, 30, "/wp-login.php", "", 404);
    assert_eq!(post(&node, "/webhooks/code", "", &"x".repeat(17)), 413);
    expect(
        &node,
        "status",
        0,
        &["No action is needed", "3 missing_signature"],
    );
    repeat(&node, 3, "/webhooks/pay", WRONG, 401);
    assert_eq!(problems(&node), ["warning hooks_gap"]);
}

#[test]
fn an_oversized_hook_and_a_rate_limit_are_reported_with_their_tenant() {
    let limit = "rate_limits: { tenants: { default: { rate: 0.001, burst: 2 } } }\n";
    let node = start(limit, SOURCES);
    assert_eq!(post(&node, "/webhooks/code", SIGNED, &"x".repeat(17)), 413);
    let too_large = "Source acme/code: 1 of 1 requests in the last hour exceeded the body limit";
    expect(&node, "status", 0, &[too_large]);
    repeat(&node, 2, "/webhooks/pay", RIGHT, 201);
    repeat(&node, 28, "/webhooks/pay", RIGHT, 429);
    let (_, status) = node.get("/v1/status");
    let limited = "Source pay: 28 of 30 requests in the last hour exceeded a limit and got 429.";
    assert!(status["problems"].to_string().contains(limited), "{status}");
}

#[test]
fn hooks_for_an_unknown_path_are_reported_until_the_source_exists() {
    let node = start("", SOURCES);
    repeat(&node, 5, "/webhooks/orders", "", 404);
    repeat(&node, 4, "/webhook/pay", "", 404);
    let first = r#"5 hooks for "/webhooks/orders" got 404"#;
    expect(
        &node,
        "status",
        1,
        &[first, r#"4 hooks for "/webhook/pay""#],
    );
    assert_eq!(node.metric("ankusa_ingest_unknown_paths"), 1.0);
    node.config("  orders: { verify: { type: none }, sinks: [ { type: log } ] }\n");
    node.reload();
    let existing = "These paths exist: /webhooks/app, /webhooks/orders.";
    let status = expect(&node, "status", 1, &[existing]);
    assert!(
        !status.replace(existing, "").contains("/webhooks/orders"),
        "{status}"
    );
}

#[test]
fn a_failed_certificate_download_is_not_a_failed_verification() {
    let url = format!("http://{}/", Sink::start(500).address);
    let source = json!({
        "provider": "sns", "topic_arn": "topic", "verify": { "certificate_urls": [url] },
        "sinks": [{ "type": "log" }],
    });
    let node = start("", &format!("  sns: {source}\n"));
    let message = json!({
        "Type": "Notification", "MessageId": "1", "TopicArn": "topic", "Message": "m",
        "Timestamp": "2026-01-01T00:00:00Z", "SignatureVersion": "1", "Signature": "A".repeat(344),
        "SigningCertURL": format!("{url}key.pem"),
    });
    for _ in 0..10 {
        assert_eq!(post(&node, "/webhooks/sns", "", &message.to_string()), 503);
    }
    assert_eq!(problems(&node), ["error provider_unavailable"]);
    let counters = &node.get("/v1/status").1["counters"];
    assert_eq!([&counters["unavailable"], &counters["rejected"]], [10, 0]);
    assert_eq!(node.metric("ankusa_verify_failures_total"), 0.0);
    // The strict report must not take them for a stranger's, also after the problem has ended.
    let requests = &node.get("/v1/report").1["requests"];
    assert_eq!(
        [&requests["refused"], &requests["refused_unverified"]],
        [10, 0]
    );
}

#[test]
fn a_silent_source_is_reported_and_a_restart_does_not_hide_it() {
    let source = |every: &str| {
        format!(
            "  beat: {{ verify: {{ type: none }}, expect_every_ms: {every}, sinks: [ {{ type: log }} ] }}\n"
        )
    };
    let mut node = start("", &source("1s"));
    let silent = r#"ankusa_source_silent{source_id="beat"}"#;
    node.until("the metric", || node.metric(silent) == 1.0);
    expect(&node, "status", 1, &["Source beat has received no hook"]);
    node.until_logged("store upgraded to format 2");
    let silent_s = |node: &Node| {
        let problems = node.get("/v1/status").1["problems"].to_string();
        let (_, rest) = problems.split_once("on this node for ")?;
        Some(rest.split_once("s;")?.0.parse().unwrap_or(u64::MAX))
    };
    node.until("a longer silence", || silent_s(&node) >= Some(6));
    node.stop();
    node.child = node.run_again();
    assert!(node.until_some("the problem", || silent_s(&node)) >= 6);

    node.until_ready();
    node.config(&source("1h"));
    node.reload();
    node.until("only gaps", || {
        problems(&node).iter().all(|own| own == "warning hooks_gap")
    });
    assert_eq!(node.metric(silent), 0.0);
}

#[test]
fn a_managed_source_can_expect_hooks() {
    let node = start("source_store: { type: persistent }\n", "");
    let source = json!({
        "name": "app", "verify": { "type": "none" }, "expect_every_ms": "1s",
        "sinks": [{ "type": "log" }],
    });
    assert_eq!(
        node.order("POST", "/v1/tenants/acme/sources", &source).0,
        201
    );
    node.until("the problem", || problems(&node) == ["error source_silent"]);
    expect(
        &node,
        "status",
        1,
        &["Source acme/app has received no hook"],
    );
    assert_eq!(node.metric(r#"ankusa_source_silent{source_id="app"}"#), 0.0);
    node.until("a hook to end the silence", || {
        node.post("acme/app", &json!({}));
        problems(&node) == ["warning hooks_gap"]
    });
}

#[test]
fn acknowledged_problems_hide_no_other_and_only_the_response_is_cut() {
    let source = |n| {
        format!(
            "  s{n}: {{ verify: {{ type: bearer, secret: the-right-secret }}, sinks: [{{ type: log, paused: true }}] }}\n"
        )
    };
    let node = start(
        "lifecycle: { problem_delay_ms: 300 }\n",
        &String::from_iter((0..210).map(source)),
    );
    for n in 0..10 {
        repeat(&node, 12, &format!("/webhooks/s{n}"), WRONG, 401);
        let request = json!({ "id": format!("verification_failing:s{n}"), "for_ms": 600_000 });
        assert_eq!(
            node.order("POST", "/v1/status/acknowledgements", &request)
                .0,
            200
        );
    }
    expect(&node, "status", 0, &[]);
    repeat(&node, 10, "/webhooks/s10", WRONG, 401);
    expect(
        &node,
        "status",
        1,
        &["[verification_failing:s10]", "215 more"],
    );
    let (_, status) = node.get("/v1/status");
    assert_eq!(
        (problems(&node).len(), &status["problems_total"]),
        (200, &json!(221))
    );
    assert_eq!(status["problems"][0]["subject"]["source"], "s10");
    for line in [
        r#"ankusa_problems{code="sink_paused",severity="warning"} 210"#,
        r#"ankusa_problems{code="verification_failing",severity="error"} 1"#,
        r#"ankusa_problems_acknowledged{code="verification_failing",severity="error"} 10"#,
    ] {
        super::monitoring::until_scraped(&node, line);
    }
}

#[test]
fn each_unknown_path_has_its_own_id_and_the_released_id_covers_all() {
    let node = start("", SOURCES);
    repeat(&node, 3, "/webhooks/one", SIGNED, 404);
    expect(&node, "status --ack unknown_source:/webhooks/one", 0, &[]);
    repeat(&node, 3, "/webhooks/two", SIGNED, 404);
    expect(&node, "status", 1, &["[unknown_source:/webhooks/two]"]);
    expect(&node, "status --ack unknown_source", 0, &[]);
    expect(&node, "status", 0, &[]);
    expect(
        &node,
        "status --ack unknown_source:/webhooks/two --for 0",
        0,
        &[],
    );
    expect(&node, "status", 1, &[]);
}

#[test]
fn a_source_that_quarantines_everything_is_an_error_whatever_was_acknowledged() {
    let node = start(
        "",
        &SOURCES.replace(
            "    sinks:",
            "    on_verify_failure: quarantine\n    sinks:",
        ),
    );
    repeat(&node, 1, "/webhooks/code", SIGNED, 202);
    repeat(&node, 1, "/webhooks/pay", RIGHT, 201);
    repeat(&node, 12, "/webhooks/pay", "", 202);
    expect(
        &node,
        "status",
        0,
        &["[quarantined:acme/code]", "source pay in quarantine: 12."],
    );
    expect(&node, "status --ack quarantined", 0, &[]);
    repeat(&node, 10, "/webhooks/pay", WRONG, 202);
    let advice = [
        "[source_quarantining:pay]",
        "quarantine list",
        "has leaked or your handler does not use it",
    ];
    expect(&node, "status", 1, &advice);
    let found = crate::reload::problem(&node, "source_quarantining");
    assert!(found["advice"]["likely_cause"].is_null(), "{found}");
    repeat(&node, 1, "/webhooks/pay", RIGHT, 201);
    expect(&node, "status", 0, &[]);
}

#[test]
fn a_delivery_loop_ends_in_a_dead_letter_and_is_reported() {
    let node = Node::start(free_port());
    let sink = format!(
        "type: http, url: 'http://{}/webhooks/echo', allow_unsigned: true",
        node.ingest
    );
    node.config(&format!("  echo: {{ verify: none, forward_headers: [x-other], sinks: [{{ {sink} }}, {{ {sink}, name: shaped, transform: body }}] }}\n"));
    node.reload();
    node.post("echo", &json!({}));
    node.until_is("/v1/status", "/queue/dead", 32);
    expect(&node, "status", 1, &["[delivery_loop:echo]", "31 accepted"]);
}
