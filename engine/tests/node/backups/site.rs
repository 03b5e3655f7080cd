//! A node whose mode and backup stores can be changed between starts.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::{Backed, Node, free_port};

pub(super) const DISK: &str = "wal: { segment_bytes: 2 MiB }";
pub(super) const DUAL: &str = "wal: { type: dual, segment_bytes: 2 MiB }\nintake: { type: memory, node_id: n-1, publish_timeout_ms: 10s }";
pub(super) const FOLDER: &str = "store: { type: local, root: ./backups }";

fn write_config(dir: &Path, ingest: SocketAddr, admin: SocketAddr, mode: &str, stores: &str) {
    let (ingest, admin) = (ingest.port(), admin.port());
    // A segment must hold the largest hook.
    let body_mib = if mode.contains("16 MiB") { 8 } else { 1 };
    let text = format!(
        "node: {{ name: tested, data_dir: ./data, cores: 2 }}
http: {{ max_body_bytes: {body_mib} MiB, ip: 127.0.0.1, port: {ingest} }}
admin: {{ ip: 127.0.0.1, port: {admin} }}
{mode}
backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: a-key-of-some-length, {stores} }}
sources:
  app: {{ verify: {{ type: none }}, sinks: [ {{ name: out, type: log, paused: true }} ] }}
"
    );
    fs::write(dir.join("ankusa.yml"), text).unwrap();
}

pub(super) fn flip_a_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

impl Backed {
    /// Starts a node and does not wait for it. Its sink is paused, so every hook stays in the store.
    pub(super) fn launch(mode: &str, stores: &str) -> Backed {
        let node = Node::launch(free_port(), &[], |dir, ingest, admin| {
            write_config(dir.path(), ingest, admin, mode, stores);
        });
        let backup = String::new();
        Backed { node, backup }
    }

    /// Starts a node and waits for its first backup.
    pub(super) fn with(mode: &str, stores: &str) -> Backed {
        let site = Backed::launch(mode, stores);
        site.until_backed_up();
        site
    }

    pub(super) fn set(&self, mode: &str, stores: &str) {
        write_config(
            &self.path(""),
            self.node.ingest,
            self.node.admin,
            mode,
            stores,
        );
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.node.dir.path().join(name)
    }

    pub(super) fn lose_host(&mut self) {
        self.kill();
        fs::remove_dir_all(self.path("data")).unwrap();
    }

    /// Waits for the first backup of this process, which must succeed.
    pub(super) fn until_backed_up(&self) {
        self.until_ready();
        let last = || self.node.get("/v1/backups").1["last"].clone();
        self.node.until("a backup", || !last().is_null());
        assert_eq!(last()["failed"], Value::Null);
    }

    pub(super) fn until_logged(&self, text: &str) {
        self.node.until_logged(text);
    }

    pub(super) fn post_and_back_up(&self) -> String {
        let id = self.node.post("app", &json!({}));
        self.ask(&["backup", "now"]);
        id
    }

    /// The standard output of a command that must succeed.
    pub(super) fn output(&self, args: &[&str]) -> String {
        let done = self.run(args);
        assert!(done.status.success(), "{args:?}: {done:?}");
        String::from_utf8(done.stdout).unwrap()
    }

    /// The audit record of the latest restore.
    pub(super) fn restore_record(&self) -> Value {
        let (_, audit) = self.node.get("/v1/audit");
        let mut records = audit["items"].as_array().unwrap().iter();
        records
            .find(|r| r["action"] == "backup.restore")
            .unwrap()
            .clone()
    }
}
