//! Requests with a known key and a different body or URL.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::send;
use crate::commands::{expect, json_of};
use crate::harness::*;
use crate::reload::{edit, problem};

const SETTINGS: &str = "wal: { segment_bytes: 2 MiB }\nsource_store: { type: persistent }\n";

pub(super) fn count(node: &Node, source: &str) -> f64 {
    node.metric(&format!(
        "ankusa_source_dedupe_mismatches_total{{source_id=\"{source}\"}}"
    ))
}

fn event(state: &str) -> Value {
    json!({ "id": "p1", "state": state })
}

/// A node whose sources deliver to `sink`. Each source is a name and its keys.
fn start(sink: &Sink, settings: &str, sources: &[(&str, &str)]) -> Node {
    let source = |(name, keys): &(&str, &str)| {
        let url = format!("http://{}/{name}", sink.address);
        format!(
            "  {name}: {{ verify: none, {keys}, sinks: [{{ type: http, url: '{url}', allow_unsigned: true }}] }}\n"
        )
    };
    let sources = String::from_iter(sources.iter().map(source));
    Node::start_as(sink.address, &[], settings, &sources)
}

/// The idempotency keys of the deliveries, once nothing waits.
fn delivered(node: &Node, sink: &Sink) -> Vec<String> {
    node.until("the deliveries", || {
        let status = node.get("/v1/status").1;
        let mut sinks = status["sinks"].as_array().unwrap().iter();
        sinks.all(|sink| sink["waiting"] == 0)
    });
    let key = |(head, _): &(String, Vec<u8>)| {
        assert!(!head.contains("x-ankusa-mismatch") && !head.contains("x-ankusa-released"));
        let rest = head.split("x-ankusa-idempotency-key: ").nth(1).unwrap();
        rest.lines().next().unwrap().to_owned()
    };
    sink.seen.lock().unwrap().iter().map(key).collect()
}

fn kept(node: &Node) -> usize {
    let letters = node.get("/v1/dlq?status=mismatch").1;
    let letters = letters["items"].as_array().unwrap();
    assert!(letters.iter().all(|letter| letter["reason"] == "mismatch"));
    letters.len()
}

/// Runs a replay to its end, and returns the number of hooks that it has sent.
fn replay(node: &Node, job: &Value) -> Value {
    let (status, job) = node.order("POST", "/v1/replays", job);
    assert_eq!(status, 201, "{job}");
    let path = format!("/v1/replays/{}", job["id"].as_str().unwrap());
    node.until_is(&path, "/state", "done");
    node.get(&path).1["moved"].take()
}

#[test]
fn a_different_event_is_kept_once_and_sent_by_the_advised_command_under_its_own_key() {
    let sink = Sink::start(200);
    let keys = "tenant: acme, dedupe: { json: id }, retry: { on_duplicate: true }";
    let mut node = start(&sink, SETTINGS, &[("pay", keys)]);
    let first = node.post("pay", &event("paid"));
    assert_eq!(delivered(&node, &sink), ["acme:pay:p1"]);
    node.stop();
    node.start_again(&[]);
    assert_eq!(node.post("pay", &event("paid")), first);
    assert!(problem(&node, "dedupe_mismatch").is_null());

    let refund = node.post("pay", &event("refunded"));
    assert_ne!(refund, first);
    assert_eq!(node.post("pay", &event("refunded")), refund);
    assert_eq!(count(&node, "pay"), 1.0);
    node.until_logged("is kept as a dead letter");
    node.kill();
    node.start_again(&[]);
    assert_eq!(node.post("pay", &event("refunded")), refund);
    assert_eq!(replay(&node, &json!({ "kind": "dlq" })), 0);
    assert_eq!((kept(&node), delivered(&node, &sink).len()), (1, 1));
    assert!(problem(&node, "dead_letters").is_null());
    expect(&node, "report --check", 1, &["dead"]);

    let advised = "replay start --tenant acme --source pay --status mismatch";
    let found = problem(&node, "dedupe_mismatch").to_string();
    assert!(found.contains(advised), "{found}");
    expect(&node, &format!("{advised} --yes"), 0, &[]);
    node.until("the replay", || kept(&node) == 0);
    let keys = delivered(&node, &sink);
    assert!(
        keys.len() == 2 && keys[1].starts_with("acme:pay:p1:mismatch:"),
        "{keys:?}"
    );
    assert!(problem(&node, "dedupe_mismatch").is_null());
}

#[test]
fn one_byte_of_a_large_body_is_a_mismatch_and_the_advised_purge_deletes_it() {
    let sink = Sink::start(200);
    let node = start(&sink, SETTINGS, &[("pay", "dedupe: { json: id }")]);
    let padding = "x".repeat(400_000);
    for middle in ["a", "b"] {
        let body = event(&[&padding, middle, &padding].concat()).to_string();
        assert_eq!(send(&node, "pay", body.as_bytes()).0, 201);
    }
    let advised = "dlq purge --source pay --status mismatch";
    let found = problem(&node, "dedupe_mismatch").to_string();
    assert!(found.contains(advised), "{found}");
    expect(&node, &format!("{advised} --yes"), 0, &[]);
    assert!(problem(&node, "dedupe_mismatch").is_null());
    assert_eq!(delivered(&node, &sink).len(), 1);
}

#[test]
fn a_source_that_ignores_mismatches_discards_them() {
    let sink = Sink::start(200);
    let sources = [
        ("quiet", "dedupe: { json: id, on_mismatch: ignore }"),
        ("stripe", "dedupe: stripe"),
    ];
    let node = start(&sink, SETTINGS, &sources);
    for (source, _) in sources {
        let id = node.post(source, &event("paid"));
        assert_eq!(node.post(source, &event("refunded")), id);
    }
    assert_eq!(node.metric("ankusa_dedupe_mismatches_total"), 0.0);
    assert_eq!((kept(&node), delivered(&node, &sink).len()), (0, 2));
}

/// Whether a source with `keys` discards a request with a known key and another body.
fn discards_a_changed_retry(keys: &str) -> bool {
    let source = format!("  pay: {{ {keys}, sinks: [{{ type: log }}] }}\n");
    let node = Node::start_as(free_port(), &[], SETTINGS, &source);
    let printed = expect(&node, "print-config", 0, &[]);
    printed.contains(r#"on_mismatch: "ignore""#)
}

#[test]
fn a_key_that_equals_that_of_the_preset_keeps_its_rule_for_mismatches() {
    let stripe = "provider: stripe, secret: whsec_8fj3k29dk3l1m4n5";
    let verified = "verify: { type: stripe, secret: whsec_8fj3k29dk3l1m4n5 }";
    let paddle = "provider: paddle, secret: pdl_8fj3k29dk3l1m4n5";
    for (source, dedupe, expected) in [
        (stripe, "{ json: id }", true),
        (verified, "{ json: id }", true),
        (paddle, "{ json: event_id }", true),
        (stripe, "{ json: id, on_mismatch: warn }", false),
        (paddle, "{ json: event_id, on_mismatch: warn }", false),
        (stripe, "{ json: data.object.id }", false),
        (paddle, "{ json: data.id }", false),
        ("verify: none", "{ json: id }", false),
    ] {
        let keys = format!("{source}, dedupe: {dedupe}");
        assert_eq!(discards_a_changed_retry(&keys), expected, "{keys}");
    }
}

#[test]
fn a_redacted_resend_from_gitlab_is_a_duplicate() {
    let source = "  git: { provider: gitlab, secret: 8fj3k29dk3l1m4n5, sinks: [{ type: log }] }\n";
    let node = Node::start_as(free_port(), &[], SETTINGS, source);
    let headers = "x-gitlab-token: 8fj3k29dk3l1m4n5\r\nidempotency-key: 7c1e\r\n";
    let [first, resent] = ["a@example.com", "[REDACTED]"].map(|email| {
        let body = json!({ "user_email": email }).to_string();
        post_to(node.ingest, "/webhooks/git", headers, body.as_bytes())
    });
    assert_eq!((first.0 / 100, resent.0 / 100), (2, 2));
    assert_eq!(kept(&node), 0);
}

#[test]
fn a_managed_source_is_named_and_can_ignore_mismatches() {
    let node = Node::start_as(free_port(), &[], SETTINGS, "");
    let mut source = json!({
        "name": "pay", "verify": "none", "dedupe": { "json": "id" }, "sinks": [{ "type": "log" }],
    });
    assert_eq!(node.order("POST", "/v1/tenants/b/sources", &source).0, 201);
    for state in ["paid", "refunded"] {
        node.post("b/pay", &event(state));
    }
    let series = r#"ankusa_source_dedupe_mismatches_total{tenant="b",source_id="b/pay"}"#;
    assert_eq!(node.metric(series), 1.0);
    assert!(
        problem(&node, "dedupe_mismatch")
            .to_string()
            .contains("source b/pay ")
    );

    source["dedupe"]["on_mismatch"] = "ignore".into();
    let (status, answer) = node.order("PUT", "/v1/tenants/b/sources/pay", &source);
    assert_eq!(status, 200, "{answer}");
    node.post("b/pay", &event("disputed"));
    assert_eq!((node.metric(series), kept(&node)), (1.0, 1));
}

#[test]
fn a_search_or_the_archive_sends_a_mismatch_only_by_its_id() {
    let sink = Sink::start(200);
    let settings = format!(
        "{SETTINGS}archive: {{ store: {{ type: local, root: ./archive }}, roll_ms: 100 }}\n"
    );
    let node = start(&sink, &settings, &[("pay", "dedupe: { json: id }")]);
    let [_, refund] = ["paid", "refunded"].map(|state| node.post("pay", &event(state)));
    delivered(&node, &sink);
    let refunds = || {
        let keys = delivered(&node, &sink);
        keys.iter().filter(|key| key.contains(":mismatch:")).count()
    };
    for kind in ["archive", "events"] {
        assert_eq!(
            replay(&node, &json!({ "kind": kind, "source": "pay", "since": 0 })),
            1
        );
        assert_eq!((kept(&node), refunds()), (1, 0), "{kind}");
    }
    // The first takes the dead letter, and the second a copy from the archive.
    for (kind, sent) in [("events", 1), ("archive", 2)] {
        assert_eq!(replay(&node, &json!({ "kind": kind, "ids": [&refund] })), 1);
        assert_eq!((kept(&node), refunds()), (0, sent), "{kind}");
    }
}

#[test]
fn retries_that_all_differ_leave_half_of_the_store_and_of_the_quota_to_other_hooks() {
    let store = "wal: { segment_bytes: 2 MiB, max_live_hooks: 1000 }\n";
    let quota = format!("{SETTINGS}rate_limits: {{ default: {{ max_queue: 20 }} }}\n");
    for (settings, half) in [(store, 500), (&quota, 10)] {
        let sink = Sink::start(200);
        let sources = [
            ("pay", "dedupe: { json: id }"),
            ("other", "dedupe: { json: id }"),
        ];
        let node = start(&sink, settings, &sources);
        let retry = |n: usize| send(&node, "pay", event(&n.to_string()).to_string().as_bytes()).0;
        let accepted = (0..2 * half).take_while(|n| retry(*n) == 201).count();
        assert!((half - 2..=half + 2).contains(&accepted), "{accepted}");
        assert_eq!([retry(2 * half), retry(1)], [503, 201]);
        node.post("other", &event("paid"));
    }
}

#[test]
fn mismatches_leave_the_whole_quota_to_other_hooks() {
    let sink = Sink::start(200);
    let quota = format!("{SETTINGS}rate_limits: {{ default: {{ max_queue: 20 }} }}\n");
    let node = start(&sink, &quota, &[("pay", "dedupe: { json: id }")]);
    let retry = |n: usize| send(&node, "pay", event(&n.to_string()).to_string().as_bytes()).0;
    assert!((0..20).take_while(|n| retry(*n) == 201).count() >= 9);
    assert_eq!(delivered(&node, &sink).len(), 1);
    expect(&node, "sink pause --source app --sink out", 0, &[]);
    let accepted = (0..30).take_while(|_| send(&node, "app", b"{}").0 == 201);
    assert_eq!(accepted.count(), 20);
}

#[test]
fn a_changed_resend_revives_the_first_hook_and_its_purge_fails_no_check() {
    let sink = Sink::start(422);
    let keys = "dedupe: { json: id }, retry: { on_duplicate: true }";
    let node = start(&sink, SETTINGS, &[("pay", keys)]);
    node.post("pay", &event("first"));
    node.until_is("/v1/dlq", "/total", 1);
    sink.status.store(200, Ordering::SeqCst);
    node.post("pay", &event("second"));
    node.until("the first hook", || sink.ids().count() == 2);
    assert_eq!(
        sink.seen.lock().unwrap()[1].1,
        event("first").to_string().as_bytes()
    );
    assert_eq!((delivered(&node, &sink).len(), kept(&node)), (2, 1));

    expect(
        &node,
        "dlq purge --source pay --status mismatch --yes",
        0,
        &[],
    );
    expect(&node, "report --check --strict", 0, &[]);
}

#[test]
fn an_erasure_fails_until_the_mismatches_of_its_hook_are_named() {
    let sink = Sink::start(200);
    let node = start(&sink, SETTINGS, &[("pay", "dedupe: { json: id }")]);
    let [first, retry] = ["first", "second"].map(|state| node.post("pay", &event(state)));
    let other = [1, 2].map(|n| node.post("pay", &json!({ "id": "p2", "n": n })));
    for _ in 0..2 {
        let text = expect(&node, &format!("hook erase {first} --yes"), 1, &[&retry]);
        assert!(!text.contains(&other[1]), "{text}");
    }
    assert_eq!(kept(&node), 2);
    expect(&node, &format!("hook erase {first} {retry} --yes"), 0, &[]);
    assert_eq!(kept(&node), 1);
}

#[test]
fn an_erasure_names_the_mismatches_in_each_tenant_of_its_hooks() {
    let sink = Sink::start(200);
    let sources = [
        ("a", "tenant: acme, dedupe: { json: id }"),
        ("b", "tenant: globex, dedupe: { json: id }"),
    ];
    let node = start(&sink, SETTINGS, &sources);
    let [[a, retry_a], [b, retry_b]] =
        ["a", "b"].map(|source| ["first", "second"].map(|state| node.post(source, &event(state))));
    let text = expect(&node, &format!("hook erase {a} --yes"), 1, &[&retry_a]);
    assert!(!text.contains(&retry_b), "{text}");
    let both = format!("hook erase {a} {b} --yes");
    expect(&node, &both, 1, &[&retry_a, &retry_b]);
}

#[test]
fn without_a_wal_a_mismatch_is_refused() {
    let sink = Sink::start(200);
    let node = start(
        &sink,
        "wal: { type: none }\n",
        &[("pay", "dedupe: { json: id }")],
    );
    let post = |state| send(&node, "pay", event(state).to_string().as_bytes()).0;
    assert_eq!(["paid", "refunded", "paid"].map(post), [201, 503, 201]);
    assert_eq!(sink.ids().count(), 1);
}

#[test]
fn another_sub_path_is_delivered_and_another_query_is_kept_unless_per_url_decides() {
    let sink = Sink::start(200);
    let node = start(
        &sink,
        SETTINGS,
        &[("pay", "sub_paths: true, dedupe: { json: id }")],
    );
    let urls = ["", "/created", "/paid", "/paid?retry_count=1"];
    // The setting, and then the hooks that are delivered and kept.
    for (at, (per_url, expected)) in [
        ("", (3, 1)),
        (", per_url: true", (7, 1)),
        (", per_url: false", (8, 1)),
    ]
    .into_iter()
    .enumerate()
    {
        edit(&node, "{ json: id }", &format!("{{ json: id{per_url} }}"));
        node.reload();
        for url in [urls, urls].concat() {
            node.post(&format!("pay{url}"), &json!({ "id": at }));
        }
        assert_eq!(
            (delivered(&node, &sink).len(), kept(&node)),
            expected,
            "{per_url}"
        );
        edit(&node, &format!("{{ json: id{per_url} }}"), "{ json: id }");
    }
    assert!(delivered(&node, &sink).contains(&"default:pay:0".into()));
}

#[test]
fn a_resend_by_key_leaves_out_the_mismatches_of_that_key() {
    let sink = Sink::start(200);
    let node = start_with_archive(&sink, "dedupe: { json: id }");
    for state in ["authorised", "refunded"] {
        node.post("pay", &event(state));
    }
    assert_eq!(delivered(&node, &sink).len(), 1);
    expect(
        &node,
        "hook resend --source pay --key p1 --yes --wait",
        0,
        &[],
    );
    let keys = delivered(&node, &sink);
    assert!(keys.len() == 2 && keys[0] == keys[1], "{keys:?}");
}

fn start_with_archive(sink: &Sink, keys: &str) -> Node {
    let archive = "archive: { store: { type: local, root: ./archive }, roll_ms: 100 }\n";
    start(sink, &format!("{SETTINGS}{archive}"), &[("pay", keys)])
}

#[test]
fn a_mismatch_that_no_sink_wants_is_reported() {
    let sink = Sink::start(200);
    let node = start_with_archive(&sink, "dedupe: { json: id }");
    edit(
        &node,
        "type: http,",
        "type: http, when: \"body.state == 'authorised'\",",
    );
    node.reload();
    node.post("pay", &event("authorised"));
    let unwanted = node.post("pay", &event("refunded"));
    let problem = problem(&node, "dedupe_mismatch").to_string();
    assert!(problem.contains(&unwanted), "{problem}");
}

#[test]
fn a_mismatch_that_is_refused_without_a_wal_is_reported() {
    let sink = Sink::start(200);
    let node = start(
        &sink,
        "wal: { type: none }\n",
        &[("pay", "dedupe: { json: id }")],
    );
    let statuses = ["authorised", "refunded"]
        .map(|state| send(&node, "pay", event(state).to_string().as_bytes()).0);
    assert_eq!(statuses, [201, 503]);
    let problem = problem(&node, "dedupe_mismatch").to_string();
    assert!(problem.contains("got 503"), "{problem}");
}

#[test]
fn a_purge_or_a_replay_by_a_filter_counts_a_mismatch_apart_and_leaves_it() {
    let sink = Sink::start(422);
    let node = start_with_archive(&sink, "dedupe: { json: id }");
    let [_, refund] = ["paid", "refunded"].map(|state| node.post("pay", &event(state)));
    node.until_is("/v1/dlq", "/total", 2);
    for kind in ["dlq", "events", "archive"] {
        let request = json!({ "kind": kind, "source": "pay", "dry_run": true });
        // Each core archives its own hooks, so either hook can be the first in the archive.
        let counts = node.until_some("both hooks", || {
            let count = node.order("POST", "/v1/replays", &request).1;
            let counts =
                ["matched", "mismatches", "skipped"].map(|key| count[key].as_u64().unwrap_or(0));
            (counts.iter().sum::<u64>() >= 2).then_some(counts)
        });
        assert_eq!(counts, [1, 1, 0], "{kind}");
    }
    let note = "leaves out 1 mismatch;";
    expect(&node, "replay start --dry-run", 0, &[note, "1 dead letter"]);
    expect(&node, "dlq purge --all --yes", 0, &[note, "Purged 1 dead"]);
    let (_, done) = node.order("POST", "/v1/dlq/purge", &json!({ "source": "pay" }));
    assert_eq!([&done["purged"], &done["mismatches"]], [0, 1]);
    expect(&node, "replay start --since 1h", 1, &["only mismatches"]);
    assert_eq!((kept(&node), sink.ids().count()), (1, 1));
    expect(&node, &format!("dlq purge --id {refund} --yes"), 0, &[]);
    assert_eq!(kept(&node), 0);
}

#[test]
fn a_purge_of_the_reference_api_leaves_a_mismatch() {
    let sink = Sink::start(422);
    let settings = format!("{SETTINGS}compat: reference\n");
    let node = start(&sink, &settings, &[("pay", "dedupe: { json: id }")]);
    for state in ["paid", "refunded"] {
        node.post("pay", &event(state));
    }
    node.until_is("/v1/dlq", "/total", 2);
    let (_, done) = node.call(node.admin, "DELETE", "/v1/dlq?all=true", None);
    assert!(done.contains(r#""deleted":1,"#), "{done}");
    assert_eq!(node.get("/v1/dlq").1["entries"][0]["reason"], "mismatch");
}

#[test]
fn a_release_and_a_resend_say_how_many_hooks_are_mismatches() {
    let sink = Sink::start(200);
    let node = start_with_archive(&sink, "dedupe: { json: id }");
    let open = "pay: { verify: none";
    let closed =
        "pay: { verify: { type: github, secret: sixteen-byte-key }, on_verify_failure: quarantine";
    node.post("pay", &event("paid"));
    edit(&node, open, closed);
    node.reload();
    for body in [event("refunded"), json!({ "id": "p2" })] {
        assert_eq!(send(&node, "pay", body.to_string().as_bytes()).0, 202);
    }
    edit(&node, closed, open);
    node.reload();
    for (command, moved) in [("quarantine release", 1), ("hook resend --yes", 2)] {
        let job = json_of(&node, &format!("{command} --source pay --wait"));
        let counts = ["moved", "mismatches", "skipped"].map(|key| &job[key]);
        assert_eq!(counts, [moved, 1, 0], "{job}");
        delivered(&node, &sink);
    }
    assert_eq!((kept(&node), sink.ids().count()), (1, 4));
}

#[test]
fn a_mismatch_names_its_first_hook_and_a_search_selects_it_by_its_status() {
    let sink = Sink::start(200);
    let node = start_with_archive(&sink, "dedupe: { json: id }");
    expect(&node, "sink pause --source pay", 0, &[]);
    let [first, refund] = ["paid", "refunded"].map(|state| node.post("pay", &event(state)));
    expect(&node, &format!("hook cancel {first} --yes"), 0, &[]);
    expect(&node, "sink resume --source pay", 0, &[]);
    let found = |status: &str| {
        let page = node.get(&format!("/v1/events?status={status}")).1;
        let items = page["items"].as_array().unwrap().iter();
        Value::from_iter(items.map(|item| json!([item["id"], item["mismatch"]])))
    };
    assert_eq!(found("mismatch"), json!([[refund, true]]));
    assert_eq!(found("cancelled"), json!([[first, null]]));
    let history = format!("/v1/hooks/{refund}/history?body=true");
    assert_eq!(node.get(&history).1["mismatch_of"], first);

    expect(&node, "hook resend --status mismatch --yes --wait", 0, &[]);
    assert_eq!(
        (delivered(&node, &sink).len(), found("mismatch")),
        (1, json!([]))
    );
    node.until("the archived copy", || {
        node.get(&history).1["object"].is_string()
    });
    assert_eq!(node.get(&history).1["mismatch_of"], first);
}
