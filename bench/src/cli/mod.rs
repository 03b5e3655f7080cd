//! Commands, options and exit codes.
//!
//! An option's help names its unit. An unknown or repeated flag is an error. The exit code is 0 on success, 1
//! on failure (including a missed `gate` threshold) and 64 on a usage error.

mod dev;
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
    /// Measure this host and write one HTML page with plots
    Report(Box<crate::pipeline::page::ReportArgs>),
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
        Command::Report(args) => crate::pipeline::page::run(&args),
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
