//! The data that release 0.5.0 was the first to store. `fixtures/make-0.5` describes it.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::broker_sinks::consumer::{Consumer, hook_id};
use super::broker_sinks::pull::SECRET;
use super::harness::*;
use super::release_0_3::{list, unpack};
use super::report::until_counts;

/// The hour of the fixture.
const HOUR: &str = "since=2524608000000&until=2524611599999";

fn tables(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join(".index-v1")).unwrap();
    files.map(|file| file.unwrap().path()).collect()
}

/// Checks what the node has both in its store and after a recovery.
fn start_and_check(fixture: &Path) -> Node {
    let at = fixture.display();
    let queue = Consumer(free_port(), "default/queue/out");
    let settings = format!(
        "node: {{ name: writer, data_dir: '{at}/data', cores: 1 }}
pull: {{ port: {} }}
wal: {{ type: dual, segment_bytes: 1 MiB, group_max_bytes: 256 KiB }}
intake: {{ type: bucket, node_id: writer }}
backup: {{ enabled: true, wait_for_owner: false, max_age_ms: 1h, signing_key: a-key-of-some-length, store: {{ type: local, root: '{at}/backup' }} }}
archive: {{ store: {{ type: local, root: '{at}/archive' }} }}
",
        queue.0.port()
    );
    let sources = format!(
        "  shop: {{ verify: none, index: {{ customer: body.customer }}, sinks: [ {{ name: out, type: log }} ] }}
  queue: {{ verify: none, sinks: [ {{ name: out, type: pull, secret: '{SECRET}' }} ] }}
  late: {{ verify: none, sinks: [ {{ name: out, type: log, paused: true }} ] }}
"
    );
    let env = [("ANKUSA_HTTP_MAX_BODY_BYTES", "4096")];
    let node = Node::start_as(free_port(), &env, &settings, &sources);
    let events = |query: &str| list(&node, &format!("/v1/events?{query}"), "dedupe_key state");

    assert_eq!(events("source=late"), json!([["logged", "waiting"]]));
    assert_eq!(
        events("field=customer%3Da"),
        json!([["filtered", "skipped"], ["first", "delivered"]])
    );
    assert_eq!(events("key=second"), json!([["second", "delivered"]]));
    let counts = json!({ "shop": { "accepted": 3, "skipped": 1 }, "shop/out": { "accepted": 3, "delivered": 2, "filtered": 1 } });
    until_counts(&node, &format!("source=shop&{HOUR}"), &counts);

    let lease: Value =
        serde_json::from_slice(&fs::read(fixture.join("lease.json")).unwrap()).unwrap();
    let hook = node
        .get(&format!("/v1/hooks/{}", hook_id(&lease["Messages"][0])))
        .1;
    let lease_ms =
        hook["deliveries"][0]["due_at"].as_u64().unwrap() - hook["received_at"].as_u64().unwrap();
    assert_eq!(lease_ms / 60_000, 600);
    queue.until_serving(&node);
    queue.delete(lease["Messages"].as_array().unwrap());
    node.until("the deletion", || {
        events("source=queue") == json!([["leased", "delivered"]])
    });
    node
}

#[test]
fn an_upgraded_node_reads_its_index_counts_and_leases() {
    let fixture = unpack("node-0.5.0");
    let old_tables = ["archive", "data/history"].map(|dir| tables(&fixture.path().join(dir)));
    let mut node = start_and_check(fixture.path());
    // A search also succeeds without its tables, but the node would report and replace them.
    assert!(old_tables.concat().iter().all(|table| table.exists()));
    node.stop();
    assert!(!node.log().contains("search index"));
}

#[test]
fn a_replacement_reads_the_backup_and_the_log_in_the_bucket() {
    let fixture = unpack("node-0.5.0");
    fs::remove_dir_all(fixture.path().join("data")).unwrap();
    start_and_check(fixture.path());
}
