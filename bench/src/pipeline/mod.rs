//! `pipeline`: the whole job on a fresh node with default settings, beside nginx as a plain proxy.
//!
//! Each hook has a GitHub signature and a dedupe key, is committed, and is delivered with a signature.
//! Each part starts its own nodes and measures its subjects in alternating rounds.

mod ack_times;
pub(crate) mod bodies;
mod boot;
mod command;
pub(crate) mod delay;
mod distant_minio;
mod dual;
pub(crate) mod features;
pub(crate) mod host_loss;
mod instructions;
pub(crate) mod kafka;
mod latency;
mod modes;
pub(crate) mod nginx;
mod order;
mod pacing;
mod recovery;
mod rescue;
mod results;
pub(crate) mod rig;
mod sharing;
mod small_handler;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::args::{BenchArgs, NodeArgs, parse_duration};
use crate::hostfacts;
use crate::report::{Figure, Report};

use bodies::Bodies;
use rig::Rig;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Hooks accepted and delivered per second
    Throughput,
    /// Throughput, CPU time, and ack latency at the first of --rates, in disk mode, on Kafka and on a bucket; needs --kafka and about 4096 --connections
    Modes,
    /// Instructions per hook, with a fixed load; needs valgrind, and exits with 1 above a limit
    Instructions,
    /// Ack latency at each of --rates
    Latency,
    /// Ack latency in dual mode at each of --rates, beside a bare producer; needs --kafka
    KafkaLatency,
    /// The CPU time per hook of one node with --sharing-cores, over that of as many nodes with one core, at each of --rates per core
    Sharing,
    /// How fast an ordered sink drains 1,000 groups and one group, on one core and on two
    Order,
    /// Startup after SIGKILL with --hooks waiting hooks and dedupe keys
    Boot,
    /// How soon the backlog is gone after each of --faults, at the first of --rates; waits at most --hold
    Recovery,
    /// Throughput and CPU time on Kafka, beside --small-handler; needs --kafka
    SmallHandler,
    /// Adaptive pacing beside `pacing: off`, for a burst to a consumer with a rate limit; waits at most --hold
    Pacing,
}

impl Part {
    /// Whether it can send `webhooks` or a directory. The others need a unique ID in each body.
    fn takes_samples(self) -> bool {
        matches!(
            self,
            Part::Throughput
                | Part::Modes
                | Part::Latency
                | Part::KafkaLatency
                | Part::SmallHandler
        )
    }
}

/// Options of `pipeline` that its parts share.
#[derive(Args, Debug)]
struct CommonArgs {
    #[command(flatten)]
    bench: BenchArgs,
    #[command(flatten)]
    node: NodeArgs,
    /// The `nginx` program
    #[arg(long, default_value = "nginx", value_name = "FILE")]
    nginx: PathBuf,
    /// Connections of the load generator
    #[arg(short, long, default_value_t = 256, value_name = "N")]
    connections: usize,
    /// What to send: a size in bytes, `webhooks` for generated JSON of 10 KB on average, or a directory with one body per file. Throughput uses each; all other measurements use the first
    #[arg(long, default_value = "1024,10240", value_delimiter = ',', value_name = "BODIES", value_parser = Bodies::parse)]
    bodies: Vec<Bodies>,
    /// Hooks per second at which latency is measured
    #[arg(long, default_value = "1000,5000,10000", value_delimiter = ',', value_name = "PER_S", value_parser = clap::value_parser!(u32).range(1..))]
    rates: Vec<u32>,
    /// Another `ankusa` program to measure in the same run
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// Also measure a node with these environment variables, such as ANKUSA_WAL_SYNC=dsync; repeatable
    #[arg(long, value_name = "NAME=VALUE,...", value_parser = parse_variant)]
    variant: Vec<Variant>,
}

/// Options of `pipeline`.
#[derive(Args, Debug)]
pub(crate) struct PipelineArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// What to measure
    #[arg(
        long,
        default_value = "throughput,latency",
        value_delimiter = ',',
        value_name = "PART"
    )]
    parts: Vec<Part>,
    /// The faults of the part `recovery`. That of Kafka needs --kafka
    #[arg(
        long,
        default_value = "http-hang,http-errors",
        value_delimiter = ',',
        value_name = "FAULT"
    )]
    faults: Vec<recovery::Case>,
    /// Cores in the part `sharing`
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = clap::value_parser!(u16).range(2..))]
    sharing_cores: u16,
    /// Stored hooks of the part `boot`
    #[arg(long, default_value_t = 1_000_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    hooks: u64,
    /// The `minio` program
    #[arg(long, default_value = "target/servers/bin/minio", value_name = "FILE")]
    minio: PathBuf,
    /// The program that is built from `bench/small-handler`
    #[arg(long, default_value = "target/small-handler", value_name = "FILE")]
    small_handler: PathBuf,
    /// Path of `drills/kafka`, whose brokers must be running
    #[arg(long, value_name = "FILE")]
    kafka: Option<PathBuf>,
    /// Replicas of the topic in the part `kafka-latency`
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    replicas: u8,
    /// How long the parts `recovery` and `pacing` wait for a backlog to go, at least 1s
    #[arg(long, default_value = "60s", value_name = "TIME", value_parser = parse_hold)]
    hold: Duration,
}

fn parse_hold(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        time if time >= Duration::from_secs(1) => Ok(time),
        time => Err(format!("{time:?} is below 1s")),
    }
}

#[derive(Clone, Debug)]
struct Variant {
    name: String,
    env: Vec<(String, String)>,
}

fn parse_variant(text: &str) -> Result<Variant, &'static str> {
    let pair = |pair: &str| {
        pair.split_once('=')
            .map(|(name, value)| (name.into(), value.into()))
    };
    let env: Option<_> = text.split(',').map(pair).collect();
    Ok(Variant {
        name: text.replace(',', " "),
        env: env.ok_or("expected NAME=VALUE")?,
    })
}

impl CommonArgs {
    fn report(&self, name: &'static str) -> Report {
        let bench = &self.bench;
        let body_bytes = Vec::from_iter(self.bodies.iter().map(Bodies::mean_bytes));
        let bodies = Vec::from_iter(self.bodies.iter().map(Bodies::to_string));
        let settings = json!({
            "connections": self.connections, "bodies": bodies, "body_bytes": body_bytes, "rates": self.rates,
            "rounds": bench.rounds, "duration_s": bench.duration.as_secs_f64(),
            "warmup_s": bench.warmup.as_secs_f64(), "sync": self.node.sync_mode().name(),
            "groups_inflight": self.node.groups_inflight,
        });
        let mut report = Report::new(name, hostfacts::gather(Some(&self.node.data)), settings);
        for warning in self.bodies.iter().filter_map(Bodies::warning) {
            report.warn(warning);
        }
        report
    }
}

/// Runs the command. If a part fails, the results before it are still written.
pub(crate) fn run(args: &PipelineArgs) -> Result<()> {
    let has_samples = args.common.bodies.iter().any(|own| own.samples().is_some());
    ensure!(
        !has_samples || args.parts.iter().all(|part| part.takes_samples()),
        "--bodies must be sizes, except for the parts throughput, modes, latency, kafka-latency and small-handler"
    );
    let rig = Rig::start(&args.common)?;
    let mut report = args.common.report("pipeline");
    let result = args.parts.iter().try_for_each(|part| match part {
        Part::Throughput => throughput::run(&rig, &mut report).map(drop),
        Part::Modes => modes::run(&rig, &mut report, args),
        Part::Order => order::run(&rig, &mut report),
        Part::Instructions => instructions::run(&rig, &mut report),
        Part::Latency => latency::delivering(&rig, &mut report, &rig.args.rates).map(drop),
        Part::KafkaLatency => dual::delivering(&rig, &mut report, args),
        Part::Sharing => sharing::run(&rig, &mut report, args.sharing_cores.into()),
        Part::Recovery => recovery::run(&rig, &mut report, args),
        Part::SmallHandler => small_handler::run(&rig, &mut report, args),
        Part::Pacing => pacing::run(&rig, &mut report, args.hold),
        Part::Boot => boot::run(&rig, &mut report, args.hooks),
    });
    drop(rig);
    match &result {
        Ok(()) => args.common.node.clean(),
        Err(error) => report.warn(format!("aborted: {error:#}")),
    }
    report.finish(&args.common.bench.out_dir("pipeline"))?;
    result
}

/// The figure of `over / under`, computed per round.
fn ratio(name: String, over: &[f64], under: &[f64]) -> Figure {
    let ratios: Vec<f64> = over.iter().zip(under).map(|(a, b)| a / b).collect();
    Figure::new(name, "", &ratios)
}
