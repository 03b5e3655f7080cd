//! Commands, options and exit codes.
//!
//! An option's help names its unit. An unknown or repeated flag is an error. The exit code is 0 on success, 1
//! on an error or a missed `gate` threshold, and 64 on a usage error. `report` also has 2 and 3 for its verdicts.

mod dev;
mod load;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

pub use load::LoadArgs;

use crate::sizing::{self, Outcome};

const EXIT_FAILURE: u8 = 1;
const EXIT_TARGET_MISSED: u8 = 2;
const EXIT_UNKNOWN: u8 = 3;
const EXIT_USAGE: u8 = 64;

const REPORT_HELP: &str =
    "Example: ankusa-bench report --rate 20000 --p99 10ms --data /mnt/nvme/bench --out report

The exit code is 0 for a pass, 2 for a failure, 3 if the answer is unknown, and 1 for an error.";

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
    /// Find the fewest cores that hold a rate at a p99 on this host, and plot the latency
    #[command(after_help = REPORT_HELP)]
    Report(Box<sizing::ReportArgs>),
    /// Send load to a running server: closed loop, or open loop at a constant rate
    #[command(after_help = "Example: ankusa-bench load http://127.0.0.1:4000/webhooks/demo")]
    Load(Box<LoadArgs>),
    /// Benchmarks for contributors
    #[command(subcommand)]
    Dev(Box<dev::DevCommand>),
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
        Command::Report(args) => match sizing::run(&args) {
            Ok(Outcome::Fail) => return ExitCode::from(EXIT_TARGET_MISSED),
            Ok(Outcome::Unknown) => return ExitCode::from(EXIT_UNKNOWN),
            Ok(Outcome::Pass | Outcome::Surveyed) => Ok(()),
            Err(error) => Err(error),
        },
        Command::Dev(command) => dev::run(*command),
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
