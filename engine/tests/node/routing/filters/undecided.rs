//! A filter that cannot be evaluated neither skips a hook nor lets it through.

use super::*;
use crate::reload::problem;
use crate::routing::batches::{bodies, start_with};

const ACME: &str = r#"when: "body.customer == 'acme'""#;
/// Reads a field of a list if `customer` is one, which is an error.
const FRAGILE: &str = r#"when: "body.customer.name == 'acme'""#;
const CORRECTED: &str = r#"when: "body.customer[0].name == 'acme'""#;

/// Posts a hook of acme and one of another customer, for both of which `FRAGILE` fails.
fn post_both(node: &Node) -> [String; 2] {
    ["acme", "other"].map(|name| node.post("pay", &json!({ "customer": [{ "name": name }] })))
}

#[test]
fn a_whole_batch_is_a_dead_letter_until_a_replay_can_split_it() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: events", ACME);
    let events = json!([{ "customer": "acme" }, { "customer": "other" }]);
    node.post(
        "pay",
        &json!({ "events": events, "warnings": [{ "code": 1 }] }),
    );
    until_dead(&node, 1);
    assert_eq!(node.get("/v1/dlq").1["items"][0]["reason"], "filter");
    replay_dead(&node, 1);
    assert_received(&sink, "out", &[]);

    edit(
        &node,
        "split: events",
        "split: { json: [events, '!warnings'] }",
    );
    node.reload();
    expect(&node, "replay start --source pay --status filter", 0, &[]);
    until_finished(&node);
    assert_eq!(bodies(&sink, "out"), [events[0].to_string()]);
}

#[test]
fn a_corrected_filter_applies_to_the_dead_letters_and_to_the_backlog() {
    let sink = Sink::start(200);
    let keys = format!("{FRAGILE}, paused: false");
    let mut node = start(&sink, &[http_sink(&sink, "out", &keys)]);
    let [dead, _] = post_both(&node);
    until_dead(&node, 2);
    edit(&node, "paused: false", "paused: true");
    node.reload();
    let [waiting, _] = post_both(&node);

    node.stop();
    edit(&node, &keys.replace("false", "true"), CORRECTED);
    node.start_again(&[]);
    until_dead(&node, 3);
    assert_received(&sink, "out", &[&waiting]);
    replay_dead(&node, 2);
    assert_received(&sink, "out", &[&waiting, &dead]);
}

#[test]
fn a_replay_from_the_archive_passes_no_filter_that_fails() {
    let sink = Sink::start(200);
    let node = start(&sink, &[http_sink(&sink, "out", "when: body.nothing")]);
    let [own, _] = post_both(&node);
    until_finished(&node);
    edit(&node, "when: body.nothing", FRAGILE);
    node.reload();
    let now_ms = node.get("/v1/status").1["now"].as_u64().unwrap();
    let job = json!({ "kind": "archive", "since": now_ms - 3_600_000, "until": now_ms });
    finish(&node, &start_job(&node, &job));
    until_dead(&node, 2);
    assert_received(&sink, "out", &[]);

    edit(&node, FRAGILE, CORRECTED);
    node.reload();
    replay_dead(&node, 1);
    assert_received(&sink, "out", &[&own]);
}

#[test]
fn a_recovery_from_the_intake_log_passes_no_filter_that_failed() {
    let sink = Sink::start(200);
    let settings = DUAL.to_owned() + ARCHIVE;
    let source = source("", &[http_sink(&sink, "out", FRAGILE)]);
    let mut node = Node::start_as(sink.address, &[], &settings, &source);
    node.ask(&["backup", "now"]);
    let [own, _] = post_both(&node);
    until_dead(&node, 2);
    node.lose_disk();
    edit(&node, FRAGILE, CORRECTED);
    node.start_again(&[]);
    until_dead(&node, 1);
    assert_received(&sink, "out", &[&own]);
}

#[test]
fn a_filter_that_first_fails_on_a_backlog_is_passed_only_by_a_match() {
    for job in [
        json!({ "kind": "dlq" }),
        json!({ "kind": "dlq", "source": "pay", "sink": "out", "to_sink": "new" }),
    ] {
        let sink = Sink::start(200);
        let mut node = start(&sink, &[http_sink(&sink, "out", "paused: true")]);
        let [own, _] = post_both(&node);
        node.stop();
        edit(&node, "paused: true", FRAGILE);
        node.start_again(&[]);
        until_dead(&node, 2);

        let name = job["to_sink"].as_str().unwrap_or("out");
        edit(
            &node,
            &http_sink(&sink, "out", FRAGILE),
            &http_sink(&sink, name, CORRECTED),
        );
        node.reload();
        finish(&node, &start_job(&node, &job));
        until_dead(&node, 1);
        assert_received(&sink, name, &[&own]);
    }
}

#[test]
fn a_move_to_another_sink_passes_its_filter_only_by_a_match() {
    let sink = Sink::start(200);
    let node = start(&sink, &[http_sink(&sink, "old", FRAGILE)]);
    let [own, _] = post_both(&node);
    until_dead(&node, 2);
    let [old, new] =
        [("old", FRAGILE), ("new", CORRECTED)].map(|(name, keys)| http_sink(&sink, name, keys));
    edit(&node, &old, &new);
    node.reload();
    let job = json!({ "kind": "dlq", "source": "pay", "sink": "old", "to_sink": "new" });
    finish(&node, &start_job(&node, &job));
    until_dead(&node, 1);
    assert_received(&sink, "new", &[&own]);
}

#[test]
fn such_a_hook_supersedes_none_that_has_matched() {
    let sink = Sink::start(200);
    let keys = format!("{FRAGILE}, debounce: 1h");
    let mut node = start_with(&sink, "", "verify: none, group_by: body.order", &keys);
    let matched = node.post(
        "pay",
        &json!({ "order": 1, "customer": { "name": "acme" } }),
    );
    node.post(
        "pay",
        &json!({ "order": 1, "customer": [{ "name": "other" }] }),
    );
    node.until_is("/v1/status", "/queue/dead", 1);
    node.stop();
    edit(&node, "debounce: 1h", "paused: false");
    node.start_again(&[]);
    until_dead(&node, 1);
    assert_received(&sink, "out", &[&matched]);
}

#[test]
fn without_a_wal_the_request_gets_503() {
    let sink = Sink::start(200);
    let sinks = [http_sink(&sink, "out", FRAGILE)];
    let source = source("verify: none, on_no_match: discard", &sinks);
    let node = Node::start_as(sink.address, &[], "wal: { type: none }\n", &source);
    let (status, _) = post_raw(&node, "pay", "", br#"{"customer":[{"name":"other"}]}"#);
    assert_eq!((status, sink.hits.load(Ordering::SeqCst)), (503, 0));
    node.until_metric(
        r#"ankusa_sink_filter_results_total{source_id="pay",sink="out",result="error"}"#,
        1.0,
    );
}

#[test]
fn a_decision_without_a_type_passes_only_the_events_of_the_sink_that_answers_it() {
    let sink = Sink::start(200);
    let keys = "events: [paid], decisions: body.command, reply_timeout_ms: 10s";
    let sinks = [("audit", "events: [paid]"), ("handler", keys), ("all", "")];
    let node = start(
        &sink,
        &sinks.map(|(name, keys)| http_sink(&sink, name, keys)),
    );
    assert_eq!(
        post_raw(&node, "pay", "", br#"{"command":"/deploy"}"#).0,
        200
    );
    until_dead(&node, 0);
    assert_eq!(
        sinks.map(|(name, _)| requests(&sink, name).len()),
        [0, 1, 1]
    );

    node.until_is("/v1/status", "/store/hooks", 0);
    finish(&node, &start_job(&node, &json!({ "kind": "archive" })));
    until_dead(&node, 0);
    assert_eq!(
        sinks.map(|(name, _)| requests(&sink, name).len()),
        [0, 1, 2]
    );
}

#[test]
fn a_decision_with_an_unreadable_body_is_a_dead_letter_at_the_other_sinks() {
    let sink = Sink::start(200);
    let keys = "events: [paid], decisions: query.ask, reply_timeout_ms: 10s";
    let sinks = [("audit", "events: [paid]"), ("handler", keys)];
    let node = start(
        &sink,
        &sinks.map(|(name, keys)| http_sink(&sink, name, keys)),
    );
    let gzip = "content-encoding: gzip\r\n";
    assert_eq!(
        post_raw(&node, "pay?ask=1", gzip, b"\x1f\x8b\x08 cut").0,
        200
    );
    until_dead(&node, 1);
    assert_eq!(sinks.map(|(name, _)| requests(&sink, name).len()), [0, 1]);
}

#[test]
fn the_commands_of_dlq_causes_deliver_the_hooks_that_match_and_delete_only_the_others() {
    let sink = Sink::start(200);
    let node = start(&sink, &[http_sink(&sink, "out", FRAGILE)]);
    let [own, _] = post_both(&node);
    until_dead(&node, 2);
    edit(&node, FRAGILE, CORRECTED);
    node.reload();
    let advice = expect(&node, "dlq causes", 0, &[]);
    let commands = advice
        .lines()
        .filter_map(|line| line.trim().strip_prefix("ankusa "));
    // `expect` adds the configuration file.
    let commands = Vec::from_iter(commands.map(|line| line.split(" --config").next().unwrap()));
    let [replay, purge] = commands[..] else {
        panic!("{advice}");
    };
    expect(&node, &format!("{replay} --yes --wait"), 0, &[]);
    until_dead(&node, 1);
    expect(&node, &format!("{purge} --yes"), 0, &["Purged 1 dead"]);
    assert_received(&sink, "out", &[&own]);
}

#[test]
fn a_backlog_does_not_keep_such_a_hook_from_the_other_sinks() {
    let sink = Sink::start(200);
    let settings = format!("rate_limits: {{ default: {{ max_queue: 10 }} }}\n{DISK}{ARCHIVE}");
    let sinks = [
        http_sink(&sink, "out", FRAGILE),
        http_sink(&sink, "all", ""),
    ];
    let node = Node::start_as(sink.address, &[], &settings, &source("", &sinks));
    for stored in 1..=9 {
        node.post("pay", &json!({ "customer": [stored] }));
        until_dead(&node, stored);
    }
    assert_eq!(requests(&sink, "all").len(), 9);
}

#[test]
fn such_dead_letters_do_not_pause_a_replay() {
    let sink = Sink::start(422);
    let node = start(&sink, &[http_sink(&sink, "out", FRAGILE)]);
    for n in 0..100 {
        node.post("pay", &json!({ "customer": [n] }));
    }
    node.post("pay", &json!({ "customer": { "name": "acme" } }));
    until_dead(&node, 101);
    assert!(problem(&node, "sink_rejecting").is_null());
    sink.status.store(200, Ordering::SeqCst);
    replay_dead(&node, 100);
}

#[test]
fn a_filter_with_unreadable_text_after_a_string_fails_the_check_but_not_the_start() {
    const CUT: &str = r#"when: "body.type != 'x' && body.other""#;
    let sink = Sink::start(200);
    let node = start(&sink, &[http_sink(&sink, "out", CUT)]);
    let check = binary()
        .args(["check-config", "--config"])
        .arg(node.file())
        .output()
        .unwrap();
    let printed = String::from_utf8([check.stdout, check.stderr].concat()).unwrap();
    assert!(!check.status.success(), "{printed}");
    assert!(
        printed.contains("write `and` in place of `&&`"),
        "{printed}"
    );

    let [own, _] = post_both(&node);
    until_dead(&node, 2);
    assert_received(&sink, "out", &[]);
    edit(&node, CUT, CORRECTED);
    node.reload();
    assert!(problem(&node, "expression_invalid").is_null());
    replay_dead(&node, 1);
    assert_received(&sink, "out", &[&own]);
}

#[test]
fn with_an_invalid_rule_for_decisions_only_the_handler_answers() {
    let sink = Sink::start(500);
    let keys = r#"decisions: "body.type == 'ask';", reply_timeout_ms: 10s"#;
    let node = start(&sink, &[http_sink(&sink, "handler", keys)]);
    assert_eq!(post_raw(&node, "pay", "", br#"{"type":"ask"}"#).0, 500);
}

#[test]
fn the_status_names_each_invalid_expression_of_a_source_and_of_the_lifecycle_sinks() {
    let sink = Sink::start(200);
    let valid = http_sink(&sink, "valid", ACME);
    for key in ["when", "transform", "decisions", "success_when"] {
        let mut keys = format!(r#"{key}: "body.a == 'x';""#);
        if key == "decisions" {
            keys += ", reply_timeout_ms: 10s";
        }
        let node = start(&sink, &[valid.clone(), http_sink(&sink, "out", &keys)]);
        let found = problem(&node, "expression_invalid");
        let named = format!("source pay fail for every hook: sinks[1].{key}.");
        assert!(found.to_string().contains(&named), "{found}");
    }
    let settings = r#"lifecycle: { sinks: [{ type: log, when: "body.type == 'x';" }] }"#;
    let node = start_with(&sink, &format!("{settings}\n"), "verify: none", ACME);
    let found = problem(&node, "expression_invalid");
    let named = "lifecycle fail for every event: sinks[0].when.";
    assert!(found.to_string().contains(named), "{found}");
}
