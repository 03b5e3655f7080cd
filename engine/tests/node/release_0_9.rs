//! The data that release 0.9.0 was the first to store. `fixtures/make-0.9` describes it.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::release_0_3::{list, unpack};
use super::release_0_8::{gaps_of, old_response, start_writer};

/// Returns since when the node has recorded every gap.
fn assert_whole(home: &Path) -> u64 {
    let node = start_writer(home, "");
    let old = old_response(home, "report.json");
    let path = format!("/v1/report?since=0&hourly=true&until={}", old["until"]);
    for pointer in [
        "/settled/0/name",
        "/settled/0/periods/0",
        "/hours/0/failed_attempts",
    ] {
        node.until_is(&path, pointer, old.pointer(pointer).unwrap().clone());
    }
    let (from, causes) = gaps_of(&node.get(&path).1, "orders");
    assert_eq!(from, gaps_of(&old, "orders").0);
    assert!(causes.contains(&json!("invalid_request")), "{causes:?}");
    assert_eq!(
        list(&node, "/v1/dlq?source=payments", "sink reason"),
        json!([["app", "cancelled"]])
    );
    let managed = "/v1/tenants/acme/sources/managed";
    node.until_is(managed, "/settings/sinks/0/message", "body");
    node.get(&path).1["down_kept_since"].as_u64().unwrap()
}

#[test]
fn an_upgraded_node_keeps_its_settlements_cancellations_and_failed_attempts() {
    assert_eq!(assert_whole(unpack("node-0.9.0").path()), 0);
}

#[test]
fn a_replacement_has_the_settlements_cancellations_and_incomplete_gaps_of_the_backup() {
    let fixture = unpack("node-0.9.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    // The value of the row `incomplete`.
    assert_eq!(assert_whole(fixture.path()), 1_735_689_616_436);
}
