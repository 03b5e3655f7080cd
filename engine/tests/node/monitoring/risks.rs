//! Warnings before a loss or an outage: stores on the data disk, and limits that are nearly reached.

use super::*;
use crate::commands::expect;
use crate::reload::problem;

#[test]
fn an_archive_and_backups_on_the_data_disk_are_named_by_every_command() {
    let settings = "archive: { store: { type: local, root: ./data/archive } }\n";
    let mut node = Node::start_as(Sink::start(200).address, &[], settings, "");
    node.until("the risk", || {
        node.get("/v1/status").1["at_risk"]
            .to_string()
            .contains("The archive")
    });
    expect(&node, "status", 0, &["No action is needed"]);
    node.stop();
    let backup = "backup: { enabled: true, signing_key: a-key-of-some-length, store: { type: local, root: ./backup } }\narchive:";
    edit(&node, "archive:", backup);
    node.start_again(&[]);
    node.until("the warning", || {
        problem(&node, "archive_on_data_disk").is_object()
    });
    for (command, code) in [("status", 0), ("check-config --strict", 0), ("doctor", 0)] {
        expect(
            &node,
            command,
            code,
            &["Move archive.store", "Move backup.store"],
        );
    }
}

#[test]
fn a_backlog_near_its_limit_is_reported_while_hooks_are_still_accepted() {
    let source =
        "  bulk: { verify: none, split: { json: events }, sinks: [{ type: log, paused: true }] }\n";
    let node = Node::start_as(
        free_port(),
        &[],
        "wal: { segment_bytes: 2 MiB, max_live_hooks: 2000 }\n",
        source,
    );
    for _ in 0..16 {
        assert!(problem(&node, "backlog_near_limit").is_null());
        node.post("bulk", &json!({ "events": vec![json!({}); 100] }));
    }
    node.until("the warning", || {
        problem(&node, "backlog_near_limit").is_object()
    });
    expect(&node, "status", 0, &["Sink bulk/log has 1600 of them"]);
}

#[test]
fn shortened_windows_are_reported_and_a_small_tenant_keeps_its_keys() {
    let sources = "  small: { tenant: acme, verify: none, dedupe: { json: id }, sinks: [{ type: log, paused: true }] }
  large: { verify: none, split: { json: events }, dedupe: { json: id }, sinks: [{ type: log, paused: true }] }\n";
    let node = Node::start_as(
        free_port(),
        &[],
        "dedupe: { max_keys: 1000 }\nhistory: { max_disk_bytes: 256 KiB }\n",
        sources,
    );
    let of_small = || Vec::from_iter((0..20).map(|id| node.post("small", &json!({ "id": id }))));
    let (first, mut ids) = (of_small(), 1u64..);
    node.until_some("both warnings", || {
        let events = ids
            .by_ref()
            .take(500)
            .map(|n| json!({ "id": n.wrapping_pow(19).wrapping_add(n).to_string() }));
        node.post("large", &json!({ "events": Vec::from_iter(events) }));
        let is_reported = |code| problem(&node, code).is_object();
        (is_reported("dedupe_window_short") && is_reported("history_window_short")).then_some(())
    });
    assert_eq!(of_small(), first);
    expect(
        &node,
        "status",
        0,
        &["Raise dedupe.max_keys", "Raise history.max_disk_bytes"],
    );
}
