//! `intake`: the cost of the intake log. It compares `dual` mode with `disk` mode in alternating rounds.
//!
//! - `latency`: the p50 ack latency at a moderate constant rate, compared with the slower of the disk sync
//!   and the log's confirmation. It is repeated with slow syncs and slow confirmations.
//! - `throughput`: acked hooks per second at full load, and the CPU time per hook on the reactor thread and
//!   on all threads.
//! - `producer`: the node's Kafka adapter on one partition, compared with Kafka's producer benchmark.
//! - `replay`: how fast a replacement host recovers its hooks.
//!
//! The file-backed test log stands in for a remote log. It is on a memory file system, so its syncs do not
//! wait for the measured disk. The reactor thread and the load have one core each. The node's other threads,
//! including those of the log and the Kafka client, are not pinned.

mod adapter;
mod confirm;
mod latency;
mod producer;
mod replay;
pub(crate) mod rig;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;

use crate::args::{BenchArgs, NodeArgs, parse_duration, parse_size};
use crate::hostfacts;
use crate::report::{Report, number};

use rig::Brokers;

/// A part of the bench.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// p50 of the ack at a moderate rate.
    Latency,
    /// Maximum throughput and CPU time per hook.
    Throughput,
    /// The adapter alone against the brokers' own producer tool; needs --kafka.
    Producer,
    /// Replay of the whole log into an empty store.
    Replay,
}

/// Options of `intake`.
#[derive(Args, Clone, Debug)]
pub struct IntakeArgs {
    /// Rounds, cores, output.
    #[command(flatten)]
    pub bench: BenchArgs,
    /// The node and its data.
    #[command(flatten)]
    pub node: NodeArgs,
    /// Only these parts [default: all that can run]
    #[arg(long, value_delimiter = ',', value_name = "PART")]
    pub parts: Vec<Part>,
    /// Path of `drills/kafka`; adds measurements on its brokers, which must be running
    #[arg(long, value_name = "FILE")]
    pub kafka: Option<PathBuf>,
    /// A node built with `--features ankusa-engine/mutations`, needed to inject slow syncs
    #[arg(long, value_name = "FILE")]
    pub stalled_ankusa: Option<PathBuf>,
    /// Confirmation delay of the local test log
    #[arg(long, default_value = "5ms", value_name = "TIME", value_parser = parse_duration)]
    pub confirm: Duration,
    /// Extra delay of a slow sync, and total delay of a slow confirmation
    #[arg(long, default_value = "30ms", value_name = "TIME", value_parser = parse_duration)]
    pub slow: Duration,
    /// Hooks per second of the latency part
    #[arg(long, default_value_t = 5000.0, value_name = "PER_S")]
    pub rate: f64,
    /// Connections of the throughput part; comma-separated values are measured in turn
    #[arg(
        short,
        long,
        default_value = "512",
        value_delimiter = ',',
        value_name = "N"
    )]
    pub connections: Vec<usize>,
    /// Body bytes
    #[arg(long, default_value = "1024", value_name = "BYTES", value_parser = parse_size)]
    pub body: usize,
    /// Record bytes of the producer part
    #[arg(long, default_value = "1024,10240", value_delimiter = ',', value_name = "BYTES", value_parser = parse_size)]
    pub records: Vec<usize>,
    /// Bytes per round of the producer part, after a warm-up of a quarter of this
    #[arg(long, default_value = "400MiB", value_name = "BYTES", value_parser = parse_size)]
    pub volume: usize,
    /// Hooks of the replay part
    #[arg(long, default_value_t = 500_000, value_name = "HOOKS")]
    pub replayed: u64,
    /// Directory of the local test log
    #[arg(long, default_value = "/dev/shm", value_name = "DIR")]
    pub log_dir: PathBuf,
    /// Do not preallocate slots; results then include file creation
    #[arg(long)]
    pub no_grow: bool,
}

impl IntakeArgs {
    /// The options for running `parts` on the file-backed log, with defaults for the rest.
    pub fn over_files(bench: BenchArgs, node: NodeArgs, parts: Vec<Part>) -> IntakeArgs {
        IntakeArgs {
            bench,
            node,
            parts,
            kafka: None,
            stalled_ankusa: None,
            confirm: Duration::from_millis(5),
            slow: Duration::from_millis(30),
            rate: 5000.0,
            connections: vec![512],
            body: 1024,
            records: Vec::new(),
            volume: 0,
            replayed: 0,
            log_dir: PathBuf::from("/dev/shm"),
            no_grow: false,
        }
    }

    fn has(&self, part: Part) -> bool {
        self.parts.is_empty() || self.parts.contains(&part)
    }
}

/// Runs the benchmark. Returns its report, without writing it, and the error that aborted it, if any.
pub fn bench(args: &IntakeArgs) -> anyhow::Result<(Report, anyhow::Result<()>)> {
    let bench = &args.bench;
    args.node.fresh_dir()?;
    let host = hostfacts::gather(Some(&args.node.data));
    let settings = json!({
        "rate": args.rate, "connections": args.connections, "body_bytes": args.body,
        "confirm_ms": ms(args.confirm), "slow_ms": ms(args.slow), "kafka": args.kafka.is_some(),
        "rounds": bench.rounds, "sync": args.node.sync_mode().name(), "groups_inflight": args.node.groups_inflight,
        "grown": !args.no_grow, "server_core": bench.server_core, "load_core": bench.load_core,
        "duration_s": bench.duration.as_secs_f64(), "warmup_s": bench.warmup.as_secs_f64(),
        "records_bytes": args.records, "volume_bytes": args.volume, "replayed": args.replayed,
    });
    let mut report = Report::new("intake", host, settings);
    let brokers = args.kafka.as_deref().map(Brokers::new).transpose()?;
    let ended = parts(args, brokers.as_ref(), &mut report);
    let idles = std::mem::take(&mut report.idles);
    report.extra(
        "idle_rounds",
        json!(idles.iter().map(|i| number(*i)).collect::<Vec<_>>()),
    );
    report.add("idle share of the machine", "", &idles);
    report.finish_goals();
    args.node.clean();
    // Keep the partial results, because they may have taken half an hour to measure.
    if let Err(error) = &ended {
        report.warn(format!("aborted: {error:#}"));
    }
    Ok((report, ended))
}

fn parts(args: &IntakeArgs, brokers: Option<&Brokers>, report: &mut Report) -> anyhow::Result<()> {
    if args.has(Part::Latency) {
        latency::run(args, brokers, report)?;
    }
    if args.has(Part::Throughput) {
        throughput::run(args, brokers, report)?;
    }
    if args.has(Part::Replay) {
        replay::run(args, brokers, report)?;
    }
    match brokers {
        Some(brokers) if args.has(Part::Producer) => producer::run(args, brokers, report),
        _ if args.parts.contains(&Part::Producer) => {
            anyhow::bail!("the part `producer` needs --kafka")
        }
        _ => Ok(()),
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Runs the command.
pub fn run(args: &IntakeArgs) -> anyhow::Result<()> {
    let (report, ended) = bench(args)?;
    report.finish(&args.bench.out_dir("intake"))?;
    ended
}
