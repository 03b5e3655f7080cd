//! Takes the built binary through a delivery, a kill and a host loss. The other tests of the binary are in `node`.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_harness::backend::refuse_calls;
use ankusa_harness::http::{self, Connection, Server};
use ankusa_harness::node::{self, Boot};
use ankusa_harness::{free_address, poll, process};
use serde_json::json;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);
const HOOKS: usize = 20;

/// A node and its consumer.
struct Site {
    dir: TempDir,
    wal_type: &'static str,
    ingest: SocketAddr,
    node: Option<Child>,
    consumer: Server,
    acknowledged: BTreeSet<String>,
    delivered: Arc<Mutex<BTreeSet<String>>>,
}

#[derive(PartialEq)]
enum Delivery {
    Paused,
    Running,
}

impl Site {
    fn new(wal_type: &'static str) -> Site {
        let delivered = Arc::<Mutex<BTreeSet<String>>>::default();
        let bodies = Arc::clone(&delivered);
        let consumer = Server::start(Connection::KeepAlive, move |request| {
            let body = String::from_utf8(request.body).unwrap();
            bodies.lock().unwrap().insert(body);
            200
        });
        Site {
            dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            wal_type,
            ingest: free_address().unwrap(),
            node: None,
            consumer: consumer.unwrap(),
            acknowledged: BTreeSet::new(),
            delivered,
        }
    }

    fn start(&mut self, delivery: Delivery) {
        let url = format!("http://{}/", self.consumer.address());
        let sink = json!({ "type": "http", "url": url, "allow_unsigned": true, "paused": delivery == Delivery::Paused });
        let mut config = json!({
            "node": { "data_dir": "data", "cores": 1 },
            "http": { "ip": "127.0.0.1", "port": self.ingest.port(), "max_body_bytes": 4096 },
            "admin": { "port": free_address().unwrap().port() },
            "wal": { "type": self.wal_type, "segment_bytes": "2 MiB", "allow_unsafe_filesystem": true },
            "egress": { "allow_http": true, "allow_private": true },
            "sources": { "app": { "verify": "none", "sinks": [sink] } },
        });
        if self.wal_type == "dual" {
            let store = json!({ "type": "local", "root": "bucket" });
            config["intake"] = json!({ "type": "bucket", "node_id": "smoke" });
            config["backup"] = json!({ "enabled": true, "wait_for_owner": false, "max_age_ms": "1h", "store": store, "signing_key": "a-key-of-some-length" });
        }
        let dir = self.dir.path();
        fs::write(dir.join(node::CONFIG_FILE), config.to_string()).unwrap();
        let binary = env!("CARGO_BIN_EXE_ankusa").as_ref();
        let mut command = node::serve(binary, dir, &dir.join("log")).unwrap();
        let child = self.node.insert(command.current_dir(dir).spawn().unwrap());
        let boot = node::wait_ready(child, self.ingest, TIMEOUT, |_| false);
        assert_eq!(boot.unwrap(), Boot::Ready);
    }

    fn send_hooks(&mut self) {
        for _ in 0..HOOKS {
            let body = json!({ "number": self.acknowledged.len() }).to_string();
            let (status, text) =
                http::request(self.ingest, "POST", "/webhooks/app", &body, TIMEOUT).unwrap();
            assert_eq!(status, 201, "{text}");
            self.acknowledged.insert(body);
        }
    }

    fn kill_with_a_backlog(&mut self) {
        self.start(Delivery::Paused);
        self.send_hooks();
        process::kill(&mut self.node.take().unwrap()).unwrap();
        assert!(self.delivered.lock().unwrap().is_empty());
    }

    /// Starts the node, which must deliver its backlog and new hooks, and then stop cleanly.
    fn deliver_everything(&mut self) {
        self.start(Delivery::Running);
        self.send_hooks();
        let delivered = || self.delivered.lock().unwrap().clone();
        poll(TIMEOUT, || (delivered() == self.acknowledged).then_some(()));
        assert_eq!(delivered(), self.acknowledged);
        let status = process::stop(&mut self.node.take().unwrap(), TIMEOUT);
        assert_eq!(status.unwrap().code(), Some(0));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if let Some(child) = &mut self.node {
            let _ = process::kill(child);
        }
        eprintln!("{}", process::log_tail(&self.dir.path().join("log"), 40));
    }
}

#[test]
fn a_new_node_delivers_its_hooks() {
    Site::new("disk").deliver_everything();
}

#[test]
fn acknowledged_hooks_survive_a_kill() {
    let mut site = Site::new("disk");
    site.kill_with_a_backlog();
    site.deliver_everything();
}

#[test]
fn acknowledged_hooks_survive_a_host_loss_in_dual_mode() {
    let mut site = Site::new("dual");
    site.kill_with_a_backlog();
    fs::remove_dir_all(site.dir.path().join("data")).unwrap();
    site.deliver_everything();
}

/// The standard library panics if it cannot seed a hash map.
#[test]
fn a_panic_aborts_the_process() {
    let dir = TempDir::new().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_ankusa"));
    command.arg("check-config").current_dir(&dir);
    let output = refuse_calls(&mut command, &[libc::SYS_getrandom], libc::EIO)
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("panicked"), "{errors}");
    assert_eq!(output.status.signal(), Some(libc::SIGABRT));
}
