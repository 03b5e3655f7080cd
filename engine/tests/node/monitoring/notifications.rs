//! Problem notifications, the problem gauge, and the series of tenants.

use super::super::reload::problem;
use super::*;

/// The sinks of the manual's example, at other URLs.
fn example(chat: &Sink, pager: &Sink) -> String {
    let page = ankusa_harness::manual::page("docs/reference/notifications.md");
    let yaml = page
        .split("```")
        .nth(1)
        .unwrap()
        .trim_start_matches("yaml\n");
    let yaml = yaml
        .replace("${SLACK_WEBHOOK_URL}", &format!("http://{}/", chat.address))
        .replace(
            "https://events.pagerduty.com",
            &format!("http://{}", pager.address),
        );
    assert!(!yaml.contains("https:"), "{yaml}");
    yaml
}

#[test]
fn a_problem_is_raised_once_and_cleared_after_a_restart() {
    let [chat, pager, broken, plain] = [200, 202, 400, 200].map(Sink::start);
    let settings = format!(
        "{}    - {{ name: broken, type: http, url: 'http://{}/', allow_unsigned: true, events: [io.ankusa.problem.*] }}
    - {{ name: plain, type: http, url: 'http://{}/', allow_unsigned: true }}
  problem_delay_ms: 300
source_store: {{ type: persistent }}
rate_limits: {{ tenants: {{ acme: {{ max_queue: 1 }} }} }}\n",
        example(&chat, &pager), broken.address, plain.address
    );
    let mut node = Node::start_as(plain.address, &[], &settings, "");
    let source =
        json!({ "name": "pay", "verify": "none", "sinks": [{ "type": "log", "paused": true }] });
    assert_eq!(
        node.order("POST", "/v1/tenants/acme/sources", &source).0,
        201
    );
    node.post("acme/pay", &json!({}));
    let about = |sink: &Sink, text: &str| {
        Vec::from_iter(
            bodies(sink)
                .into_iter()
                .filter(|body| body.to_string().contains(text)),
        )
    };
    node.until("the notifications", || {
        about(&chat, "acme").len() == 2 && about(&pager, "acme").len() == 1
    });
    node.until("the failure", || {
        problem(&node, "notification_failing")["id"] == "notification_failing:broken"
    });
    node.until("a retry", || about(&broken, "sink_paused").len() > 1);
    let attempts = about(&broken, "sink_paused");
    assert_eq!(attempts[0], attempts[1]);
    let backlog = r#"ankusa_sink_backlog{tenant="acme",source_id="acme/pay",sink="log"} 1"#;
    for line in [
        r#"ankusa_problems{code="tenant_at_quota",severity="error"} 1"#,
        r#"ankusa_problems{code="notification_failing",severity="warning"} 1"#,
        r#"ankusa_ingest_requests_total{tenant="acme",source_id="acme/pay",outcome="committed"} 1"#,
        r#"ankusa_tenant_accepted_total{tenant="acme"} 1"#,
        r#"ankusa_tenant_backlog{tenant="acme"} 1"#,
        backlog,
    ] {
        until_scraped(&node, line);
    }

    node.stop();
    edit(&node, "max_queue: 1", "max_queue: 9");
    node.child = node.run_again();
    node.until("the end of the problem", || {
        about(&pager, "acme").len() == 2 && about(&chat, "max_queue").len() == 2
    });
    let pages = about(&pager, "acme");
    assert_eq!(
        [&pages[0]["event_action"], &pages[1]["event_action"]],
        ["trigger", "resolve"]
    );
    assert!(
        pages
            .iter()
            .all(|page| page["dedup_key"] == "tested/tenant_at_quota:acme")
    );
    until_scraped(&node, backlog);
    assert_eq!(
        [
            about(&chat, "is paused").len(),
            about(&chat, "broken").len()
        ],
        [1, 0]
    );
    assert!(
        about(&plain, "io.ankusa.problem").is_empty()
            && !about(&plain, "source.created").is_empty()
    );
    assert!(about(&broken, "source.created").is_empty());
}

#[test]
fn a_test_reaches_the_sinks_and_a_mistyped_pattern_is_named() {
    use crate::commands::expect;
    let [chat, pager] = [404, 202].map(Sink::start);
    let node = Node::start_as(free_port(), &[], &example(&chat, &pager), "");
    expect(&node, "status --test-notification pager", 0, &["delivered"]);
    let actions = Vec::from_iter(
        bodies(&pager)
            .iter()
            .map(|page| page["event_action"].clone()),
    );
    assert_eq!(actions, ["trigger", "resolve"]);
    expect(&node, "status --test-notification", 1, &["failed", "404"]);
    edit(&node, "[io.ankusa.problem.*]", "[io.ankusa.problems.*]");
    expect(
        &node,
        "check-config --strict",
        0,
        &["note: ", "lifecycle.sinks[0].events", "matches no event"],
    );
    node.reload();
    expect(
        &node,
        "status --test-notification chat",
        1,
        &["io.ankusa.problem.*"],
    );
}
