//! Kills a node while it writes managed sources, limit overrides, quarantined hooks, the archive
//! and job cursors, and checks all of them through the admin API.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Child;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use ankusa_harness::http::{self, Connection, Message, Server};
use ankusa_harness::node::{self, Boot};
use ankusa_harness::{free_address, poll, process};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::rng::Rng;

const TIMEOUT: Duration = Duration::from_secs(60);
const ROUNDS: u32 = 3;
const GENUINE: &str = "the-genuine-token";

/// A change that the node has acknowledged.
enum Acked {
    /// An admin path, and a member that it must show.
    Setting(String, &'static str, Value),
    /// A hook that must be delivered and archived.
    Genuine(String),
    /// A hook that must stay in quarantine.
    Forged(String),
}

/// A node that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = process::kill(&mut self.0);
    }
}

struct Site<'a> {
    binary: &'a Path,
    dir: &'a Path,
    is_dual: bool,
    ingest: SocketAddr,
    admin: SocketAddr,
    sink: SocketAddr,
}

impl Site<'_> {
    fn sinks(&self) -> Value {
        json!([{ "type": "http", "url": format!("http://{}/", self.sink), "allow_unsigned": true }])
    }

    fn start(&self, token: &str) -> Result<Running> {
        let mut config = json!({
            "node": { "name": "drill", "data_dir": "./data", "cores": 2 },
            "http": { "ip": "127.0.0.1", "port": self.ingest.port(), "max_body_bytes": 4096 },
            "admin": { "ip": "127.0.0.1", "port": self.admin.port() },
            "wal": { "segment_bytes": 1 << 20, "group_max_bytes": 1 << 18 },
            "egress": { "allow_http": true, "allow_private": true },
            "source_store": { "type": "persistent" },
            "archive": { "store": { "type": "local", "root": "./archive" }, "roll_ms": 100 },
            "quarantine": { "burst": 100_000 },
            "sources": { "guarded": {
                "verify": { "type": "bearer", "secret": token },
                "on_verify_failure": "quarantine",
                "sinks": self.sinks(),
            } },
        });
        if self.is_dual {
            config["wal"]["type"] = "dual".into();
            config["intake"] = json!({ "type": "memory", "node_id": "drill" });
            config["backup"] = json!({
                "enabled": true, "wait_for_owner": false, "max_age_ms": "1h", "signing_key": "a-key-of-some-length",
                "store": { "type": "local", "root": "./backup" },
            });
        }
        fs::write(self.dir.join(node::CONFIG_FILE), format!("{config:#}"))?;
        let log = self.dir.join("node.log");
        let mut command = node::serve(self.binary, self.dir, &log)?;
        process::end_with_parent(command.current_dir(self.dir), libc::SIGKILL);
        let mut running = Running(command.spawn()?);
        let boot = node::wait_ready(&mut running.0, self.admin, TIMEOUT, |_| false)?;
        ensure!(
            boot == Boot::Ready,
            "{boot:?}\n{}",
            process::log_tail(&log, 25)
        );
        Ok(running)
    }

    fn call(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let (status, text) = http::request(self.admin, method, path, &body, TIMEOUT)?;
        ensure!(status < 300, "{method} {path}: {status} {text}");
        Ok(serde_json::from_str(&text)?)
    }

    fn wait(&self, path: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        let get = || self.call("GET", path, None);
        poll(TIMEOUT, || get().ok().filter(&holds))
            .with_context(|| format!("timeout at {path}: {:?}", get()))
    }

    /// Posts a hook whose body is its token, and returns its id.
    fn post(&self, source: &str, token: &str) -> Result<String> {
        let request = format!(
            "POST /webhooks/{source} HTTP/1.1\r\nhost: drill\r\nauthorization: Bearer {token}\r\n\
             content-length: {}\r\n\r\n{token}",
            token.len()
        );
        let mut stream = http::connect(self.ingest, TIMEOUT)?;
        stream.write_all(request.as_bytes())?;
        id_of(&serde_json::from_slice(&Message::read(&mut stream)?.body)?)
    }

    /// Makes changes of every kind until a request fails.
    fn write(&self, round: u32, acked: &Sender<Acked>) -> Result<()> {
        for n in 1000u32.. {
            let tenant = format!("t{round}-{n}");
            let path = format!("/v1/tenants/{tenant}/sources");
            let source =
                json!({ "name": "s", "verify": { "type": "none" }, "sinks": self.sinks() });
            self.call("POST", &path, Some(source))?;
            acked.send(Acked::Setting(path + "/s", "revision", 1.into()))?;
            let path = format!("/v1/tenants/{tenant}/rate-limit");
            self.call("PUT", &path, Some(json!({ "rate": n, "burst": n })))?;
            acked.send(Acked::Setting(path, "burst", n.into()))?;
            acked.send(Acked::Genuine(self.post(&format!("{tenant}/s"), GENUINE)?))?;
            acked.send(Acked::Forged(self.post("guarded", "a-guess")?))?;
            acked.send(Acked::Genuine(self.post("guarded", GENUINE)?))?;
        }
        Ok(())
    }

    /// Starts the node with a wrong token and kills it after `count` changes.
    fn kill_while_writing(&self, round: u32, count: usize) -> Result<Vec<Acked>> {
        let running = self.start("a-mistyped-token")?;
        let (sender, receiver) = channel();
        std::thread::scope(|scope| {
            let writer = scope.spawn(move || self.write(round, &sender));
            let mut acked: Vec<Acked> = receiver.iter().take(count).collect();
            drop(running);
            acked.extend(receiver);
            ensure!(
                acked.len() >= count,
                "a change was refused: {:?}",
                writer.join()
            );
            Ok(acked)
        })
    }

    /// Kills the node during a job. `counter` must still end at the `expected` member of a dry run,
    /// which it exceeds if the job loses its cursor.
    fn kill_during_job(
        &self,
        running: Running,
        kind: &str,
        counter: &str,
        expected: &str,
    ) -> Result<Running> {
        let start = |dry_run: bool| {
            let request = json!({ "kind": kind, "since": 0, "per_second": 20, "dry_run": dry_run });
            self.call("POST", "/v1/replays", Some(request))
        };
        let count = start(true)?;
        let path = format!("/v1/replays/{}", id_of(&start(false)?)?);
        self.wait(&path, |job| job[counter].as_u64() > Some(1))?;
        drop(running);
        let running = self.start(GENUINE)?;
        // Refused if the job has already ended.
        let _ = self.call("PATCH", &path, Some(json!({ "per_second": 10_000 })));
        let job = self.wait(&path, |job| job["state"] == "done")?;
        let (done, counted) = (job[counter].as_u64(), count[expected].as_u64());
        // A kill can archive a hook twice, and a restarted job may resend both copies.
        ensure!(
            done == counted || (kind == "archive" && done > counted),
            "{job} differs from {count}"
        );
        let quarantined = self.call("GET", "/v1/quarantine", None)?["total"].take();
        self.wait("/v1/wal", |wal| {
            wal["unanswered"] == json!([]) && wal["wal"]["hooks"] == quarantined
        })?;
        Ok(running)
    }
}

fn id_of(response: &Value) -> Result<String> {
    let id = response["id"].as_str().map(String::from);
    id.with_context(|| format!("no id in {response}"))
}

/// Runs the phase and returns a summary. A lost change is an error.
pub fn run(binary: &Path, dir: &Path, seed: u64, is_dual: bool) -> Result<String> {
    fs::create_dir_all(dir.join("archive"))?;
    let (sender, deliveries) = channel();
    let sink = Server::start(Connection::KeepAlive, move |request| {
        sender.send(request).map_or(503, |()| 200)
    })?;
    let site = Site {
        binary,
        dir,
        is_dual,
        ingest: free_address()?,
        admin: free_address()?,
        sink: sink.address(),
    };
    let (mut rng, mut acked) = (Rng::new(seed), Vec::new());
    for round in 0..ROUNDS {
        acked.extend(site.kill_while_writing(round, rng.range(25, 50) as usize)?);
    }
    let mut running = site.start(GENUINE)?;
    for (kind, counter, expected) in [
        ("quarantine", "skipped", "skipped"),
        ("archive", "moved", "matched"),
    ] {
        running = site.kill_during_job(running, kind, counter, expected)?;
        let mut delivered = BTreeSet::new();
        for request in deliveries.try_iter() {
            ensure!(
                request.body == GENUINE.as_bytes(),
                "a forged hook was delivered"
            );
            delivered.extend(request.header("x-ankusa-id").map(String::from));
        }
        for change in &acked {
            match change {
                Acked::Setting(path, member, value) => {
                    let shown = site.call("GET", path, None)?;
                    ensure!(shown[member] == *value, "{path} has changed: {shown}");
                }
                Acked::Genuine(id) => ensure!(
                    delivered.contains(id),
                    "{id} is missing after the {kind} job"
                ),
                Acked::Forged(id) => {
                    site.call("GET", &format!("/v1/quarantine/{id}"), None)?;
                }
            }
        }
    }
    sink.stop();
    Ok(format!(
        "state: {} changes and 2 jobs survived {} kills",
        acked.len(),
        ROUNDS + 2
    ))
}
