//! The `operator` drill: operator actions in any order, on the real binary.
//!
//! Store sequences lose, restore and copy one node's store. `features` sequences follow hooks
//! through every feature to the consumer. `shared` sequences lose and rescue the nodes of a fleet.
//! `traffic` sequences keep a provider sending to a node on a small volume. In all of them, a request may be
//! refused only for a reason that the drill has caused. `incidents` compares the daily check with what has arrived.
//!
//! The invariant of a store sequence: an acked hook that is still in the log or in the newest backup is delivered, or
//! the node refuses with an error code. A refused start without a cause also fails the drill.

mod actions;
mod features;
mod incidents;
mod site;
mod traffic;
mod volume;

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use ankusa_intake::memory::{MemoryLog, MemoryOptions};
use anyhow::{Context, Result};

use super::brokers::Brokers;
use super::refusals::Refusals;
use super::servers::nats::Nats;
use super::servers::valkey::Single;
use super::{in_directory, shared};
use crate::power::host::Interrupt;
use actions::Action;
use site::Site;

/// Options of the `operator` drill.
#[derive(Clone, Debug, clap::Args)]
pub struct OperatorOptions {
    /// The ankusa binary
    #[arg(long)]
    binary: PathBuf,
    /// Compare the binary with this earlier one, in fixed and random incidents
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["only", "real_servers"])]
    against: Option<PathBuf>,
    /// The seed of the first random sequence
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of random sequences
    #[arg(long, default_value_t = 6)]
    seeds: u64,
    /// Rounds of hooks in each random sequence
    #[arg(long, default_value_t = 6)]
    runs: u32,
    /// New hooks per second
    #[arg(long, default_value = "1000")]
    rate: NonZeroU32,
    /// Skip the fixed sequences
    #[arg(long)]
    random_only: bool,
    /// Run only one kind of sequence
    #[arg(long, value_enum)]
    only: Option<Kind>,
    /// Run only the incidents with these names
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    incidents: Vec<String>,
    /// How often the daily check runs in each phase of an incident
    #[arg(long, default_value = "2")]
    checks: NonZeroU32,
    /// Run only feature sequences, on Kafka, MinIO and Valkey
    #[arg(long, conflicts_with = "only")]
    real_servers: bool,
    /// The script that manages the Kafka brokers. Brokers that are already up are reused
    #[arg(long, default_value = "drills/kafka", value_name = "SCRIPT")]
    kafka: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    /// Restores, rollbacks and trimmed logs on one node
    Store,
    /// Every feature at once, on two nodes
    Features,
    /// Rescue and retirement on three nodes with fleet.shared, MinIO, Valkey and JetStream
    Shared,
    /// One fixed shared sequence in disk mode, in which a host is lost and its hooks are rescued
    Rescue,
    /// Erasures, slow backups, stalls and outages on a small volume, while a provider sends
    Traffic,
    /// The daily check and the advice of a node from `init`, in one incident after another
    Incidents,
}

/// Runs every sequence and returns whether all passed.
pub fn run(options: &OperatorOptions) -> Result<bool> {
    let mut results = Vec::new();
    let refusals = &Refusals::default();
    let only = options
        .only
        .or(options.against.as_ref().map(|_| Kind::Incidents))
        .or(options.incidents.first().map(|_| Kind::Incidents));
    let runs = |kind| only.is_none_or(|only| only == kind);
    if runs(Kind::Store) && !options.real_servers {
        results.extend(run_store_sequences(options, refusals)?);
    }
    if runs(Kind::Traffic) && !options.real_servers {
        results.extend(traffic::run_sequences(options, refusals)?);
    }
    if let Some(old) = &options.against {
        results.extend(incidents::comparison::run(options, old)?);
    } else if runs(Kind::Incidents) && !options.real_servers && !options.random_only {
        results.extend(incidents::run(options)?);
    }
    if runs(Kind::Features) {
        results.extend(run_feature_sequences(options, refusals)?);
    }
    if runs(Kind::Shared) && !options.real_servers {
        results.extend(run_shared_sequences(options, refusals)?);
    }
    if options.only == Some(Kind::Rescue) {
        let (binary, script) = (&options.binary, shared::lost_host());
        results.push(shared::run("operator", binary, &script, refusals, |_| {
            Ok(None)
        })?);
    }
    let failed = results.iter().filter(|passed| !**passed).count();
    println!(
        "operator: sequences={} failed={failed} {refusals}",
        results.len()
    );
    Ok(failed == 0)
}

fn run_feature_sequences(options: &OperatorOptions, refusals: &Refusals) -> Result<Vec<bool>> {
    if !options.real_servers && !Single::is_installed() {
        println!(
            "operator: fleet dedupe is NOT TESTED: valkey-server is missing (run `drills/servers/fleet install`)"
        );
    }
    let fixed = features::scenarios()
        .into_iter()
        .filter(|_| !options.random_only);
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
    let random = seeds.map(|seed| features::random(seed, options.runs, options.real_servers));
    let run = |sequence| {
        in_directory("operator", |dir| {
            features::run(options, dir, &sequence, refusals)
        })
    };
    fixed.chain(random).map(run).collect()
}

/// Even seeds use `disk` mode.
fn run_shared_sequences(options: &OperatorOptions, refusals: &Refusals) -> Result<Vec<bool>> {
    let fixed = [shared::lost_host, shared::mutual]
        .into_iter()
        .flat_map(|script| [(script(), true), (script(), false)])
        .filter(|_| !options.random_only);
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
    let random = seeds.map(|seed| (shared::random(seed, options.runs), !seed.is_multiple_of(2)));
    let run = |(script, is_dual): (shared::Script, bool)| {
        shared::run("operator", &options.binary, &script, refusals, |dir| {
            let nats = is_dual.then(|| Nats::start(dir)).transpose()?;
            Ok(nats.map(|nats| Box::new(nats) as Box<dyn Brokers>))
        })
    };
    fixed.chain(random).map(run).collect()
}

fn run_store_sequences(options: &OperatorOptions, refusals: &Refusals) -> Result<Vec<bool>> {
    let fixed = actions::scenarios()
        .into_iter()
        .filter(|_| !options.random_only);
    let fixed = fixed.map(|(name, actions)| (name.to_owned(), actions));
    let seeds = options.seed..options.seed.saturating_add(options.seeds);
    let random = seeds.map(|seed| (format!("seed {seed}"), actions::random(seed, options.runs)));
    let mut results = Vec::new();
    for (name, actions) in fixed.chain(random) {
        let passed = in_directory("operator", |dir| {
            let mut site = Site::new(options, dir, refusals)?;
            let result = play(&mut site, &actions);
            Interrupt::check_installed()?;
            println!("operator: {name}: {}", site.summary());
            if let Err(error) = &result {
                println!("operator:   {error:#}\noperator:   actions: {actions:?}");
            }
            Ok(result.is_ok())
        })?;
        results.push(passed);
    }
    Ok(results)
}

/// Opens the test log of a sequence, or creates it with one partition.
fn open_log(dir: &Path) -> Result<MemoryLog> {
    Ok(MemoryLog::open(MemoryOptions {
        dir: dir.join("log"),
        partitions: 1,
        sync: true,
        retention_bytes: None,
    })?)
}

fn play(site: &mut Site, actions: &[Action]) -> Result<()> {
    for (index, action) in actions.iter().enumerate() {
        site.apply(*action)
            .with_context(|| format!("action {}, {action:?}", index + 1))?;
    }
    site.finish().context("the final start")
}
