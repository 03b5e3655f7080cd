//! Plays one incident on two binaries at the same time, and compares what an outsider can count.
//!
//! No scenario has an expected result. It fails if the new binary is clearly worse than the old one, unless
//! [`listed`] gives that difference its upgrade note.

mod counts;
mod handler;
mod listed;
mod proxy;
mod scenario;
mod senders;
mod side;

use std::path::Path;
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};

use self::counts::Counts;
use self::scenario::{ROWS, Scenario};
use self::side::{Peer, Side};
use crate::fleet::in_directory;
use crate::fleet::operator::OperatorOptions;
use crate::power::host::Interrupt;

/// Runs the selected rows and seeds against the binary `old`, and returns whether each has passed.
pub(in super::super) fn run(options: &OperatorOptions, old: &Path) -> Result<Vec<bool>> {
    let run = |(name, scenario): (String, Scenario)| {
        in_directory("operator", |dir| {
            println!("operator: comparison {name}: {scenario:?}");
            let counts = play(&scenario, old, &options.binary, dir);
            Interrupt::check_installed()?;
            Ok(match counts {
                Ok([old, new]) => judge(&scenario, &old, &new),
                Err(error) => {
                    println!("operator:   {error:#}");
                    false
                }
            })
        })
    };
    select(options)?.into_iter().map(run).collect()
}

fn select(options: &OperatorOptions) -> Result<Vec<(String, Scenario)>> {
    let names = ROWS.map(|(name, _)| name);
    let wanted = &options.incidents;
    for name in wanted {
        ensure!(
            names.contains(&name.as_str()),
            "there is no comparison {name}; use one of {}",
            names.join(", ")
        );
    }
    let rows = ROWS.into_iter().map(|(name, row)| (name.to_owned(), row));
    if !wanted.is_empty() {
        return Ok(rows.filter(|(name, _)| wanted.contains(name)).collect());
    }
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
    let drawn = seeds.map(|seed| (format!("seed {seed}"), Scenario::draw(seed)));
    Ok(rows.filter(|_| !options.random_only).chain(drawn).collect())
}

/// The sides run at the same time, so that a busy host slows both.
fn play(scenario: &Scenario, old: &Path, new: &Path, dir: &Path) -> Result<[Counts; 2]> {
    let play_side = |name: &'static str, binary: &Path, peer: Peer| {
        let author = if scenario.keeps_old_file { old } else { binary };
        Side::set_up(scenario, binary, author, &dir.join(name))
            .and_then(|side| side.play(&peer))
            .with_context(|| format!("the {name} binary"))
    };
    let [of_old, of_new] = Peer::pair();
    thread::scope(|scope| {
        let old = scope.spawn(|| play_side("old", old, of_old));
        let new = play_side("new", new, of_new);
        let old = old.join().map_err(|_| anyhow!("the drill has panicked"))?;
        Ok([old?, new?])
    })
}

fn judge(scenario: &Scenario, old: &Counts, new: &Counts) -> bool {
    println!("operator:   old/new: {}", old.beside(new));
    let mut has_passed = true;
    for difference in new.regressions_from(old) {
        match listed::note(&difference, scenario) {
            Some(note) => println!("operator:   listed: {difference}: {note}"),
            None => {
                println!("operator:   WORSE: {difference}");
                has_passed = false;
            }
        }
    }
    has_passed
}
