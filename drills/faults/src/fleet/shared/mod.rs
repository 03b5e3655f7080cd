//! Three nodes with `fleet.shared`, whose hooks must reach the consumer whichever nodes are lost.
//! Nobody runs a recovery command. The `fleet` drill plays a fixed script, and the `operator` drill
//! plays seeded ones.

mod consumer;
mod copies;
mod steps;
mod team;

pub(super) use steps::{Script, acceptance, lost_host, mutual, random, without_rescue};

use std::path::Path;

use anyhow::{Context, Result};

use super::brokers::Brokers;
use super::refusals::Refusals;
use super::{Wal, in_directory};
use team::Team;

/// Plays a script and returns whether it passed. `start_log` returns `None` in `disk` mode.
pub(super) fn run(
    drill: &str,
    binary: &Path,
    script: &Script,
    refusals: &Refusals,
    start_log: impl FnOnce(&Path) -> Result<Option<Box<dyn Brokers>>>,
) -> Result<bool> {
    in_directory(drill, |dir| {
        let mut team = Team::start(binary, dir, start_log(dir)?, script, refusals)?;
        let played = script.steps.iter().zip(1..).try_for_each(|(step, number)| {
            (team.apply(*step)).with_context(|| format!("step {number}, {step:?}"))
        });
        let result = played.and_then(|()| team.finish());
        let (name, mode): (_, Wal) = (&script.name, team.wal());
        match &result {
            Ok((summary, _)) => println!("{drill}: {name}, {mode} mode: {summary}"),
            Err(error) => println!(
                "{drill}: {name}, {mode} mode: {error:#}\n{drill}:   {:?}",
                script.steps
            ),
        }
        Ok(result.is_ok_and(|(_, passed)| passed))
    })
}
