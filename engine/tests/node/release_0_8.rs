//! The data that release 0.8.0 was the first to store. `fixtures/make-0.8` describes it.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::harness::*;
use super::release_0_3::{list, unpack};
use super::release_0_6::start;

pub(crate) fn start_writer(home: &Path, settings: &str) -> Node {
    let node = start(&home.join("ankusa.yml"), |text, ingest, admin| {
        let ports = format!("{settings}\nadmin: {{ port: {admin} }}\nhttp: {{ port: {ingest},");
        text.replace(" ./", &format!(" {}/", home.display()))
            .replace("http: {", &ports)
    });
    node.until_ready();
    node
}

pub(crate) fn old_response(home: &Path, name: &str) -> Value {
    serde_json::from_slice(&fs::read(home.join(name)).unwrap()).unwrap()
}

/// When the first gap of a source began, and the causes of all.
pub(crate) fn gaps_of(report: &Value, source: &str) -> (Value, Vec<Value>) {
    let mut missed = report["missed"].as_array().unwrap().iter();
    let own = missed.find(|own| own["source"] == source).expect(source);
    (
        own["periods"][0]["from"].clone(),
        own["causes"].as_array().unwrap().clone(),
    )
}

fn assert_whole(node: &Node, home: &Path) {
    let old = old_response(home, "report.json");
    let path = format!("/v1/report?since=0&until={}", old["until"]);
    for pointer in [
        "/requests/refused_stray",
        "/requests/refused_kept",
        "/requests/expired_stray",
        "/requests/in_quarantine",
        "/unfinished/in_quarantine",
        "/deliveries/dead",
        "/down/0/until",
    ] {
        node.until_is(&path, pointer, old.pointer(pointer).unwrap().clone());
    }
    let new = node.get(&path).1;
    for source in ["payments", "added", "mistyped"] {
        let (old_from, old_causes) = gaps_of(&old, source);
        let (from, causes) = gaps_of(&new, source);
        assert_eq!(from, old_from, "{source}");
        assert!(
            old_causes.iter().all(|cause| causes.contains(cause)),
            "{new}"
        );
    }
    let replay = &old_response(home, "replays.json")["items"][0];
    node.until_is("/v1/replays", "/items/0/filter", replay["filter"].clone());
}

#[test]
fn an_upgraded_node_keeps_its_gaps_stray_counts_and_decisions() {
    let fixture = unpack("node-0.8.0");
    let node = start_writer(fixture.path(), "");
    assert_whole(&node, fixture.path());
    assert_eq!(
        list(&node, "/v1/events?since=0&state=dead", "decided_by"),
        json!([["app"]])
    );
}

#[test]
fn a_replacement_has_the_gaps_of_the_backup() {
    let fixture = unpack("node-0.8.0");
    fs::remove_dir_all(fixture.path().join("writer")).unwrap();
    assert_whole(&start_writer(fixture.path(), ""), fixture.path());
}

#[test]
fn a_fleet_reports_the_gaps_of_a_node_that_was_rescued_before_it_was_shared() {
    let fixture = unpack("node-0.8.0");
    let node = start_writer(fixture.path(), "fleet: { shared: true, heartbeat_ms: 200 }");
    // The first hour, in which only the node `lost` has refused a request.
    let path = "/v1/report?scope=fleet&since=0&until=1735693199999";
    node.until_is(path, "/requests/refused", 1);
    let (_, causes) = gaps_of(&node.get(path).1, "payments");
    assert!(causes.contains(&json!("verification")), "{causes:?}");
}
