//! `boot`: the time from process start to the first 200 of `/ready`, on a store full of undelivered hooks.
//!
//! It is measured with a checkpoint, after a clean stop, and without one, after SIGKILL, which forces a full
//! scan. All starts use the same store. The time includes what startup writes (a new segment and a
//! checkpoint), so the checkpoints are deleted before every start of the second kind.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::json;

use crate::args::{BenchArgs, NodeArgs};
use crate::child::NodePlan;
use crate::hostfacts;
use crate::ingest::{READY_PATIENCE, fill_count};
use crate::report::{Report, number, text};

pub(crate) const BOOT_PATIENCE: Duration = Duration::from_secs(300);

/// Options of `boot`.
#[derive(Args, Clone, Debug)]
pub struct BootArgs {
    /// Rounds, cores, output.
    #[command(flatten)]
    pub bench: BenchArgs,
    /// The node and its data.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Undelivered hooks in the store
    #[arg(long, default_value_t = 1_000_000, value_name = "HOOKS")]
    pub hooks: u64,
    /// Body bytes
    #[arg(long, default_value = "1024", value_name = "BYTES", value_parser = crate::args::parse_size)]
    pub body: usize,
}

/// Runs the command.
pub fn run(args: &BootArgs) -> anyhow::Result<()> {
    let bench = &args.bench;
    let plan = args.node.plan(bench.server_core)?;
    let mut report = Report::new(
        "boot",
        hostfacts::gather(Some(&args.node.data)),
        json!({"hooks": args.hooks, "body_bytes": args.body, "rounds": bench.rounds, "core": bench.server_core}),
    );
    let node = plan.start(READY_PATIENCE)?;
    fill_count(&node, bench.load_core, args.body, args.hooks)?;
    if !node.stop(BOOT_PATIENCE) {
        bail!("the node did not shut down cleanly");
    }
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for round in 1..=bench.rounds as usize {
        let mark = hostfacts::busy_mark();
        let node = plan.start(BOOT_PATIENCE)?;
        with.push(node.boot.as_secs_f64());
        let idle = mark.idle_since();
        expect_hooks(&node, args.hooks, &mut report);
        report.row(row(
            "with checkpoint",
            round,
            node.boot,
            node.resident_bytes(),
            idle,
        ));
        node.kill();
        let removed = remove_checkpoints(&plan)?;
        if removed == 0 {
            report.warn("the store had no checkpoint: both kinds of boot scanned everything");
        }
        let mark = hostfacts::busy_mark();
        let node = plan
            .start(BOOT_PATIENCE)
            .context("booting without a checkpoint")?;
        without.push(node.boot.as_secs_f64());
        let idle = mark.idle_since();
        expect_hooks(&node, args.hooks, &mut report);
        report.row(row(
            "without checkpoint",
            round,
            node.boot,
            node.resident_bytes(),
            idle,
        ));
        if !node.stop(BOOT_PATIENCE) {
            bail!("the node did not shut down cleanly");
        }
    }
    report.add("boot with a checkpoint", "s", &with);
    report.add("boot without one", "s", &without);
    args.node.clean();
    report.finish(&bench.out_dir("boot"))?;
    Ok(())
}

fn row(
    subject: &str,
    round: usize,
    boot: Duration,
    resident: u64,
    idle: f64,
) -> crate::report::Row {
    vec![
        ("subject", text(subject)),
        ("round", json!(round)),
        ("boot_s", number(boot.as_secs_f64())),
        ("resident_bytes", json!(resident)),
        ("idle", number(idle)),
    ]
}

/// Warns unless the node has all its hooks, because otherwise the startup time is meaningless.
fn expect_hooks(node: &crate::child::Node, hooks: u64, report: &mut Report) {
    match node.live_hooks() {
        Some(found) if found == hooks => {}
        Some(found) => report.warn(format!(
            "the store held {found} hooks after a boot, not {hooks}"
        )),
        None => report.warn("the node does not report its hook count: not checked"),
    }
}

fn remove_checkpoints(plan: &NodePlan) -> anyhow::Result<usize> {
    let dir = plan.shard_dir();
    let mut removed = 0;
    for entry in std::fs::read_dir(&dir)
        .with_context(|| format!("listing {}", dir.display()))?
        .flatten()
    {
        if is_checkpoint(&entry.path()) {
            std::fs::remove_file(entry.path())?;
            removed += 1;
        }
    }
    Ok(removed)
}

fn is_checkpoint(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "ckpt")
}
