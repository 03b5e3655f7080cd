//! One host: its configuration, its data directory and the node that runs on it.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use ankusa_harness::node::{self, Boot, CONFIG_FILE};
use ankusa_harness::{free_address, http, process};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::{TIMEOUT, Wal, until};
use crate::power::host::Interrupt;

/// Error codes in `/ready` that mean the node will not serve until an operator acts.
const REFUSALS: [&str; 4] = [
    "intake_truncated",
    "intake_recreated",
    "intake_node_mismatch",
    "superseded",
];

/// A host keeps its addresses when its node restarts. Dropping it kills the node.
pub(crate) struct Host {
    pub(super) id: String,
    pub(super) ingest: SocketAddr,
    pub(super) admin: SocketAddr,
    /// The configuration for the next start or command.
    pub(super) config: Value,
    /// Further environment variables of the node and of commands.
    pub(super) variables: Vec<(&'static str, String)>,
    binary: PathBuf,
    dir: PathBuf,
    child: Option<Child>,
}

/// One of a node's two backup stores.
#[derive(Clone, Copy, Debug)]
pub(super) enum Store {
    Primary,
    Secondary,
}

/// One entry of `ankusa backup list`.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    pub(super) number: u64,
    pub(super) made_at_ms: u64,
    /// The last log position that the backup covers.
    pub(super) offset: Option<u64>,
    pub(super) partition: u64,
    /// Undelivered hooks in the backup.
    pub(super) hooks: usize,
}

impl Host {
    /// A host in `root/id` with one core, the memory log and backups in a folder. Scheduled
    /// backups are an hour apart, so the drill knows what each backup contains.
    pub(super) fn new(binary: &Path, root: &Path, id: &str, sink: SocketAddr) -> Result<Host> {
        let (ingest, admin, dir) = (free_address()?, free_address()?, root.join(id));
        let binary = binary
            .canonicalize()
            .with_context(|| format!("--binary {}", binary.display()))?;
        fs::create_dir_all(&dir)?;
        let sink = json!({
            "name": "out", "type": "http", "url": format!("http://{sink}/"), "allow_unsigned": true,
        });
        let source = json!({
            "verify": { "type": "none" }, "dedupe": { "header": "X-Event-Id" }, "sinks": [sink],
        });
        let config = json!({
            "node": { "name": format!("host-{id}"), "data_dir": dir.join("data"), "cores": 1 },
            "log": { "format": "text" },
            "http": { "ip": ingest.ip(), "port": ingest.port(), "max_body_bytes": 262_144 },
            "admin": { "ip": admin.ip(), "port": admin.port() },
            "wal": { "type": "dual", "segment_bytes": 1 << 20, "group_max_bytes": 1 << 19 },
            "intake": { "type": "memory", "node_id": id },
            "backup": {
                "enabled": true, "wait_for_owner": false, "interval_ms": "1h", "max_age_ms": "2h",
                "signing_key": "only-for-a-drill",
                "store": { "type": "local", "root": root.join("backups") },
            },
            "egress": { "allow_http": true, "allow_private": true },
            "dispatch": {
                "breaker_open_ms": 200, "breaker_max_open_ms": 200,
                "retry": { "max_ms": 300, "max_attempts": 4095 },
            },
            "sources": { "keyed": source },
        });
        Ok(Host {
            id: id.to_owned(),
            ingest,
            admin,
            config,
            variables: Vec::new(),
            binary,
            dir,
            child: None,
        })
    }

    pub(super) fn set_wal(&mut self, wal: Wal) {
        self.config["wal"]["type"] = wal.to_string().into();
    }

    pub(super) fn set_cores(&mut self, cores: u64) {
        self.config["node"]["cores"] = cores.into();
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The name, process id and addresses of the running node.
    pub(super) fn process(&self) -> Option<String> {
        let (id, pid) = (&self.id, self.child.as_ref()?.id());
        Some(format!(
            "node-{id} {pid} {} admin={}",
            self.ingest, self.admin
        ))
    }

    /// Runs `ankusa serve` and waits for readiness. Returns the reason if the node refuses to serve.
    pub(super) fn try_serve(&mut self) -> Result<Option<String>> {
        self.kill()?;
        self.write_config()?;
        let log = self.dir.join("node.log");
        let mut command = node::serve(&self.binary, &self.dir, &log)?;
        command.envs(self.variables.iter().cloned());
        process::end_with_parent(&mut command, libc::SIGKILL);
        let child = self.child.insert(command.spawn()?);
        let boot = node::wait_ready(child, self.admin, TIMEOUT, |body| {
            REFUSALS.iter().any(|code| body.contains(code)) || Interrupt::check_installed().is_err()
        })?;
        Interrupt::check_installed()?;
        match boot {
            Boot::Ready => Ok(None),
            Boot::Unready(body) => Ok(Some(body)),
            Boot::Exited(status) => Ok(Some(format!("{status}: {}", process::log_tail(&log, 3)))),
            Boot::TimedOut(state) => {
                bail!("node {} is not ready after {TIMEOUT:?}: {state}", self.id)
            }
        }
    }

    /// Runs `ankusa serve` and waits for readiness.
    pub(super) fn serve(&mut self) -> Result<()> {
        match self.try_serve()? {
            None => Ok(()),
            Some(reason) => bail!("node {} refuses to serve: {reason}", self.id),
        }
    }

    /// Sends SIGKILL to the node, if it is running.
    pub(super) fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            process::kill(&mut child)?;
        }
        Ok(())
    }

    /// Sends SIGTERM to the node and requires exit code 0.
    pub(super) fn stop(&mut self) -> Result<()> {
        let mut child = self.child.take().context("the node is not running")?;
        let status = process::stop(&mut child, TIMEOUT)?;
        ensure!(status.success(), "node {} stopped with {status}", self.id);
        Ok(())
    }

    /// Waits for a node that stops by itself, and requires exit code 0.
    pub(super) fn until_exited(&mut self) -> Result<()> {
        let child = self.child.as_mut().context("the node is not running")?;
        until("the node to exit", || Ok(child.try_wait()?.is_some()))?;
        let status = child.wait()?;
        self.child = None;
        ensure!(status.success(), "node {} exited with {status}", self.id);
        Ok(())
    }

    /// Kills the node and removes its data directory.
    pub(super) fn lose(&mut self) -> Result<()> {
        self.kill()?;
        crate::dual::remove(&self.data_dir())
    }

    /// Runs an `ankusa` command with this host's configuration and returns its output.
    pub(super) fn command(&self, words: &str) -> Result<String> {
        output(&mut self.prepare(words)?)
    }

    /// Requires that `report --check --strict` passes, or that its verdict is failed or pending.
    pub(super) fn check_strict_report(&self, must_pass: bool) -> Result<()> {
        let done = self.prepare("report --check --strict")?.output()?;
        let text = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        let expected: &[i32] = if must_pass { &[0] } else { &[1, 75] };
        ensure!(
            done.status
                .code()
                .is_some_and(|code| expected.contains(&code)),
            "`report --check --strict` must exit with {expected:?}, but ends with {}: {text}",
            done.status
        );
        Ok(())
    }

    fn prepare(&self, words: &str) -> Result<Command> {
        self.write_config()?;
        let mut command = Command::new(&self.binary);
        command.envs(self.variables.iter().cloned());
        command.args(words.split(' ')).arg("--config");
        command.arg(self.dir.join(CONFIG_FILE));
        Ok(command)
    }

    /// Sends a request to the ingest port, and returns the status and body of the response.
    pub(super) fn send(&self, request: &str) -> Result<(u16, String)> {
        let mut stream = http::connect(self.ingest, TIMEOUT)?;
        stream.write_all(request.as_bytes())?;
        let response = http::Message::read(&mut stream)?;
        let status = response.status().context("the response is not HTTP")?;
        Ok((status, String::from_utf8_lossy(&response.body).into_owned()))
    }

    /// Reads a JSON document from the admin port.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        let (_, body) = http::request(self.admin, "GET", path, "", TIMEOUT)
            .with_context(|| format!("GET {path} on node {}", self.id))?;
        Ok(serde_json::from_str(&body)?)
    }

    pub(super) fn status(&self) -> Result<Value> {
        self.get("/v1/status")
    }

    /// Writes the configuration and reloads it.
    pub(super) fn reload(&self) -> Result<()> {
        self.command("reload").map(drop)
    }

    /// Waits until every delivery has ended or is a dead letter.
    pub(super) fn until_nothing_waits(&self) -> Result<()> {
        until(&format!("node {} to empty its backlog", self.id), || {
            let status = self.status()?;
            let is_partial = status["problems"].to_string().contains("core_unavailable");
            Ok(!is_partial && status["queue"]["waiting"] == 0 && status["queue"]["in_flight"] == 0)
        })
    }

    /// Lists the backups, newest first.
    pub(super) fn backups(&self, store: Store) -> Result<Vec<Backup>> {
        let command = match store {
            Store::Primary => "backup list --json --from primary",
            Store::Secondary => "backup list --json --from secondary",
        };
        let list: Value = serde_json::from_str(&self.command(command)?)?;
        let parse = |item: &Value| {
            let hooks = item["shards"]
                .as_array()?
                .iter()
                .map(|shard| shard["hooks"].as_u64());
            Some(Backup {
                number: item["backup"].as_u64()?,
                made_at_ms: item["made_at"].as_u64()?,
                offset: item["offset"].as_u64(),
                partition: item["partition"].as_u64().unwrap_or(0),
                hooks: hooks.sum::<Option<u64>>()? as usize,
            })
        };
        let backups = list["items"]
            .as_array()
            .and_then(|items| items.iter().map(parse).collect());
        backups.with_context(|| format!("unexpected output of `backup list`: {list}"))
    }

    /// Takes a backup and returns its entry in `store`.
    pub(super) fn backup_now(&self, store: Store) -> Result<Backup> {
        self.command("backup now")?;
        let newest = self.backups(store)?.into_iter().next();
        newest.context("`backup now` succeeded, but no backup is listed")
    }

    /// Waits until the node has no undelivered hook.
    pub(super) fn until_drained(&self) -> Result<()> {
        until(&format!("node {} to deliver its hooks", self.id), || {
            let view = self.get("/v1/wal")?;
            let pending = view["intake"]["pending"].as_u64().unwrap_or(0);
            Ok(view["wal"]["deliveries"] == 0 && view["unanswered"] == json!([]) && pending == 0)
        })
    }

    /// Writes the configuration as JSON, which is valid YAML.
    fn write_config(&self) -> Result<()> {
        Ok(fs::write(
            self.dir.join(CONFIG_FILE),
            format!("{:#}\n", self.config),
        )?)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Runs a command and returns its standard output. On failure the error includes all output.
pub(super) fn output(command: &mut Command) -> Result<String> {
    let done = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    let stdout = String::from_utf8_lossy(&done.stdout);
    let stderr = String::from_utf8_lossy(&done.stderr);
    ensure!(
        done.status.success(),
        "{command:?} failed with {}: {stdout}{}",
        done.status,
        stderr.trim()
    );
    Ok(stdout.into_owned())
}
