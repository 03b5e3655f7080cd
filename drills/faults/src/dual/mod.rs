//! Live drills of `dual` mode. They use ordinary threads and blocking I/O.
//!
//! [`kill`] is the kill drill on the file-backed test log, with host losses. [`records`] reads that log for
//! the oracle, using its documented format. [`broker`] runs the node on three real brokers.

pub mod broker;
pub mod kill;
pub mod points;
mod prober;
pub mod records;
pub(crate) mod topic;

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::client::post;
use crate::ledger::{Ledger, body};
use crate::node::{Node, NodePlan, log_tail};
use crate::sink::Sink;

/// How long a resent hook is retried until it is acked.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The environment variable that selects `dual` mode.
pub const DUAL: (&str, &str) = ("ANKUSA_WAL_TYPE", "dual");

/// Adapts another drill's node to `dual` mode: two cores, and a file-backed test log next to the data
/// directory. Start the node with [`DUAL`].
pub fn dual_node(plan: NodePlan) -> NodePlan {
    NodePlan {
        cores: 2,
        more: IN_FILES.to_owned(),
        ..plan
    }
}

const IN_FILES: &str = "intake: { type: memory, node_id: drill-1, publish_timeout_ms: 1000 }\n\
     backup: { enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: only-for-a-drill, \
     store: { type: local, root: ./backup } }";

/// The directory of a node's file-backed test log.
pub fn log_dir(plan: &NodePlan) -> PathBuf {
    plan.dir.join("data.intake")
}

/// The number of hooks that the running node has recovered from the intake log.
pub fn came_back(plan: &NodePlan) -> Result<u64> {
    let metrics = admin_text(plan, "/metrics")?;
    let mut lines = metrics.lines();
    let applied =
        lines.find_map(|line| line.strip_prefix("ankusa_intake_replay_total{result=\"applied\"} "));
    Ok(applied.context("no count of replayed hooks")?.parse()?)
}

/// Runs an `ankusa` command with a node's configuration and returns its standard output.
pub fn command(node: &NodePlan, words: &[&str]) -> Result<String> {
    let output = Command::new(&node.binary)
        .args(words)
        .arg("--config")
        .arg(node.dir.join("ankusa.yml"))
        .current_dir(&node.dir)
        .env(DUAL.0, DUAL.1)
        .stdin(Stdio::null())
        .output()?;
    if !output.status.success() {
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        bail!("{words:?}: {}: {}", output.status, said.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Gets a JSON document from a node's admin port.
pub fn admin(node: &NodePlan, path: &str) -> Result<Value> {
    let text = admin_text(node, path)?;
    serde_json::from_str(&text).context(text)
}

/// `GET /v1/wal`, repeated until every core has responded.
pub(crate) fn complete_wal(node: &NodePlan) -> Result<Value> {
    let is_partial = |wal: &Value| !wal["unanswered"][0].is_null();
    let attempt = || Some(admin(node, "/v1/wal")).filter(|wal| !wal.as_ref().is_ok_and(is_partial));
    ankusa_harness::poll(std::time::Duration::from_secs(60), attempt)
        .context("a core does not respond to GET /v1/wal")?
}

/// The response of the admin port as text.
pub fn admin_text(node: &NodePlan, path: &str) -> Result<String> {
    let config = fs::read_to_string(node.dir.join("ankusa.yml"))?;
    let line = config.lines().find_map(|line| line.strip_prefix("admin: "));
    let port = line.and_then(|line| line.rsplit("port: ").next());
    let port = port.and_then(|port| port.trim_end_matches([' ', '}']).parse().ok());
    let to = SocketAddr::from(([127, 0, 0, 1], port.context("no admin port")?));
    Ok(ankusa_harness::http::get(to, path)?.1)
}

/// Removes a directory tree if it exists.
pub fn remove(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Waits until the node is ready. Fails if it exits.
pub fn until_ready(node: &mut Node, plan: &NodePlan) -> Result<()> {
    if node
        .wait_ready()
        .with_context(|| log_tail(&plan.log_file()))?
    {
        return Ok(());
    }
    bail!("the node did not start:\n{}", log_tail(&plan.log_file()))
}

/// Retries every unacked hook with a dedupe key until it is acked, as a provider would. Returns their number.
pub fn send_again(ledger: &Ledger, address: SocketAddr, body_bytes: usize) -> Result<usize> {
    let rows = ledger.rows();
    let unacked = rows.iter().filter(|(_, row)| row.acked().is_none());
    let unacked: Vec<_> = unacked
        .filter_map(|(number, row)| Some((*number, row.key.clone()?)))
        .collect();
    let mut connection = None;
    for (number, key) in &unacked {
        let (body, end) = (body(*number, body_bytes), Instant::now() + WAIT_TIMEOUT);
        loop {
            ledger.sending(*number, &body, Some(key));
            let answer = post(&mut connection, address, Some(key), &body);
            if answer.is_err() {
                connection = None;
            }
            let status = answer.as_ref().map(|a| a.status).unwrap_or(0);
            ledger.ended(*number, answer.ok());
            if status == 201 {
                break;
            }
            if Instant::now() > end {
                bail!("request {number} is still answered {status} after {WAIT_TIMEOUT:?}");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(unacked.len())
}

/// The ids of all acked hooks.
pub fn acked_ids(ledger: &Ledger) -> BTreeSet<String> {
    let rows = ledger.rows();
    rows.values()
        .filter_map(|row| row.acked().map(str::to_owned))
        .collect()
}

/// The ids of all hooks that the sink received.
pub fn delivered_ids(sink: &Sink) -> BTreeSet<String> {
    sink.delivered().into_iter().map(|d| d.id).collect()
}
