//! `overhead backup`: ack latency while a backup runs, and the memory of a backup and a restore.

use std::time::Duration;

use ankusa_harness::{http, poll};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{OverheadArgs, STEADY, round, summarize};
use crate::child::{Node, NodePlan};
use crate::load::{self, LoadPlan, NoProbe, Stop};
use crate::report::Report;

const TIMEOUT: Duration = Duration::from_secs(900);
const BACKLOG_BODY_BYTES: usize = 64 << 10;
const CONNECTIONS: usize = 256;

pub(super) fn bench(
    args: &OverheadArgs,
    report: &mut Report,
    mut plan: NodePlan,
    backlog: usize,
) -> Result<()> {
    set(&mut plan, "BACKUP_ENABLED", "true");
    set(&mut plan, "BACKUP_INTERVAL_MS", "1d");
    set(&mut plan, "BACKUP_WAIT_FOR_OWNER", "false");
    set(&mut plan, "BACKUP_SIGNING_KEY", "only-for-a-benchmark");
    if std::env::var_os("ANKUSA_BACKUP_STORE_TYPE").is_none() {
        let root = plan.dir.join("backup").display().to_string();
        set(&mut plan, "BACKUP_STORE_TYPE", "local");
        set(&mut plan, "BACKUP_STORE_ROOT", &root);
    }
    let node = plan.start(TIMEOUT)?;
    wait_for_run(&node, 1)?;
    let mut pairs = Vec::new();
    for run in (2..).take(args.bench.rounds as usize) {
        fill(&node, backlog)?;
        // Not recorded: the disk is still busy with the backlog.
        round(args, &node, CONNECTIONS, STEADY)?;
        plan.await_slots(TIMEOUT)?;
        let without = round(args, &node, CONNECTIONS, STEADY)?;
        http::request(node.admin, "POST", "/v1/backups", "{}", TIMEOUT)?;
        pairs.push([without, round(args, &node, CONNECTIONS, STEADY)?]);
        ensure!(
            ended(&node, run).is_none(),
            "the backup ended before the round; raise --backlog"
        );
        wait_for_run(&node, run)?;
    }
    summarize(args, report, CONNECTIONS, &pairs);
    node.kill();
    memory(report, plan)
}

/// Adds a backlog of large hooks. Refused ones are sent again, because this load can outrun the
/// creation of segments.
fn fill(node: &Node, bytes: usize) -> Result<()> {
    let mut left = (bytes / BACKLOG_BODY_BYTES) as u64;
    let mut plan = LoadPlan::new(node.ingest, "/webhooks/demo");
    plan.connections = 2;
    plan.warmup = Duration::ZERO;
    plan.body.sizes = vec![BACKLOG_BODY_BYTES];
    poll(TIMEOUT, || {
        plan.stop = Stop::Count(left);
        left -= load::run(&plan, &mut NoProbe).ok()?.acked.len();
        (left == 0).then_some(())
    })
    .context("the node did not accept the backlog")
}

/// Compares the peak memory of three starts: plain, with a full backup, and with a restore.
fn memory(report: &mut Report, mut plan: NodePlan) -> Result<()> {
    set(&mut plan, "BACKUP_ENABLED", "false");
    let node = plan.start(TIMEOUT)?;
    let (plain, hooks) = (node.peak_bytes(), node.live_hooks());
    node.kill();
    let mut add = |name: &str, node: &Node| {
        let extra = (node.peak_bytes() as f64 - plain as f64) / f64::from(1 << 20);
        report.add(format!("extra peak memory, {name}"), "MiB", &[extra]);
    };

    set(&mut plan, "BACKUP_ENABLED", "true");
    // Under a new name the backup is not incremental.
    set(&mut plan, "NODE_NAME", "bench-full");
    set(&mut plan, "BACKUP_BYTES_PER_S", "1GiB");
    let node = plan.start(TIMEOUT)?;
    wait_for_run(&node, 1)?;
    add("full backup", &node);
    let data = node.data().to_owned();
    node.kill();

    std::fs::remove_dir_all(data)?;
    let node = plan.start(TIMEOUT)?;
    ensure!(
        node.live_hooks() == hooks,
        "the restored store has a different number of hooks"
    );
    add("restore", &node);
    Ok(())
}

/// Overrides a configuration key. The last value of a key wins.
fn set(plan: &mut NodePlan, key: &str, value: &str) {
    plan.env.push((format!("ANKUSA_{key}"), value.into()));
}

/// The backup status, once that run has ended.
fn ended(node: &Node, run: u64) -> Option<Value> {
    let (_, body) = http::get(node.admin, "/v1/backups").ok()?;
    let status: Value = serde_json::from_str(&body).ok()?;
    (status["runs_ended"].as_u64()? >= run).then_some(status)
}

fn wait_for_run(node: &Node, run: u64) -> Result<()> {
    let status = poll(TIMEOUT, || ended(node, run)).context("the backup timed out")?;
    ensure!(
        status["last"]["error"].is_null(),
        "the backup failed: {}",
        status["last"]
    );
    Ok(())
}
