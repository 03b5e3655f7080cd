//! The `operator` drill: operator actions in any order, on the real binary with the memory log.
//!
//! The invariant: an acked hook that is still in the log or in the newest backup is delivered, or
//! the node refuses with an error code. A refusal without a cause also fails the drill.

mod actions;
mod site;

use std::num::NonZeroU32;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::in_directory;
use crate::power::host::Interrupt;
use actions::Action;
use site::Site;

/// Options of the `operator` drill.
#[derive(Clone, Debug, clap::Args)]
pub struct OperatorOptions {
    /// The ankusa binary
    #[arg(long)]
    binary: PathBuf,
    /// The seed of the first random sequence
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of random sequences
    #[arg(long, default_value_t = 6)]
    seeds: u64,
    /// Runs of the node in each random sequence
    #[arg(long, default_value_t = 6)]
    runs: u32,
    /// New hooks per second
    #[arg(long, default_value = "1000")]
    rate: NonZeroU32,
    /// Skip the fixed sequences
    #[arg(long)]
    random_only: bool,
}

/// Runs every sequence and returns whether all passed.
pub fn run(options: &OperatorOptions) -> Result<bool> {
    let fixed = actions::scenarios()
        .into_iter()
        .filter(|_| !options.random_only);
    let fixed = fixed.map(|(name, actions)| (name.to_owned(), actions));
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
    let random = seeds.map(|seed| (format!("seed {seed}"), actions::random(seed, options.runs)));
    let (mut sequences, mut failed) = (0, 0);
    for (name, actions) in fixed.chain(random) {
        let passed = in_directory("operator", |dir| {
            let mut site = Site::new(options, dir)?;
            let result = play(&mut site, &actions);
            Interrupt::check_installed()?;
            println!("operator: {name}: {}", site.summary());
            if let Err(error) = &result {
                println!("operator:   {error:#}\noperator:   actions: {actions:?}");
            }
            Ok(result.is_ok())
        })?;
        sequences += 1;
        failed += u32::from(!passed);
    }
    println!("operator: sequences={sequences} failed={failed}");
    Ok(failed == 0)
}

fn play(site: &mut Site, actions: &[Action]) -> Result<()> {
    for (index, action) in actions.iter().enumerate() {
        site.apply(*action)
            .with_context(|| format!("action {}, {action:?}", index + 1))?;
    }
    site.finish().context("the final start")
}
