//! `ankusa-drills kill`, in both modes.

use std::path::PathBuf;

use ankusa_drills::dual::kill::DualPlan;
use ankusa_drills::kill::{self, KillPlan};
use ankusa_wal::mutations::Mutation;
use anyhow::Result;
use clap::Args;

use crate::dual_command;

/// Arguments of `kill`.
#[derive(Args)]
pub(crate) struct KillArgs {
    /// The ankusa binary; named points and controls need one built with the feature mutations
    #[arg(long)]
    binary: PathBuf,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of kills
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// Hooks acked before each kill
    #[arg(long, default_value_t = 2000)]
    acked: usize,
    /// Cores of the node
    #[arg(long, default_value_t = 2)]
    cores: usize,
    /// Cores of the node in every second round [default: --cores]
    #[arg(long, value_name = "CORES", conflicts_with = "dual")]
    other_cores: Option<usize>,
    /// Use dual mode; every third kill also deletes the data directory
    #[arg(long)]
    dual: bool,
    /// Skip the negative controls
    #[arg(long)]
    without_control: bool,
    /// Run only the negative controls
    #[arg(long, conflicts_with = "without_control")]
    only_controls: bool,
    /// Run only the phase for the quarantine, jobs, managed sources, limits and the archive
    #[arg(long, conflicts_with = "only_controls")]
    only_state: bool,
    /// Keep the working directory
    #[arg(long)]
    keep: bool,
}

/// Runs the drill, prints the results and returns whether it passed.
pub(crate) fn run(args: &KillArgs) -> Result<bool> {
    let dir = tempfile::Builder::new().prefix("drill-kill-").tempdir()?;
    println!("kill: seed {}", args.seed);
    let holds = match args.dual {
        _ if args.only_state => Ok(true),
        true => dual(args, dir.path().into()),
        false => disk(args, dir.path().into()),
    };
    let holds = holds.and_then(|holds| {
        if !args.only_controls {
            let (binary, dir) = (args.binary.canonicalize()?, dir.path().join("state"));
            println!(
                "kill: {}",
                kill::state::run(&binary, &dir, args.seed, args.dual)?
            );
        }
        Ok(holds)
    });
    if args.keep || !matches!(holds, Ok(true)) {
        println!("kill: kept {}", dir.keep().display());
    }
    holds
}

fn dual(args: &KillArgs, dir: PathBuf) -> Result<bool> {
    let plan = DualPlan {
        binary: args.binary.canonicalize()?,
        dir: dir.join("promise"),
        seed: args.seed,
        kills: args.kills,
        acked_per_kill: args.acked,
        cores: args.cores,
    };
    let mut holds = args.only_controls || dual_command::kill(&plan)?;
    if !args.without_control {
        holds &= dual_command::controls(&plan, &dir)?;
    }
    Ok(holds)
}

fn disk(args: &KillArgs, dir: PathBuf) -> Result<bool> {
    let plan = KillPlan {
        binary: args.binary.canonicalize()?,
        dir: dir.join("promise"),
        seed: args.seed,
        kills: args.kills,
        acked_per_kill: args.acked,
        cores: args.cores,
        mutation: None,
    };
    let mut holds = args.only_controls || promise(&plan, args.other_cores.unwrap_or(args.cores))?;
    if !args.without_control {
        holds &= control(&plan, dir.join("control"))?;
    }
    Ok(holds)
}

fn promise(plan: &KillPlan, other_cores: usize) -> Result<bool> {
    let report = kill::run(plan, other_cores)?;
    let (random, named, boot) = report.kills;
    println!("kill: {random} at random moments, {named} at named points, {boot} during boot");
    for missed in &report.missed {
        println!("kill: MISSED {missed}");
    }
    println!("kill: {}", report.verdict);
    for example in &report.verdict.examples {
        println!("kill:   {example}");
    }
    Ok(report.holds())
}

/// The negative control. Acking before the write is submitted must lose hooks.
fn control(plan: &KillPlan, dir: PathBuf) -> Result<bool> {
    let control = KillPlan {
        dir,
        kills: 5,
        mutation: Some(Mutation::AckBeforeWrite.name().into()),
        ..plan.clone()
    };
    let report = kill::run(&control, control.cores)?;
    let caught = report.verdict.missing > 0;
    println!(
        "kill: control ack_before_write {}: {}",
        if caught { "caught" } else { "MISSED" },
        report.verdict
    );
    Ok(caught)
}
