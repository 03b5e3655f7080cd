//! `replay` and `quarantine`, and lookups in the quarantine and the archive.

use std::sync::atomic::Ordering::SeqCst;

use super::*;

#[test]
fn a_hook_is_followed_through_quarantine_dead_letter_replay_and_archive() {
    let sink = Sink::start(422);
    let settings = "wal: { segment_bytes: 2 MiB }\narchive: { roll_ms: 100, store: { type: local, root: ./archive } }\n";
    let source = format!(
        "  pay:
    provider: stripe
    secret: the-outdated-secret
    on_verify_failure: quarantine
    sinks: [ {{ type: http, url: 'http://{}/', allow_unsigned: true }} ]
",
        sink.address
    );
    let mut node = Node::start_as(sink.address, &[], settings, &source);
    crate::reload::edit(&node, "outdated", "current");
    let [id, junk] = ["evt_1", "evt_2"].map(|key| {
        expect(
            &node,
            &format!("send --source pay --key {key}"),
            1,
            &["quarantined"],
        );
        let found = &json_of(&node, &format!("hook find --source pay --key {key}"))["items"][0];
        assert_eq!(found["state"], "quarantined");
        found["id"].as_str().unwrap().to_owned()
    });
    expect(&node, "quarantine list --reason no_match", 0, &[&id, &junk]);
    expect(
        &node,
        &format!("hook show {id} --body"),
        0,
        &["quarantined", "no_match", "evt_1"],
    );
    expect(
        &node,
        &format!("quarantine purge --id {junk} --yes"),
        0,
        &["Purged"],
    );
    expect(&node, &format!("hook show {junk}"), 0, &["purged", "pay"]);
    expect(
        &node,
        "quarantine release --dry-run",
        0,
        &["0 hooks and skip 1"],
    );
    expect(
        &node,
        "quarantine release",
        1,
        &["verification still fails"],
    );
    expect(
        &node,
        "quarantine release --source pya",
        1,
        &["did you mean pay?"],
    );
    expect(
        &node,
        &format!("replay start --id {junk} --wait"),
        1,
        &["not a dead letter", "--archive"],
    );
    expect(&node, "replay list --table", 0, &["No replays"]);
    expect(&node, "replay start", 0, &[]);
    expect(&node, "replay start --wait", 1, &["without queuing"]);
    node.signal("-HUP");
    node.until("the new secret", || {
        json_of(&node, "quarantine release --dry-run")["matched"] == 1
    });
    expect(
        &node,
        "quarantine release --source pay --wait",
        0,
        &["done"],
    );
    until_state(&node, &id, "dead");

    sink.status.store(200, SeqCst);
    expect(
        &node,
        "replay start --status 5xx --dry-run",
        0,
        &["send 0 dead letters"],
    );
    expect(
        &node,
        "replay start --status 422 --since 1h --dry-run",
        0,
        &["send 1 dead letter "],
    );
    expect(
        &node,
        &format!("replay start --id {id} --wait --json"),
        0,
        &[r#""state": "done""#],
    );
    until_state(&node, &id, "delivered");
    node.until("the archive", || node.get("/v1/wal").1["wal"]["hooks"] == 0);

    restart(&mut node);
    expect(
        &node,
        &format!("hook show {id} --body"),
        0,
        &["delivered", "archive", "ankusa_test"],
    );
    expect(&node, "replay start --archive", 64, &["--since"]);
    expect(
        &node,
        &format!("replay start --archive --id {id} --wait"),
        0,
        &["done"],
    );
    until_state(&node, &id, "delivered");
    expect(
        &node,
        "replay list --table",
        0,
        &["quarantine", "archive", &id],
    );
}
