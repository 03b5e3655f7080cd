//! Commands, options and exit codes.
//!
//! An option's help names its unit. An unknown or repeated flag is an error. The exit code is 0 on success, 1
//! on failure (including a missed `gate` threshold) and 64 on a usage error.

mod load;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

pub use load::LoadArgs;

const EXIT_FAILURE: u8 = 1;
const EXIT_USAGE: u8 = 64;

#[derive(Parser)]
#[command(
    name = "ankusa-bench",
    version,
    about = "Load generator and benchmarks for ankusa",
    max_term_width = 100
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Send load to a running server: closed loop, or open loop at a constant rate
    #[command(after_help = "Example: ankusa-bench load http://127.0.0.1:4000/webhooks/demo")]
    Load(LoadArgs),
    /// Measure verification, dedupe, commit and delivery together, compared with nginx
    Pipeline(crate::pipeline::PipelineArgs),
    /// Measure this host and write one HTML page with plots
    Report(crate::pipeline::page::ReportArgs),
    /// Lose a host in dual mode; measure missing and repeated hooks, and the time of the recovery
    HostLoss(crate::pipeline::host_loss::HostLossArgs),
    /// Measure acked hooks per second, compared with the HTTP server alone
    Ingest(crate::ingest::IngestArgs),
    /// Compare dual mode with disk mode and with Kafka's producer benchmark
    Intake(crate::intake::IntakeArgs),
    /// Compare the latency of a single request with the device's sync time
    Lone(crate::lone::LoneArgs),
    /// Compare concurrency limits on a consumer with a fixed number of workers
    Concurrency(crate::concurrency::ConcurrencyArgs),
    /// Compare the WAL of one shard with raw device writes
    Wal(crate::wal::WalArgs),
    /// Measure resident memory per undelivered hook and per dedupe key
    Memory(crate::memory::MemoryArgs),
    /// Compare durable writes with Redis, PostgreSQL and NATS JetStream
    Peers(crate::peers::PeersArgs),
    /// Run wal, ingest, lone and intake; exit 1 when a result misses its threshold
    Gate(crate::gate::GateArgs),
    /// (internal) The node's HTTP server without storage
    #[command(hide = true)]
    Bare {
        /// Core to run on
        #[arg(long)]
        core: usize,
    },
}

/// The command's `main`.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(e) => {
            let _ = e.print();
            return if e.use_stderr() {
                ExitCode::from(EXIT_USAGE)
            } else {
                ExitCode::SUCCESS
            };
        }
    };
    let result = match cli.command {
        Command::Load(args) => load::run(&args),
        Command::Pipeline(args) => crate::pipeline::run(&args),
        Command::Report(args) => crate::pipeline::page::run(&args),
        Command::HostLoss(args) => crate::pipeline::host_loss::run(&args),
        Command::Ingest(args) => crate::ingest::run(&args),
        Command::Intake(args) => crate::intake::run(&args),
        Command::Lone(args) => crate::lone::run(&args),
        Command::Concurrency(args) => crate::concurrency::run(&args),
        Command::Wal(args) => crate::wal::run(&args),
        Command::Memory(args) => crate::memory::run(&args),
        Command::Peers(args) => crate::peers::run(&args),
        Command::Gate(args) => crate::gate::run(&args),
        Command::Bare { core } => crate::bare::serve(core),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("ankusa-bench: {e:#}");
            ExitCode::from(EXIT_FAILURE)
        }
    }
}
