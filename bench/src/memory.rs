//! `memory`: the node's resident memory per undelivered hook and per dedupe key.
//!
//! A first batch of hooks fills the caches and buffers. The result is the growth during a second batch,
//! divided by its size. The difference between a run with keys and one without is the cost of a key. Hash
//! tables grow in steps, so the result depends on the batch sizes, and the report lists every reading.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::args::{BenchArgs, NodeArgs};
use crate::child::{Node, NodePlan};
use crate::hostfacts;
use crate::ingest::{READY_PATIENCE, filling};
use crate::load::{self, NoProbe, Stop};
use crate::report::{Report, text};

const KEY_HEADER: &str = "X-Event-Id";
const STEPS: u64 = 8;

/// Options of `memory`.
#[derive(Args, Clone, Debug)]
pub struct MemoryArgs {
    /// Rounds, cores, output; times are not used.
    #[command(flatten)]
    pub bench: BenchArgs,
    /// The node and its data.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Hooks before the first reading
    #[arg(long, default_value_t = 250_000, value_name = "HOOKS")]
    pub first: u64,
    /// Hooks between the first reading and the last
    #[arg(long, default_value_t = 1_000_000, value_name = "HOOKS")]
    pub then: u64,
    /// Body bytes
    #[arg(long, default_value = "1024", value_name = "BYTES", value_parser = crate::args::parse_size)]
    pub body: usize,
}

/// Runs the command.
pub fn run(args: &MemoryArgs) -> anyhow::Result<()> {
    let mut report = Report::new(
        "memory",
        hostfacts::gather(Some(&args.node.fresh_dir()?)),
        json!({"first": args.first, "then": args.then, "body_bytes": args.body, "sink": "paused", "sync": args.node.sync_mode().name()}),
    );
    let mut slopes = [Vec::new(), Vec::new()];
    for round in 1..=args.bench.rounds {
        for keyed in [false, true] {
            let mut plan = args.node.plan(args.bench.server_core)?;
            plan.key_header = keyed.then(|| KEY_HEADER.to_owned());
            let slope = slope(args, &plan, (round, keyed), &mut report)?;
            slopes[usize::from(keyed)].push(slope);
        }
    }
    let [bare, keyed] = slopes;
    let key: Vec<f64> = keyed.iter().zip(&bare).map(|(k, b)| k - b).collect();
    for (name, slopes) in [
        ("resident, a hook without key", &bare),
        ("resident, a hook with key", &keyed),
        ("resident, the key alone", &key),
    ] {
        report.add(name, "bytes", slopes);
    }
    args.node.clean();
    report.finish(&args.bench.out_dir("memory"))?;
    Ok(())
}

fn slope(
    args: &MemoryArgs,
    plan: &NodePlan,
    (round, keyed): (u32, bool),
    report: &mut Report,
) -> anyhow::Result<f64> {
    let node = plan.start(READY_PATIENCE)?;
    let empty = node.resident_bytes();
    take(&node, args, keyed, args.first)?;
    let first = node.resident_bytes();
    let mut readings = vec![(0, empty), (args.first, first)];
    for step in 1..=STEPS {
        take(&node, args, keyed, args.then / STEPS)?;
        readings.push((
            args.first + step * (args.then / STEPS),
            node.resident_bytes(),
        ));
    }
    for (hooks, resident) in &readings {
        report.row(vec![
            ("round", Value::from(round)),
            ("keyed", Value::from(keyed)),
            ("hooks", Value::from(*hooks)),
            ("resident_bytes", Value::from(*resident)),
            ("sink", text("paused")),
        ]);
    }
    node.stop(Duration::from_secs(60));
    let (last_hooks, last) = readings[readings.len() - 1];
    Ok(last.saturating_sub(first) as f64 / (last_hooks - args.first).max(1) as f64)
}

fn take(node: &Node, args: &MemoryArgs, keyed: bool, hooks: u64) -> anyhow::Result<()> {
    let mut plan = filling(node, args.bench.load_core, args.body);
    plan.stop = Stop::Count(hooks);
    plan.key_header = keyed.then(|| KEY_HEADER.to_owned());
    let result = load::run(&plan, &mut NoProbe)?;
    anyhow::ensure!(
        result.acked.len() == hooks,
        "{} of {hooks} acked: {:?}",
        result.acked.len(),
        result.outcomes
    );
    Ok(())
}
