//! `gate`: runs `wal`, `ingest`, `lone` and `intake`, and fails if a result misses its threshold.
//!
//! Results depend on the machine, so this is meant for manual or nightly runs, not for the test suite. A
//! threshold of 0 skips its check.

use anyhow::bail;
use clap::Args;

use crate::args::{BenchArgs, NodeArgs};
use crate::ingest::{self, IngestArgs};
use crate::intake::{self, IntakeArgs, Part};
use crate::lone::{self, LoneArgs};
use crate::report::{Figure, Goal, Report};
use crate::wal::{self, WalArgs};

/// Options of `gate`.
#[derive(Args, Clone, Debug)]
pub struct GateArgs {
    /// Rounds, cores, output.
    #[command(flatten)]
    pub bench: BenchArgs,
    /// The node and its data.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Minimum ratio of acked hooks to the HTTP server alone at 256 connections, 1 KB
    #[arg(long, default_value_t = 0.40, value_name = "RATIO")]
    pub ingest_ratio: f64,
    /// The same with 10 KB bodies
    #[arg(long, default_value_t = 0.0, value_name = "RATIO")]
    pub ingest_ratio_10k: f64,
    /// Maximum ratio of p99 to p50 ack latency in the ingest benchmark
    #[arg(long, default_value_t = 3.0, value_name = "RATIO")]
    pub tail: f64,
    /// Minimum acked hooks per second in the ingest benchmark
    #[arg(long, default_value_t = 0.0, value_name = "PER_S")]
    pub acked: f64,
    /// Minimum ratio of WAL groups to raw device writes, at every size
    #[arg(long, default_value_t = 0.9, value_name = "RATIO")]
    pub wal_ratio: f64,
    /// Maximum microseconds that a single ack adds to the device's sync time
    #[arg(long, default_value_t = 150.0, value_name = "MICROSECONDS")]
    pub lone: f64,
    /// Maximum microseconds that the p50 ack in dual mode adds to the slower of sync and publish
    #[arg(long, default_value_t = 300.0, value_name = "MICROSECONDS")]
    pub dual_over: f64,
    /// Minimum ratio of acked hooks in dual mode to disk mode at 512 connections, 1 KB, 5 ms
    /// confirm
    #[arg(long, default_value_t = 0.90, value_name = "RATIO")]
    pub dual_ratio: f64,
}

/// Runs the command.
pub fn run(args: &GateArgs) -> anyhow::Result<()> {
    let out = args.bench.out_dir("gate");
    let mut checks = Vec::new();
    let mut check = |report: &Report, name, bound, at_least| {
        check_all(&mut checks, report, name, bound, at_least);
    };
    if args.wal_ratio > 0.0 {
        let report = wal::bench(&wal_args(args))?;
        report.finish(&out.join("wal"))?;
        check(&report, "ratio at ", args.wal_ratio, true);
    }
    if args.ingest_ratio > 0.0 || args.tail > 0.0 || args.acked > 0.0 {
        let report = ingest::bench(&ingest_args(args, 1024))?;
        report.finish(&out.join("ingest"))?;
        check(&report, "ratio to http at 256", args.ingest_ratio, true);
        check(&report, "ack p99 over p50 at 256", args.tail, false);
        check(&report, "acked at 256", args.acked, true);
    }
    if args.ingest_ratio_10k > 0.0 {
        let report = ingest::bench(&ingest_args(args, 10_000))?;
        report.finish(&out.join("ingest-10k"))?;
        check(&report, "ratio to http at 256", args.ingest_ratio_10k, true);
    }
    if args.lone > 0.0 {
        let report = lone::bench(&LoneArgs {
            bench: args.bench.clone(),
            node: args.node.clone(),
            body: 1024,
        })?;
        report.finish(&out.join("lone"))?;
        check(&report, "ack p50 over device sync p50", args.lone, false);
    }
    if args.dual_over > 0.0 || args.dual_ratio > 0.0 {
        let (report, ended) = intake::bench(&intake_args(args))?;
        report.finish(&out.join("intake"))?;
        ended?;
        check(
            &report,
            "plain: dual ack p50 over the longer half",
            args.dual_over,
            false,
        );
        check(&report, "dual at 512: over disk", args.dual_ratio, true);
    }
    verdict(&checks)
}

fn intake_args(args: &GateArgs) -> IntakeArgs {
    let mut parts = Vec::new();
    if args.dual_over > 0.0 {
        parts.push(Part::Latency);
    }
    if args.dual_ratio > 0.0 {
        parts.push(Part::Throughput);
    }
    IntakeArgs::over_files(args.bench.clone(), args.node.clone(), parts)
}

fn ingest_args(args: &GateArgs, body: usize) -> IngestArgs {
    IngestArgs {
        bench: args.bench.clone(),
        node: args.node.clone(),
        connections: vec![256],
        body,
        deliver: false,
        no_grow: false,
    }
}

fn wal_args(args: &GateArgs) -> WalArgs {
    WalArgs {
        bench: args.bench.clone(),
        data: args.node.data.clone(),
        groups: vec![4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20],
        body: 1024,
        depth: args.node.groups_inflight,
        sync: args.node.sync,
        keep: args.node.keep,
    }
}

/// Adds a check for every figure whose name starts with `name`, unless `bound` is 0.
fn check_all(checks: &mut Vec<Goal>, report: &Report, name: &str, bound: f64, at_least: bool) {
    if bound == 0.0 {
        return;
    }
    let found: Vec<&Figure> = report
        .figures()
        .iter()
        .filter(|figure| figure.name.starts_with(name))
        .collect();
    if found.is_empty() {
        // A missing figure must fail the check.
        checks.push(Goal {
            name: format!("{name} (absent)"),
            got: f64::NAN,
            bound,
            at_least,
        });
    }
    for figure in found {
        checks.push(Goal {
            name: figure.name.clone(),
            got: figure.median,
            bound,
            at_least,
        });
    }
}

fn verdict(checks: &[Goal]) -> anyhow::Result<()> {
    let mut failed = 0;
    for check in checks {
        let word = if check.holds() { "passed" } else { "FAILED" };
        failed += usize::from(!check.holds());
        println!("{word}  {check}");
    }
    if checks.is_empty() {
        bail!("every check was skipped");
    }
    if failed > 0 {
        bail!("{failed} of {} checks failed", checks.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(got: f64, bound: f64, at_least: bool) -> Goal {
        Goal {
            name: "x".to_owned(),
            got,
            bound,
            at_least,
        }
    }

    #[test]
    fn floors_ceilings_and_absent_figures() {
        assert!(verdict(&[check(0.4, 0.4, true), check(3.0, 3.0, false)]).is_ok());
        assert!(verdict(&[check(0.39, 0.4, true)]).is_err());
        assert!(verdict(&[check(3.1, 3.0, false)]).is_err());
        assert!(verdict(&[check(f64::NAN, 0.4, true)]).is_err());
        assert!(verdict(&[check(f64::NAN, 3.0, false)]).is_err());
        assert!(verdict(&[]).is_err());
    }
}
