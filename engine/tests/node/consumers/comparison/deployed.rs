//! Handlers that redirect, need their public name or have a bug, and the advice that `status` gives for them.

use super::pair::{Pair, exchange};
use super::*;
use crate::commands::expect;
use crate::reload::problem;

fn last_request(pair: &Pair) -> Message {
    pair.adopted
        .requests
        .lock()
        .unwrap()
        .last()
        .unwrap()
        .clone()
}

#[test]
fn a_redirect_reaches_the_provider_and_completes_an_event_only_if_the_sink_names_its_status() {
    let pair = Pair::start_with("twilio", |text| {
        text + "        success_when: status < 500\n"
    });
    let reply = pair.decision(&pair.signed(&[]), "307");
    assert_eq!(reply.header("location"), Some("https://app.example/next"));
    let rule = "success_when: status < 300 or status == 307";
    expect(
        &pair.node,
        "status",
        0,
        &[rule, "set-url", "--handler-public-url"],
    );
    for _ in 0..7 {
        pair.decision(&pair.signed(&[]), "307");
    }
    pair.until_queue(8, 0);
    expect(&pair.node, "status", 1, &["rejects most hooks", rule]);
    reload(&pair.node, "success_when: status < 500", rule);
    pair.until_queue(0, 0);
    assert!(problem(&pair.node, "sink_rejecting").is_null());
    assert!(problem(&pair.node, "sink_retrying").is_null());
}

#[test]
fn a_rejected_test_hook_is_not_kept_and_its_advice_gives_the_handler_its_public_name() {
    let pair = Pair::start("stripe");
    let node = &pair.node;
    for status in [301, 500, 400] {
        expect(node, &format!("send --source app -H x-do:{status}"), 0, &[]);
        pair.until_queue(0, 0);
    }
    let event: Value = serde_json::from_slice(&last_request(&pair).body).unwrap();
    assert!(event["livemode"] == false && event["data"]["object"].is_object());
    let advice = "source set-url --source app --sink app --handler-public-url";
    expect(node, "status", 0, &["rejected a test hook", advice]);
    expect(
        node,
        &format!("{advice} https://shop.example:8443/stripe/"),
        0,
        &[],
    );
    assert!(problem(node, "sink_rejecting").is_null());
    assert!(problem(node, "sink_retrying").is_null());

    // A body of the user may be a real event.
    expect(
        node,
        "send --source app --data {} -H x-do:400 -H x-forwarded-proto:http",
        0,
        &[],
    );
    node.until("the attempt", || last_request(&pair).body == b"{}");
    node.until_is("/v1/status", "/queue/in_flight", 0);
    pair.until_queue(1, 0);
    let request = last_request(&pair);
    let mut lines = Vec::from_iter(
        request
            .head
            .lines()
            .filter(|line| line.starts_with("host") || line.starts_with("x-forwarded")),
    );
    lines.sort_unstable();
    assert_eq!(
        lines,
        [
            "host: shop.example:8443",
            "x-forwarded-host: shop.example:8443",
            "x-forwarded-proto: https"
        ]
    );
}

#[test]
fn only_a_fixed_header_of_the_file_sets_the_host() {
    let pair = Pair::start_with("stripe", |text| {
        text + "        signed_url: https://shop.example/\nsource_store: { type: persistent }\n"
    });
    let node = &pair.node;
    pair.event(&pair.signed(&[]), "200");
    assert_eq!(
        last_request(&pair).header("host"),
        Some(&*node.sink.to_string())
    );
    assert_eq!(last_request(&pair).header("x-forwarded-proto"), None);
    let sink = json!({ "type": "http", "url": "https://app.example/", "allow_unsigned": true, "headers": { "hOst": "a" } });
    let (status, answer) = node.order(
        "POST",
        "/v1/tenants/acme/sources",
        &json!({ "name": "a", "verify": "none", "sinks": [sink] }),
    );
    assert!(
        status >= 400
            && answer
                .to_string()
                .contains("only in the configuration file"),
        "{answer}"
    );
    let file = fs::read_to_string(node.file()).unwrap();
    for (setting, error) in [
        ("headers: { Host: 'https://a' }", "Host must be a name"),
        (r#"headers_from: '{"Host": body.id}'"#, "sets this header"),
    ] {
        fs::write(
            node.file(),
            file.replace("signed_url: https://shop.example/", setting),
        )
        .unwrap();
        expect(node, "check-config", 78, &[error]);
    }
}

#[test]
fn the_handler_of_an_unsigned_sender_is_adopted() {
    let pair = Pair::start_with("stripe", |text| {
        text + "  shop:\n    verify: { type: none }\n    sinks:\n      - { type: log }\n"
    });
    let node = &pair.node;
    let line = format!(
        "source add-sink --source shop --sink app --to http://{}/paid --sign-as provider --handler-public-url https://shop.example/paid",
        node.sink
    );
    expect(node, &line, 0, &[]);
    post(
        node.ingest,
        "/webhooks/shop?order=7",
        "x-do: unhandled\r\n",
        "id=tr_1",
        WAIT_TIMEOUT,
    )
    .unwrap();
    node.until("a retry", || {
        pair.adopted.requests.lock().unwrap().len() > 1
    });
    assert!(
        last_request(&pair)
            .head
            .starts_with("POST /paid?order=7 HTTP/1.1\r\nhost: shop.example\r\n")
    );
}

#[test]
fn a_checkout_waits_for_its_first_attempt_and_gets_the_usual_response() {
    let pair = Pair::start("stripe");
    let send = |event_type, action| {
        let response = exchange(pair.node.ingest, &pair.of_type(event_type), action);
        assert!(response.status() == Some(201) && text(&response).contains("accepted"));
    };
    for (count, action) in (1..).zip(["slow", "400", "500"]) {
        send("checkout.session.completed", action);
        assert_eq!(pair.adopted.requests.lock().unwrap().len(), count);
        assert_eq!(pair.node.get("/v1/status").1["queue"]["in_flight"], 0);
    }
    pair.until_queue(2, 0);
    reload(&pair.node, "reply_timeout_ms: 50s", "reply_timeout_ms: 100");
    for (event_type, waits) in [
        ("invoice.paid", false),
        ("checkout.session.completed", true),
    ] {
        send(event_type, "hang");
        assert_eq!(
            problem(&pair.node, "sink_replies_missed").is_object(),
            waits
        );
    }
    let warning = problem(&pair.node, "sink_replies_missed")["message"].to_string();
    assert!(
        warning.contains("buyer returned") && warning.contains("Nothing is lost"),
        "{warning}"
    );
    pair.until_queue(4, 0);

    let decision = pair.of_type("issuing_authorization.request");
    exchange(pair.node.ingest, &decision, "hang");
    let warning = problem(&pair.node, "sink_replies_missed")["message"].to_string();
    assert!(
        warning.contains(": 1 (last reason") && warning.contains("answer in time: 1."),
        "{warning}"
    );
}

#[test]
fn slack_ignores_unhandled_events_and_its_commands_pass_a_retry_after() {
    let pair = Pair::start("slack");
    for action in ["200", "unhandled", "unmatched", "404", "maintenance"] {
        pair.event(&pair.of_type("message"), action);
    }
    exchange(pair.node.ingest, &pair.of_type("message"), "200");
    pair.decision(&pair.signed(&["--data", "command=%2Fdeploy"]), "200");
    pair.until_queue(3, 0);
}

#[test]
fn a_filter_is_suggested_only_for_a_type_that_has_never_succeeded_while_others_have_since() {
    // A letter is an event type. In upper case, the handler rejects the event.
    for (history, code, expected) in [
        ("aBCDBC", 1, "set-url"),
        ("BaAAAAA", 1, "set-url"),
        ("bBBBa", 0, "but not these: b."),
        ("AaAAAAA", 1, "`success_when`"),
        ("BaBBBBB", 0, "`events`; that discards"),
    ] {
        let pair = Pair::start("stripe");
        for letter in history.chars() {
            let request = pair.of_type(&letter.to_lowercase().to_string());
            pair.event(&request, if letter.is_uppercase() { "404" } else { "200" });
        }
        let status = expect(&pair.node, "status", code, &[expected, "ankusa sink retry"]);
        for setting in ["`events`", "`success_when`"] {
            assert_eq!(
                status.contains(setting),
                expected.contains(setting),
                "{history}: {status}"
            );
        }
    }
}

#[test]
fn a_hook_without_attempts_waits_until_another_succeeds() {
    let pair = Pair::start_with("stripe", |text| {
        text.replace("max_attempts: 880", "max_attempts: 1")
    });
    pair.event(&pair.signed(&[]), "500");
    pair.until_queue(1, 0);
    exchange(pair.node.ingest, &pair.signed(&[]), "200");
    pair.until_queue(0, 1);
    assert_eq!(pair.adopted.requests.lock().unwrap().len(), 3);
}
