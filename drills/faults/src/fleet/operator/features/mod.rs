//! Operator actions on a node with every feature enabled, judged at the consumer.
//!
//! The invariant: every distinct event that got a 2xx reaches every sink of its source, or `status`
//! or a refusal names that loss. The drill's operator knows only what the node reports.

mod consumer;
mod events;
mod fleet;
mod ledger;
mod operator;
mod services;
mod steps;

use std::path::Path;

use anyhow::{Context, Result};

use super::OperatorOptions;
use crate::fleet::refusals::Refusals;
use crate::power::host::Interrupt;
use operator::Operator;
pub(super) use steps::{Sequence, random, scenarios};

/// Runs one sequence in `dir`, prints its result and returns whether it passed.
pub(super) fn run(
    options: &OperatorOptions,
    dir: &Path,
    sequence: &Sequence,
    refusals: &Refusals,
) -> Result<bool> {
    let mut operator = Operator::start(options, dir, sequence.wal, refusals)?;
    let mut steps = sequence.steps.iter().zip(1..);
    let result = steps
        .try_for_each(|(step, number)| {
            let done = operator.apply(*step);
            done.with_context(|| format!("step {number}, {step:?}"))
        })
        .and_then(|()| operator.finish().context("the final repair"));
    Interrupt::check_installed()?;
    let (verdict, name) = (operator.verdict(), &sequence.name);
    println!("operator: features, {name}: {verdict}");
    let faults = match result {
        Ok(()) => verdict.faults,
        Err(error) => vec![format!("{error:#}")],
    };
    for fault in faults.iter().take(5) {
        println!("operator:   {fault}");
    }
    if !faults.is_empty() {
        println!(
            "operator:   {} mode, steps: {:?}",
            sequence.wal, sequence.steps
        );
    }
    Ok(faults.is_empty())
}
