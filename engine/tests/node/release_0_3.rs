//! The history, settings log, fleet objects and erasure that release 0.3.0 wrote.
//! `fixtures/make-fleet` describes them.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::harness::*;

const ARCHIVED_HOUR: &str = "archive/date=2090-01-01/hour=00";
const HELD: &str =
    "  held: { verify: { type: none }, sinks: [ { name: out, type: log, paused: true } ] }\n";

pub(crate) fn unpack(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let archive = format!(
        "{}/tests/fixtures/{name}.tar.gz",
        env!("CARGO_MANIFEST_DIR")
    );
    let mut tar = Command::new("tar");
    tar.args(["-xmzf", &archive]).current_dir(&dir);
    assert!(tar.status().unwrap().success());
    dir
}

/// An unpacked copy of the fixture.
struct Fixture(tempfile::TempDir);

impl Fixture {
    fn unpack() -> Fixture {
        Fixture(unpack("fleet-0.3.0"))
    }

    /// Starts a node without the old signing key, so only the snapshot has the first two settings.
    fn start(&self, name: &str) -> Node {
        let [data, intake, backup, archive] =
            [name, "intake", "backup", "archive"].map(|name| self.0.path().join(name));
        let settings = format!(
            "node: {{ name: {name}, data_dir: {data:?}, cores: 1 }}
wal: {{ type: dual, segment_bytes: 1 MiB, group_max_bytes: 256 KiB }}
intake: {{ type: memory, node_id: {name}, memory: {{ dir: {intake:?} }} }}
backup: {{ enabled: true, wait_for_owner: false, max_age_ms: 1h, signing_key: a-key-of-some-length, store: {{ type: local, root: {backup:?} }} }}
archive: {{ store: {{ type: local, root: {archive:?} }} }}
fleet: {{ shared: true, heartbeat_ms: 200, rescue_after_ms: 0 }}
source_store: {{ type: persistent }}
"
        );
        let env = [("ANKUSA_HTTP_MAX_BODY_BYTES", "4096")];
        Node::start_as(free_port(), &env, &settings, HELD)
    }

    /// The id of the erased hook, and its marker in the archive.
    fn erasure(&self) -> (String, PathBuf) {
        let files = fs::read_dir(self.0.path().join(ARCHIVED_HOUR)).unwrap();
        let mut markers = files.map(Result::unwrap).filter_map(|file| {
            let name = file.file_name().into_string().unwrap();
            Some((name.strip_prefix(".erased-")?.to_owned(), file.path()))
        });
        markers.next().unwrap()
    }
}

/// The values at some JSON pointers, which are separated by spaces and lack the leading slash.
fn pick(value: &Value, pointers: &str) -> Value {
    let find = |pointer| value.pointer(&format!("/{pointer}")).cloned();
    let values = pointers.split(' ').map(find);
    values.map(Option::unwrap_or_default).collect()
}

/// Applies [`pick`] to each item of a list.
pub(crate) fn list(node: &Node, path: &str, pointers: &str) -> Value {
    let (status, page) = node.get(path);
    assert_eq!(status, 200, "{page}");
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| pick(item, pointers)).collect()
}

fn assert_settings_apply(node: &Node) {
    let log = node.get("/v1/fleet/nodes").1;
    assert_eq!(
        pick(&log["settings"], "entry state conflicts"),
        json!([4, "current", []])
    );
    let limit = node.get("/v1/tenants/acme/rate-limit").1;
    assert_eq!(pick(&limit, "rate burst"), json!([7, 9]));
    assert_eq!(node.get("/v1/tenants/default/rate-limit").1["max_queue"], 8);
    let sink = node.get("/v1/tenants/acme/sources/managed/sinks/log").1;
    assert_eq!(sink["paused"], true);
    let path = "/webhooks/acme/managed";
    let (status, _) = node.call(node.ingest, "POST", path, Some(&json!("no token")));
    assert_eq!(status, 401);
}

#[test]
fn an_upgraded_node_keeps_its_history_and_settings() {
    let fixture = Fixture::unpack();
    // Without the marker, only the history knows of the erasure.
    let (erased, marker) = fixture.erasure();
    fs::remove_file(marker).unwrap();
    let node = fixture.start("writer");

    let members = "state source dedupe_key event_type size reason deliveries/0/last_status";
    assert_eq!(
        list(&node, "/v1/events?archived=false", members),
        json!([
            ["delivered", "app", "unsealed", "order.paid", 8, null, null],
            ["refused", null, null, null, 7, "unknown_source", null],
            [
                "quarantined",
                "signed",
                null,
                null,
                11,
                "missing_signature",
                null
            ],
            ["purged", "failing", "purged", null, 6, null, 404],
            ["dead", "failing", "dead", null, 4, null, 404],
            ["skipped", "app", "skipped", "order.paid", 7, null, null],
            ["delivered", "app", "delivered", "order.paid", 9, null, null],
            // Rescued hooks, which are only in the store.
            ["waiting", "held", "half-2", null, 6, null, null],
            ["waiting", "held", "half-1", null, 6, null, null],
            ["dead", "failing", "retired-1", null, 9, null, null],
        ])
    );
    // By default, a search also has the archived history of the nodes that have left.
    let all = list(&node, "/v1/events", "dedupe_key");
    let count = |key: &str| {
        all.as_array()
            .unwrap()
            .iter()
            .filter(|row| row[0] == key)
            .count()
    };
    assert_eq!(
        ["unsealed", "delivered", "half-3", "half-4"].map(count),
        [1; 4],
        "{all}"
    );
    assert_eq!(
        list(&node, "/v1/events?state=refused", "client path"),
        json!([["127.0.0.1", "/webhooks/unknown"]])
    );
    // A search by key uses the index of the sealed object.
    let members = "events/0/sink events/0/attempt events/0/failure events/0/response";
    assert_eq!(
        list(&node, "/v1/search?key=dead", members),
        json!([["rejecting", 1, "status:404", r#"{"error":"not_found"}"#]])
    );
    let hook = node.get(&format!("/v1/hooks/{erased}/history")).1;
    assert_eq!(pick(&hook, "state dedupe_key"), json!(["erased", null]));
    assert_settings_apply(&node);
}

#[test]
fn a_new_node_reads_the_fleet_and_continues_its_rescue() {
    let fixture = Fixture::unpack();
    let node = fixture.start("reader");
    assert_settings_apply(&node);

    let nodes = |pointers| list(&node, "/v1/fleet/nodes", pointers);
    let states = json!([
        ["half", "rescued"],
        ["reader", "live"],
        ["retired", "retired"],
        ["writer", "silent"],
    ]);
    node.until("the end of the rescue", || nodes("id state") == states);
    let mut others =
        nodes("id url stopped waiting dead quarantined error rescue/state rescue/by rescue/copied");
    others.as_array_mut().unwrap().remove(1);
    let url = "http://127.0.0.1:1";
    assert_eq!(
        others,
        json!([
            ["half", url, true, 4, 0, 0, null, "complete", "reader", 4],
            ["retired", url, true, 0, 1, 0, null, "complete", "writer", 1],
            ["writer", url, false, 2, 2, 1, null, null, null, null],
        ])
    );
    // The stored cursor is after the first two hooks.
    assert_eq!(
        list(&node, "/v1/hooks?details=true", "dedupe_key"),
        json!([["half-3"], ["half-4"]])
    );
}

#[test]
fn the_archive_has_the_history_of_each_node_and_hides_the_erased_hook() {
    let fixture = Fixture::unpack();
    let node = fixture.start("reader");
    let page = node.get("/v1/events?archived=true").1;
    assert_eq!(pick(&page, "complete damaged"), json!([true, 0]));
    let items = page["items"].as_array().unwrap().iter();
    let keys: Vec<_> = items
        .filter_map(|item| item["dedupe_key"].as_str())
        .collect();
    // The archive has the request of the first, although no copy of the history does.
    assert_eq!(
        keys.join(" "),
        "unsealed purged dead skipped delivered half-4 half-3 half-2 half-1 retired-1"
    );

    let (erased, marker) = fixture.erasure();
    let path = format!("/v1/archive/hooks/{erased}");
    assert_eq!(node.get(&path).0, 404);
    fs::remove_file(marker).unwrap();
    assert_eq!(node.get(&path).1["dedupe_key"], "erased");
}
