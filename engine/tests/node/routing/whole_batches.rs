//! Requests that `split` stores whole, and other bodies of an unexpected shape.

use super::batches::{bodies, bounces, start_with};
use super::filters::until_dead;
use super::*;
use crate::commands::expect;
use crate::reload::problem;

const WHEN: &str = r#"when: "body.type == 'bounce'""#;

#[test]
fn no_filter_on_the_body_passes_a_whole_batch_and_no_debounce_drops_one() {
    let sink = Sink::start(200);
    let sinks = [
        ("when", WHEN),
        ("events", "events: [bounce]"),
        ("debounce", "debounce: 1h"),
        ("header", "when: headers.x_other"),
    ];
    let source = source(
        "verify: none, split: 'entry[0].events', group_by: body.type",
        &sinks.map(|(name, keys)| http_sink(&sink, name, keys)),
    );
    let node = Node::start_as(sink.address, &[], &format!("{DISK}{ARCHIVE}"), &source);
    let entries = [
        json!([{ "events": bounces(16_385) }]),
        json!([{ "items": bounces(20) }]),
        json!([{ "events": [], "items": bounces(1) }]),
        json!([{ "events": bounces(1), "items": bounces(1) }]),
        json!([{ "events": bounces(1) }, { "events": bounces(2) }]),
    ];
    let ids = entries.map(|entry| node.post("pay", &json!({ "type": "batch", "entry": entry })));
    until_dead(&node, 2 * ids.len() as u64);
    assert_received(&sink, "debounce", &ids.each_ref());
    for name in ["when", "events", "header"] {
        assert_received(&sink, name, &[]);
    }
    assert!(
        problem(&node, "batch_unsplit")
            .to_string()
            .contains("write [*]")
    );
}

#[test]
fn every_kind_of_replay_splits_a_whole_batch_under_the_current_settings() {
    let sink = Sink::start(200);
    let keys = format!("{WHEN}, transform: '[body.id]', ordered: true, on_dead_letter: block");
    let node = start_with(
        &sink,
        "node: { data_dir: ./data, cores: 1 }\n",
        "verify: none, split: events",
        &keys,
    );
    let batch = |id: u32| json!({ "items": [{ "id": id, "type": "bounce" }, { "id": 0 }, { "id": id + 1, "type": "bounce" }] });
    let until_dead = || node.until_is("/v1/status", "/queue/dead", 1);
    let received = || {
        let bodies = bodies(&sink, "out").concat();
        sink.seen.lock().unwrap().clear();
        bodies
    };
    node.post("pay", &batch(1));
    until_dead();
    let second = node.post("pay", &batch(3));
    edit(&node, "split: events", "split: items");
    node.reload();
    assert!(problem(&node, "batch_unsplit").is_object());
    finish(
        &node,
        &start_job(&node, &json!({ "kind": "dlq", "source": "pay" })),
    );
    until_dead();
    let resend = json!({ "kind": "events", "ids": [second] });
    replay(&node, &resend);
    let head = requests(&sink, "out").remove(2).0;
    assert_eq!(header(&head, "x-ankusa-batch-id"), Some(&*second));
    assert!(head.contains("default:pay:3"), "{head}");
    assert_eq!(received(), "[1][2][3][4]");

    expect(
        &node,
        &format!("hook erase {} --yes", id_of(&head)),
        1,
        &[&second],
    );
    replay(&node, &resend);
    assert_eq!(received(), "[4]");
    replay_archive(&node);
    assert_eq!(received(), "[1][2][4]");
}

#[test]
fn a_replay_splits_a_batch_once_the_quota_has_room_for_it() {
    let sink = Sink::start(200);
    let quota = "rate_limits: { default: { max_queue: 10000 } }\n";
    let node = start_with(
        &sink,
        quota,
        "verify: none, split: $",
        "when: body.n == 10000",
    );
    let batch = bounces(10_001);
    node.post("pay", &batch);
    until_dead(&node, 1);
    edit(&node, "max_queue: 10000", "max_queue: 20000");
    node.reload();
    replay(&node, &json!({ "kind": "dlq" }));
    assert_eq!(bodies(&sink, "out"), [batch[10_000].to_string()]);
}

#[test]
fn hooks_that_lack_a_part_of_their_group_are_not_debounced() {
    let sink = Sink::start(200);
    let node = start_with(
        &sink,
        "",
        r#"verify: none, group_by: 'body.repo ~ "/" ~ body.pull_request.number'"#,
        "debounce: 1h",
    );
    let ids = [1, 2, 3].map(|id| node.post("pay", &json!({ "id": id, "repo": "r" })));
    until_finished(&node);
    assert_received(&sink, "out", &ids.each_ref());
    assert!(problem(&node, "group_missing").is_object());
}

#[test]
fn an_erasure_by_condition_erases_a_whole_batch_or_names_it() {
    let sink = Sink::start(422);
    let node = start_with(&sink, "", "verify: none, split: events", "");
    let [own, mixed, _] = [[1, 1], [1, 2], [2, 2]].map(|all| {
        node.post(
            "pay",
            &json!({ "items": all.map(|n| json!({ "customer": n })) }),
        )
    });
    node.until_is("/v1/status", "/queue/dead", 3);
    let erase = "hook erase --where body.customer==1 --yes";
    expect(&node, erase, 1, &[&own, &mixed]);
    edit(&node, "split: events", "split: items");
    node.reload();
    expect(&node, erase, 1, &["Erased 1 hook", &mixed]);
    assert_eq!(node.ask(&["hook", "show", &own])["state"], "erased");
}
