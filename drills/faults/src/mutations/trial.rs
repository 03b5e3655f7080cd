//! Enables one mutation and checks that it is detected. The same seed or test must pass without the mutation,
//! or its failure proves nothing. Needs the `mutations` feature.

use std::process::Command;

use anyhow::{Context, Result, bail};

use super::{FLEET_SIM, Mutation, NoticedBy, noticed_by};
use crate::sim::run::{Plan, run_seed};

/// The result of trying a mutation.
pub struct Noticed {
    /// Whether the mutation was detected.
    pub is_caught: bool,
    /// How it was detected, or what was tried.
    pub how: String,
}

/// Runs the check that must detect `mutation`. A simulation starts at seed `from`, and `seeds` overrides its
/// maximum number of seeds.
pub fn try_out(mutation: Mutation, from: u64, seeds: Option<u64>) -> Result<Noticed> {
    match noticed_by(mutation) {
        NoticedBy::Sim(most) => simulate(mutation, from, seeds.unwrap_or(most), false),
        NoticedBy::DualSim(most) => simulate(mutation, from, seeds.unwrap_or(most), true),
        NoticedBy::Test(test) => test_notices(mutation.name(), test),
    }
}

/// Runs seeds until one detects the mutation. Disk probes are off, to show that the client's and the sinks'
/// records are enough to detect it after crashes and recoveries.
fn simulate(mutation: Mutation, from: u64, seeds: u64, dual: bool) -> Result<Noticed> {
    let run = |seed, mutation| {
        ankusa_wal::mutations::set(mutation);
        let report = run_seed(&Plan {
            probes: false,
            dual,
            ..Plan::of(seed)
        });
        ankusa_wal::mutations::set(None);
        report.violations.first().map(ToString::to_string)
    };
    for seed in from..from + seeds {
        let Some(violation) = run(seed, Some(mutation)) else {
            continue;
        };
        if let Some(violation) = run(seed, None) {
            bail!("seed {seed} fails without any mutation: {violation}");
        }
        return Ok(Noticed {
            is_caught: true,
            how: format!("seed {seed}: {violation}"),
        });
    }
    Ok(Noticed {
        is_caught: false,
        how: format!("not detected in {seeds} seeds"),
    })
}

/// Reports whether the test fails with the mutation, and checks that it passes without it.
fn test_notices(name: &str, test: &'static str) -> Result<Noticed> {
    let Some(output) = failure_of(test, name, None)? else {
        return Ok(Noticed {
            is_caught: false,
            how: "it passes".to_owned(),
        });
    };
    // The fleet simulation tries more seeds with a mutation than without one.
    let failed = output.lines().find_map(|line| {
        let (seed, _) = line.strip_prefix("seed ")?.split_once(": ")?;
        Some((seed.parse::<u64>().ok()?, line))
    });
    let (seed, how) = failed
        .filter(|_| NoticedBy::Test(test) == FLEET_SIM)
        .unzip();
    if let Some(output) = failure_of(test, "", seed)? {
        bail!("the test {test} fails without any mutation: {output}");
    }
    Ok(Noticed {
        is_caught: true,
        how: how.unwrap_or("it fails").to_owned(),
    })
}

/// Runs a test, and returns its output if it fails. `seed` limits the fleet simulation to that seed.
fn failure_of(test: &'static str, mutation: &str, seed: Option<u64>) -> Result<Option<String>> {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../cargo"));
    // The fleet simulation may need hundreds of seeds.
    let build = match NoticedBy::Test(test) == FLEET_SIM {
        true => "--engine test --profile optimized --no-default-features --lib",
        false => "test --lib --test node",
    };
    command
        .args(build.split(' '))
        .args(["--", "--include-ignored", "--exact", test])
        .env("ANKUSA_MUTATION", mutation);
    if let Some(seed) = seed {
        command
            .env("ANKUSA_SIM_SEED", seed.to_string())
            .env("ANKUSA_FLEET_SEEDS", "1");
    }
    let output = command.output().context("drills/cargo")?;
    let said = String::from_utf8_lossy(&output.stdout);
    let ended = |result: &str| said.contains(&format!("test result: {result};"));
    match (ended("ok. 1 passed"), ended("FAILED. 0 passed; 1 failed")) {
        (true, false) => Ok(None),
        (false, true) => Ok(Some(said.into_owned())),
        _ => bail!(
            "the test {test} did not run: {said}{}",
            String::from_utf8_lossy(&output.stderr)
        ),
    }
}
