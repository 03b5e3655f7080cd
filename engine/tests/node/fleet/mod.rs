//! Nodes that share a backup store. The `fleet` and `operator` drills cover `dual` mode.

mod backfill;
mod batches;
mod events;
mod groups;
mod guessable_keys;
mod problems;
mod pull;
mod report;
mod rescue;
mod returning;
mod settings;
mod view;
mod with_aws_clients;
mod with_old_release;
mod with_valkey;

use std::fs;
use std::path::PathBuf;

use ankusa_harness::process;
use serde_json::{Value, json};

use super::harness::*;
use crate::reload::edit;

const SOURCES: &str = "/v1/tenants/acme/sources";
const SINK: &str = "/v1/tenants/default/sources/app/sinks/out";
const KEY: &str = "a-key-of-some-length";
const SIGNED: &str = "  signed: { verify: { type: github, secret: sixteen-byte-key }, \
                      on_verify_failure: quarantine, sinks: [ { type: log } ] }\n";
/// The settings of `fleet` without automatic rescue.
const SHARED: &str = "shared: true, heartbeat_ms: 200, rescue_after_ms: 0";

/// A backup store, and the sink of the source `app` on all nodes.
struct Fleet {
    dir: tempfile::TempDir,
    sink: Sink,
}

impl Fleet {
    fn new(sink_status: u16) -> Fleet {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        fs::create_dir(dir.path().join("store")).unwrap();
        let sink = Sink::start(sink_status);
        Fleet { dir, sink }
    }

    fn path(&self, below: &str) -> PathBuf {
        self.dir.path().join("store").join(below)
    }

    fn start(&self, name: &str, fleet: &str) -> Node {
        self.start_with(name, fleet, &[])
    }

    fn start_with(&self, name: &str, fleet: &str, env: &[(&str, &str)]) -> Node {
        let settings = format!(
            "node: {{ name: {name}, data_dir: ./data, cores: 2 }}
wal: {{ segment_bytes: 2 MiB }}
source_store: {{ type: persistent }}
dispatch: {{ breaker_open_ms: 200, breaker_max_open_ms: 200, retry: {{ max_ms: 300, max_attempts: 4095 }} }}
fleet: {{ {fleet} }}
backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1h, signing_key: {KEY}, store: {{ type: local, root: {:?} }} }}
",
            self.path("")
        );
        Node::start_as(self.sink.address, env, &settings, SIGNED)
    }

    /// Two nodes that know each other.
    fn pair(&self) -> [Node; 2] {
        let nodes = ["a", "b"].map(|name| self.start(name, SHARED));
        until_state(&nodes[0], "b", "live");
        until_state(&nodes[1], "a", "live");
        nodes
    }

    fn damage_newest_backup(&self, id: &str) {
        let files = fs::read_dir(self.path(id).join("manifests")).unwrap();
        let newest = files.map(|entry| entry.unwrap().path()).max().unwrap();
        let text = fs::read_to_string(&newest).unwrap();
        fs::write(newest, text.replace("\"hooks\": ", "\"hooks\": 1")).unwrap();
    }

    /// Makes every request for the settings log fail, or work again.
    fn block_settings(&self, is_blocked: bool) {
        let [log, saved] = ["fleet=shared/settings", "../saved"].map(|name| self.path(name));
        if is_blocked {
            // A symbolic link to itself replaces the directory in one step.
            std::os::unix::fs::symlink("settings", &saved).unwrap();
        }
        let (cwd, swap) = (rustix::fs::CWD, rustix::fs::RenameFlags::EXCHANGE);
        rustix::fs::renameat_with(cwd, &log, cwd, &saved, swap).unwrap();
        if !is_blocked {
            fs::remove_file(saved).unwrap();
        }
    }
}

fn source(sink: &Sink) -> Value {
    let url = format!("http://{}/", sink.address);
    json!({
        "name": "pay", "verify": { "type": "none" },
        "sinks": [{ "name": "out", "type": "http", "url": url, "secret": "whsec_c2VjcmV0LW9mLWEtbWFuYWdlZC1zaW5r" }],
    })
}

fn row(node: &Node, id: &str) -> Value {
    let nodes = node.get("/v1/fleet/nodes?backups=true").1;
    let mut rows = nodes["items"].as_array().unwrap().iter();
    rows.find(|row| row["id"] == id)
        .cloned()
        .unwrap_or_default()
}

fn until_state(node: &Node, id: &str, state: &str) {
    node.until(&format!("{id} is {state}"), || {
        row(node, id)["state"] == state
    });
}

fn until_problem(node: &Node, code: &str) -> String {
    let problem = || {
        super::reload::problem(node, code)["message"]
            .as_str()
            .map(String::from)
    };
    node.until_some(code, problem)
}

fn queue(node: &Node) -> Value {
    node.get("/v1/status").1["queue"].clone()
}

fn run_again(node: &mut Node) {
    node.start_again(&[]);
}

fn remove_host(node: &mut Node) {
    node.lose_disk();
}

fn make_dead_letters(node: &Node, count: u64) -> Vec<String> {
    let before = queue(node)["dead"].as_u64().unwrap();
    let ids = (0..count).map(|n| node.post("app", &json!(n))).collect();
    node.until("dead letters", || queue(node)["dead"] == before + count);
    ids
}
