//! A wall clock that is a year off for a while.

use std::fs;

use ankusa_harness::programs::LIBFAKETIME;
use serde_json::json;

use crate::archive::{jq, shell};
use crate::commands::expect;
use crate::harness::*;

const ARCHIVE: &str =
    "archive: { roll_ms: 100, retention_days: 7, store: { type: local, root: archive } }\n";
const SOURCES: &str = "  keyed: { verify: { type: none }, dedupe: { json: id }, sinks: [] }
  held: { verify: { type: bearer, secret: a-long-enough-secret }, on_verify_failure: quarantine, sinks: [] }\n";

fn set_clock(node: &Node, offset: &str) {
    shell(node, &format!("echo {offset} >next && mv next clock"));
}

pub(crate) fn restart_at(node: &mut Node, offset: &str) {
    node.stop();
    set_clock(node, offset);
    node.start_again(&[
        ("LD_PRELOAD", LIBFAKETIME),
        ("FAKETIME_TIMESTAMP_FILE", "clock"),
        ("FAKETIME_NO_CACHE", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ]);
}

#[test]
#[ignore = "needs faketime"]
fn a_wrong_clock_deletes_nothing_and_ids_and_seals_follow_its_correction() {
    let mut node = Node::start_as(Sink::start(200).address, &[], ARCHIVE, SOURCES);
    let event = json!({ "id": 1 });
    let first = node.post("keyed", &event);
    node.call(node.ingest, "POST", "/webhooks/held", Some(&event));
    for offset in ["-365d", "+365d", "+365d"] {
        restart_at(&mut node, offset);
        expect(&node, "status", 0, &["but the node expected about"]);
        node.post("app", &event);
    }
    let ahead = node.post("app", &event);
    set_clock(&node, "+0");
    node.until("the jump", || {
        node.get("/v1/status").1.to_string().contains("jumped from")
    });
    assert!((0..4).all(|_| node.post("app", &event)[..8] < ahead[..8]));

    restart_at(&mut node, "+0");
    assert!(jq(&node, ".id").contains(&first));
    let retry = node.call(node.ingest, "POST", "/webhooks/keyed", Some(&event));
    assert!(retry.1.contains(&first), "{retry:?}");
    let counts = &node.get("/v1/report").1["requests"];
    assert_eq!([&counts["accepted"], &counts["in_quarantine"]], [5, 1]);
    let history = |node: &Node| {
        shell(
            node,
            "find data/history -path '*hour=*.zst' | xargs -r zstdcat || :",
        )
    };
    assert!(history(&node).contains(&first) && history(&node).contains(&ahead));

    // Without the file, the node trusts its clock.
    node.stop();
    fs::remove_file(node.dir.path().join("data/uptime.json")).unwrap();
    restart_at(&mut node, "+9d");
    node.until("the expiry", || history(&node).is_empty());
}
