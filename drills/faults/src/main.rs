//! The `ankusa-drills` command.

mod dual_command;
mod kill_command;
mod mutations_command;
mod sim_command;

use std::path::PathBuf;
use std::process::ExitCode;

use ankusa_drills::all::{self, AllPlan};
use ankusa_drills::cores::{self, CoresPlan};
use ankusa_drills::disk::{self, DiskPlan};
use ankusa_drills::dm::DmPlan;
use ankusa_drills::dm::hardware::Hardware;
use ankusa_drills::dual::broker::{self, BrokerPlan};
use ankusa_drills::fleet::acceptance::{self, FleetOptions};
use ankusa_drills::fleet::host_loss::{self, HostLossOptions};
use ankusa_drills::fleet::operator::{self, OperatorOptions};
use ankusa_drills::fleet::sandbox::{self, SandboxOptions};
use ankusa_drills::fleet::soak::{self, SoakOptions};
use ankusa_drills::power::host::{HOST_LACKS, HostLacks};
use ankusa_drills::power::{self, PowerPlan};
use ankusa_drills::shutdown::{self, ShutdownPlan};
use ankusa_drills::sync_mode;
use anyhow::Result;
use clap::{Parser, Subcommand};

/// Fault-injection tests for ankusa. Each prints how many hooks were acked, recovered, missing,
/// altered and invented. Exit code 0 means that it passed, and 3 that this host cannot run it
#[derive(Parser)]
#[command(name = "ankusa-drills", version)]
struct Cli {
    #[command(subcommand)]
    drill: Drill,
}

#[derive(Subcommand)]
enum Drill {
    /// Send one dedupe key to all cores at once, and restart with fewer and more cores
    Cores {
        /// The ankusa binary
        #[arg(long)]
        binary: PathBuf,
        /// Keys posted at each boot
        #[arg(long, default_value_t = 20)]
        keys: u64,
    },
    /// SIGKILL under load, at random moments, at failpoints and during startup
    #[command(after_help = "Example: ankusa-drills kill --binary target/debug/ankusa --kills 10")]
    Kill(kill_command::KillArgs),
    /// Inject faults into three real Kafka brokers (`drills/kafka up separate` first)
    Broker(BrokerPlan),
    /// Run a seeded simulation of disk faults, power cuts and recovery
    Sim(sim_command::SimArgs),
    /// Enable deliberate bugs and check that each is detected (needs the feature mutations)
    Mutations(mutations_command::MutationsArgs),
    /// Inject power cuts and faults with a FUSE-backed disk, on ext4 and xfs
    PowerFuse(PowerPlan),
    /// Run every drill and write a Markdown report
    All(AllPlan),
    /// Power cuts with the kernel's device-mapper, here or in a QEMU guest
    PowerDm {
        #[command(flatten)]
        plan: DmPlan,
        #[command(flatten)]
        hardware: Hardware,
    },
    /// Shut down the file system under the node, on ext4 and xfs
    PowerShutdown(ShutdownPlan),
    /// Make the disk fail, fill up, slow down or hang, then recover
    Disk(DiskPlan),
    /// Lose a host under load and replace it with `ankusa serve` alone, on three real brokers
    HostLoss(HostLossOptions),
    /// Lose, restore, copy and reconfigure a node's store in seeded random order
    Operator(OperatorOptions),
    /// Two nodes behind HAProxy: rolling restart, host loss, bucket loss, Redis failover, broker outage
    Fleet(FleetOptions),
    /// Run mixed load and faults for a long time; memory, descriptors and disk use must stay flat
    Soak(SoakOptions),
    /// Run a fleet until SIGTERM, for `drills/servers/fleet up`
    #[command(hide = true)]
    FleetUp(SandboxOptions),
}

impl Drill {
    /// The drill's name, if its nodes store their data in the temporary directory.
    fn name_if_on_host_disk(&self) -> Option<&'static str> {
        match self {
            Drill::Cores { .. } => Some("cores"),
            Drill::Kill(_) => Some("kill"),
            Drill::Broker(_) => Some("broker"),
            Drill::HostLoss(_) => Some("host-loss"),
            Drill::Operator(_) => Some("operator"),
            Drill::Fleet(_) => Some("fleet"),
            Drill::Soak(_) => Some("soak"),
            Drill::PowerFuse(_)
            | Drill::PowerDm { .. }
            | Drill::PowerShutdown(_)
            | Drill::Disk(_)
            | Drill::Sim(_)
            | Drill::Mutations(_)
            | Drill::All(_)
            | Drill::FleetUp(_) => None,
        }
    }
}

fn main() -> ExitCode {
    match run(Cli::parse().drill) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("ankusa-drills: {error:#}");
            match error.is::<HostLacks>() {
                true => ExitCode::from(HOST_LACKS),
                false => ExitCode::FAILURE,
            }
        }
    }
}

fn run(drill: Drill) -> Result<bool> {
    if let Some(name) = drill.name_if_on_host_disk() {
        sync_mode::announce_in(name, &std::env::temp_dir());
    }
    match drill {
        Drill::Cores { binary, keys } => {
            let dir = tempfile::Builder::new().prefix("drill-cores-").tempdir()?;
            let verdict = cores::run(&CoresPlan {
                binary: binary.canonicalize()?,
                dir: dir.path().into(),
                keys,
            })?;
            let boots = cores::BOOTS.len() as u64;
            println!("cores: starts={boots} events_at_once={}", boots * keys);
            println!("cores: {verdict}");
            for example in &verdict.examples {
                println!("cores:   {example}");
            }
            Ok(verdict.holds())
        }
        Drill::HostLoss(options) => host_loss::run(&options),
        Drill::Operator(options) => operator::run(&options),
        Drill::Fleet(options) => acceptance::run(&options),
        Drill::Soak(options) => soak::run(&options),
        Drill::FleetUp(options) => sandbox::run(&options),
        Drill::PowerFuse(plan) => power::run(&plan),
        Drill::All(plan) => all::run(&plan),
        Drill::Disk(plan) => disk::run(&plan),
        Drill::PowerDm { plan, hardware } => ankusa_drills::dm::run(&plan, &hardware),
        Drill::PowerShutdown(plan) => shutdown::run(&plan),
        Drill::Kill(args) => kill_command::run(&args),
        Drill::Broker(plan) => broker::run(&plan),
        Drill::Sim(args) => sim_command::sim(&args),
        Drill::Mutations(args) => mutations_command::run(&args, command),
    }
}

/// Runs the drill that the command-line arguments `words` select.
fn command(words: &[&str]) -> Result<bool> {
    let words = ["ankusa-drills"].iter().chain(words);
    run(Cli::try_parse_from(words)?.drill)
}
