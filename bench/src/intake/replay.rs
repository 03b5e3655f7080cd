//! How fast a node that has lost its disk and its backups recovers every hook from the log.
//!
//! The time runs from process start to the first 200 of `/ready`. It includes the store's writes and the
//! creation of slots.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::json;

use super::IntakeArgs;
use super::rig::{BROKERS, Brokers};
use crate::args::fresh_dir;
use crate::child::IntakePlan;
use crate::hostfacts::busy_mark;
use crate::ingest::{BOOT_PATIENCE, READY_PATIENCE, fill_count};
use crate::report::{Figure, Report, number, text};

const RATE_MIN: f64 = 100_000.0;

/// Runs the part.
pub fn run(
    args: &IntakeArgs,
    brokers: Option<&Brokers>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let dir = args.log_dir.join("ankusa-bench-replay");
    let files = IntakePlan::Memory {
        dir: fresh_dir(&dir)?.join("log"),
    };
    files.confirm_after(Duration::ZERO)?;
    let rates = rates_of(args, "replay from files", files, report);
    let _ = std::fs::remove_dir_all(&dir);
    let name = "records replayed from files by a boot on an empty disk";
    report.at_least(Figure::new(name, "1/s", &rates?), RATE_MIN);
    if let Some(brokers) = brokers {
        let topic = brokers.topic("replay", 1)?;
        let kafka = IntakePlan::Kafka {
            brokers: BROKERS.to_owned(),
            topic: topic.name.clone(),
        };
        let rates = rates_of(args, "replay from brokers", kafka, report)?;
        report.add("the same from brokers", "1/s", &rates);
    }
    Ok(())
}

fn rates_of(
    args: &IntakeArgs,
    subject: &str,
    log: IntakePlan,
    report: &mut Report,
) -> anyhow::Result<Vec<f64>> {
    let (bench, hooks) = (&args.bench, args.replayed);
    let mut plan = args.node.plan(bench.server_core)?;
    plan.is_floating = true;
    plan.dir = plan.dir.join(subject.replace(' ', "-"));
    plan.intake = Some(log);
    let node = plan.start(READY_PATIENCE)?;
    fill_count(&node, bench.load_core, args.body, hooks)?;
    node.kill();
    let mut rates = Vec::new();
    for round in 1..=bench.rounds as usize {
        for lost in ["data", "backup"] {
            remove(&plan.dir.join(lost))?;
        }
        let mark = busy_mark();
        let node = plan.start(BOOT_PATIENCE)?;
        let (idle, took) = (mark.idle_since(), node.boot.as_secs_f64());
        let found = node.live_hooks();
        node.kill();
        if found != Some(hooks) {
            bail!("{subject}: recovered {found:?} hooks, expected {hooks}");
        }
        rates.push(hooks as f64 / took);
        report.idles.push(idle);
        report.row(vec![
            ("subject", text(subject)),
            ("round", json!(round)),
            ("hooks", json!(hooks)),
            ("boot_s", number(took)),
            ("idle", number(idle)),
        ]);
    }
    Ok(rates)
}

fn remove(dir: &Path) -> anyhow::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| dir.display().to_string())
        }
        _ => Ok(()),
    }
}
