//! `ankusa-drills sim`.

use std::collections::BTreeMap;

use ankusa_drills::sim::enumerate::{every_flush, every_operation, every_step};
use ankusa_drills::sim::sweep::{Sweep, sweep};
use ankusa_drills::sim::{Plan, Report, Violation, run_seed};
use anyhow::Result;
use clap::Args;

/// Arguments of `sim`.
#[derive(Args)]
pub(crate) struct SimArgs {
    /// Seeds to run
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Operations of each seed
    #[arg(long, default_value_t = 200)]
    ops: u32,
    /// Minimum disk faults per seed
    #[arg(long, default_value_t = 5)]
    faults: u32,
    /// Threads; 0: one for each CPU
    #[arg(long, default_value_t = 0)]
    threads: usize,
    /// Use dual mode
    #[arg(long)]
    dual: bool,
    /// Instead, fail every operation of a short history and cut the power at every flush
    #[arg(long, conflicts_with_all = ["seeds", "ops", "faults", "threads"])]
    enumerate: bool,
    /// Run this one seed and print its trace
    #[arg(long, conflicts_with_all = ["seeds", "from", "threads"])]
    seed: Option<u64>,
    /// Print only the hash of the trace
    #[arg(long, requires = "seed")]
    quiet: bool,
}

/// Runs the simulation and returns whether it passed.
pub(crate) fn sim(args: &SimArgs) -> Result<bool> {
    hush();
    if let Some(seed) = args.seed {
        return Ok(one(seed, args));
    }
    if args.enumerate {
        return Ok(enumerated(args.from, args.dual));
    }
    let threads = match args.threads {
        0 => std::thread::available_parallelism().map_or(1, |n| n.get()),
        n => n,
    };
    let last = args.from + args.seeds.saturating_sub(1);
    println!(
        "sim: seeds {}..={last}, {} operations and at least {} faults each, {threads} threads",
        args.from, args.ops, args.faults
    );
    let plan = Sweep {
        from: args.from,
        seeds: args.seeds,
        ops: args.ops,
        faults: args.faults,
        threads,
        dual: args.dual,
    };
    let outcome = sweep(&plan);
    println!(
        "sim: injected {} (at least {} faults in a seed)",
        outcome.counters, outcome.faults_min
    );
    if args.dual {
        println!("sim: the log {}", outcome.log);
    }
    println!("sim: did {}", outcome.tally);
    for report in &outcome.failed {
        print_result(report, args);
    }
    tell_kinds(outcome.failed.iter().flat_map(|report| &report.violations));
    println!(
        "sim: {} seeds, {} failed, {:.1} s, {:.1} seeds/s",
        outcome.seeds,
        outcome.failed.len(),
        outcome.took.as_secs_f64(),
        outcome.seeds_per_s()
    );
    let lacks = outcome.lacks(&plan);
    if let Some(what) = lacks {
        println!("sim: NOTHING PROVEN: no seed produced any {what}");
    }
    Ok(outcome.failed.is_empty() && lacks.is_none())
}

fn one(seed: u64, args: &SimArgs) -> bool {
    println!("sim: seed {seed}");
    let report = run_seed(&Plan {
        ops: args.ops,
        faults: args.faults,
        trace: !args.quiet,
        dual: args.dual,
        ..Plan::of(seed)
    });
    println!("sim: injected {}", report.counters);
    if args.dual {
        println!("sim: the log {}", report.log);
    }
    println!("sim: did {}", report.tally);
    println!("sim: trace hash {:016x}", report.hash);
    if report.violations.is_empty() {
        println!("sim: all invariants held");
    } else {
        print_result(&report, args);
        tell_kinds(&report.violations);
    }
    report.violations.is_empty()
}

fn print_result(report: &Report, args: &SimArgs) {
    println!(
        "sim: seed {} failed; replay: ankusa-drills sim --seed {} --ops {} --faults {}{}",
        report.seed,
        report.seed,
        args.ops,
        args.faults,
        if args.dual { " --dual" } else { "" }
    );
    for violation in report.violations.iter().take(10) {
        println!("sim:   {violation}");
    }
}

/// Prints the number of violations of each kind, if there are any.
fn tell_kinds<'a>(violations: impl IntoIterator<Item = &'a Violation>) {
    let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
    for violation in violations {
        *kinds.entry(format!("{:?}", violation.kind)).or_default() += 1;
    }
    if !kinds.is_empty() {
        let kinds: Vec<String> = kinds
            .iter()
            .map(|(kind, n)| format!("{kind}={n}"))
            .collect();
        println!("sim: violations: {}", kinds.join(" "));
    }
}

fn enumerated(seed: u64, dual: bool) -> bool {
    let mut holds = true;
    let mut parts = vec![
        ("every operation", every_operation(seed, dual)),
        ("a crash at every step", every_step(seed, dual, 1)),
    ];
    if !dual {
        // Only in `disk` mode must the disk alone hold every acked hook.
        parts.push(("every flush", every_flush(seed, 20)));
    }
    for (name, part) in parts {
        println!(
            "sim: {name} (seed {seed}): {} cases, injected {}",
            part.cases, part.counters
        );
        for (case, violation) in part.broken.iter().take(10) {
            println!("sim:   {case}: {violation}");
        }
        tell_kinds(part.broken.iter().map(|(_, violation)| violation));
        holds &= part.broken.is_empty();
    }
    holds
}

/// Shortens panic output. A failed assertion is reported with its seed, like any other violation.
fn hush() {
    std::panic::set_hook(Box::new(|panic| eprintln!("sim: {panic}")));
}
