//! Enables one mutation and checks that it is detected. The same seed or test must pass without the mutation,
//! or its failure proves nothing. Needs the `mutations` feature.

use std::process::Command;

use anyhow::{Context, Result, bail};

use super::{Mutation, NoticedBy};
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
pub fn try_out(mutation: &Mutation, from: u64, seeds: Option<u64>) -> Result<Noticed> {
    match mutation.noticed_by {
        NoticedBy::Sim(most) => simulate(mutation.name, from, seeds.unwrap_or(most), false),
        NoticedBy::DualSim(most) => simulate(mutation.name, from, seeds.unwrap_or(most), true),
        NoticedBy::Test(test) => test_notices(mutation.name, test),
    }
}

/// Runs seeds until one detects the mutation. Disk probes are off, to show that the client's and the sinks'
/// records are enough to detect it after crashes and recoveries.
fn simulate(name: &str, from: u64, seeds: u64, dual: bool) -> Result<Noticed> {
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
        let Some(violation) = run(seed, Some(name)) else {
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

/// Checks that the test passes without the mutation, and reports whether it fails with it.
fn test_notices(name: &str, test: &str) -> Result<Noticed> {
    let run = |mutation: &str| -> Result<bool> {
        let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/cargo"))
            .args(["test", "--tests", "--", "--exact", test])
            .env("ANKUSA_MUTATION", mutation)
            .output()
            .context("drills/cargo")?;
        let said = String::from_utf8_lossy(&output.stdout);
        let ended = |word: &str| said.contains(&format!("test {test} ... {word}\n"));
        match (ended("ok"), ended("FAILED")) {
            (true, false) => Ok(true),
            (false, true) => Ok(false),
            _ => bail!(
                "the test {test} did not run: {said}{}",
                String::from_utf8_lossy(&output.stderr)
            ),
        }
    };
    if !run("")? {
        bail!("the test {test} fails without any mutation");
    }
    Ok(Noticed {
        is_caught: !run(name)?,
        how: "it fails".to_owned(),
    })
}
