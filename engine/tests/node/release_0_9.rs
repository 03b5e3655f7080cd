//! The data that release 0.9.0 was the first to store. `fixtures/make-0.9` describes it.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::release_0_3::{list, unpack};
use super::release_0_8::{gaps_of, old_response, start_writer};

fn assert_whole(home: &Path) {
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
}

#[test]
fn an_upgraded_node_keeps_its_settlements_cancellations_and_failed_attempts() {
    assert_whole(unpack("node-0.9.0").path());
}

#[test]
fn a_replacement_has_the_settlements_and_cancellations_of_the_backup() {
    let fixture = unpack("node-0.9.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    assert_whole(fixture.path());
}

#[test]
fn a_replacement_knows_since_when_an_incomplete_copy_of_the_gaps_is_whole() {
    /// The value of the fixture's row `incomplete`.
    const KEPT_SINCE_MS: u64 = 1_735_689_616_436;
    let fixture = unpack("node-0.9.0-incomplete");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    let node = start_writer(fixture.path(), "");
    let path = "/v1/report?since=0&until=1735693199999";
    node.until_is(path, "/down_kept_since", KEPT_SINCE_MS);
}
