//! Command-line arguments that several benchmarks share.

mod node;
mod sync;
mod units;

use std::path::PathBuf;

use clap::Args;

use crate::measure::Round;

pub(crate) use node::program;
pub use node::{NodeArgs, fresh_dir};
pub(crate) use sync::{sync_mode, sync_parser};
pub use units::{parse_duration, parse_size};

/// Where a bench writes, and on which cores it runs.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    /// Directory for report.json, CSV and plots [default: bench-results/<bench>-<time>]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Core of the server
    #[arg(long, default_value_t = default_cpu(1), value_name = "CORE")]
    pub server_core: usize,
    /// Core of the load generator
    #[arg(long, default_value_t = default_cpu(0), value_name = "CORE")]
    pub load_core: usize,
    /// Interleaved rounds
    #[arg(long, default_value_t = 5, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Measurement time per subject and round, such as 5s
    #[arg(long, default_value = "5s", value_name = "TIME", value_parser = parse_duration)]
    pub duration: std::time::Duration,
    /// Time before each measurement, not recorded
    #[arg(long, default_value = "1s", value_name = "TIME", value_parser = parse_duration)]
    pub warmup: std::time::Duration,
}

/// Different indexes get different physical cores, as far as the host has them.
fn default_cpu(index: usize) -> usize {
    let cpus = ankusa_config::cpus::allowed_by_thread().concat();
    cpus.get(index).copied().unwrap_or(index)
}

impl BenchArgs {
    /// The settings of one round.
    pub fn round(&self, number: usize, connections: usize, body_bytes: usize) -> Round {
        Round {
            number,
            connections,
            body_bytes,
            warmup: self.warmup,
            duration: self.duration,
            load_core: self.load_core,
        }
    }

    /// The directory of the results.
    pub fn out_dir(&self, bench: &str) -> PathBuf {
        self.out
            .clone()
            .unwrap_or_else(|| crate::report::default_out(bench))
    }
}
