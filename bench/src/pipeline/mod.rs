//! `pipeline`: the whole job on a fresh node with default settings, beside nginx as a plain proxy.
//!
//! Each hook has a GitHub signature and a dedupe key, is committed, and is delivered with a signature.
//! Each part starts its own nodes and measures its subjects in alternating rounds.

mod ack_times;
mod actions;
mod batches;
mod bodies;
mod boot;
mod bulk;
mod command;
mod cores;
mod dead_letters;
pub(crate) mod delay;
mod distant_minio;
mod dual;
mod features;
mod fleet;
mod groups;
mod history;
pub(crate) mod host_loss;
mod inbox;
mod instructions;
mod kafka;
mod latency;
mod modes;
mod nginx;
mod order;
pub(crate) mod page;
mod pull;
mod recovery;
mod replies;
mod rescue;
mod results;
mod rig;
mod search;
mod serial;
mod shapes;
mod sharing;
mod sustained;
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
use features::Feature;
use rig::Rig;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Hooks accepted and delivered per second
    Throughput,
    /// The highest rate that is held for --hold with a flat backlog, on an allocated store and on a new one; with --kafka also in dual mode
    Sustained,
    /// Ack latency at the last of --rates for --hold, on a new store and on one that has allocated its slots
    NewStore,
    /// Throughput, CPU time, and ack latency at the first of --rates, in disk mode, on Kafka and on a bucket; needs --kafka and about 4096 --connections
    Modes,
    /// Instructions per hook, with a fixed load; needs valgrind, and exits with 1 above a limit
    Instructions,
    /// Ack latency at each of --rates
    Latency,
    /// Ack latency in dual mode at each of --rates, beside a bare producer; needs --kafka
    KafkaLatency,
    /// Ack latency at the last of --rates while the sink is paused
    Backlog,
    /// Ack latency in dual mode beside a bare producer, for a lone hook and at each of --rates, for each of --round-trips; needs --kafka
    Dual,
    /// The time until the consumer's reply, beside a plain ack and a direct call, for a lone hook and at each of --rates
    Replies,
    /// Throughput with each of --features
    Features,
    /// The CPU time of the busiest thread that exists once per node, over that of the cores, at the first of --rates
    Serial,
    /// The CPU time per hook of one node with --sharing-cores, over that of as many nodes with one core, at each of --rates per core
    Sharing,
    /// CPU time and ack latency for each of --shapes; needs openssl
    Shapes,
    /// The first page of --hooks dead letters, and ack latency while it is read
    DeadLetters,
    /// The cost of the history, queries on --hooks and ten times as many, and ack latency during a body search
    History,
    /// The cost of fleet.shared, and memory and ack latency during the rescue of --hooks hooks
    Fleet,
    /// Batches beside single requests, the wait of a quiet group, and the memory of group_by with --hooks hooks
    Groups,
    /// The time of a batch of 16,384 elements with order, repeated keys, two cores and fleet dedupe; needs valkey-server
    Batches,
    /// How fast an ordered sink drains 1,000 groups and one group, on one core and on two
    Order,
    /// Startup after SIGKILL with --hooks waiting hooks and dedupe keys
    Boot,
    /// The longest stall of a core during each operator action, with --hooks waiting hooks
    BacklogStalls,
    /// The same with --sources managed sources
    SourceStalls,
    /// Idle memory with 32 cores, and syncs per hook at each of --rates
    Cores,
    /// The postgres sink with a backlog of --hooks hooks, beside batched inserts by a plain client
    Postgres,
    /// Eight receivers on a pull sink with --hooks hooks, beside ElasticMQ, and the delay of a long poll
    Pull,
    /// Searches among --hooks hooks and ten times as many, their requests to MinIO, and the cost of the index
    Search,
    /// Lookups among three times --hooks hooks, with dead letters and with a backlog
    Incident,
    /// How soon the backlog is gone after each of --faults, at the first of --rates; waits at most --hold
    Recovery,
    /// Resends, a replay and a lookup of --hooks hooks in a distant bucket; each job runs for at most --hold
    Resend,
    /// A backup and a restore of --hooks hooks with a distant bucket, and ack latency during a backup
    Backup,
}

impl Part {
    /// Whether it can send `webhooks` or a directory. The others need a unique ID in each body.
    fn takes_samples(self) -> bool {
        matches!(
            self,
            Part::Throughput
                | Part::Sustained
                | Part::NewStore
                | Part::Modes
                | Part::Latency
                | Part::KafkaLatency
                | Part::Backlog
                | Part::Dual
                | Part::Resend
        )
    }
}

/// Options of `pipeline` and `report`.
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
        default_value = "throughput,latency,backlog",
        value_delimiter = ',',
        value_name = "PART"
    )]
    parts: Vec<Part>,
    /// The subjects of the part `features`
    #[arg(
        long,
        default_value = "identical,rate-limits,no-history,archive,managed-sources,events,when",
        value_delimiter = ',',
        value_name = "FEATURE"
    )]
    features: Vec<Feature>,
    /// The traffic of the part `shapes`
    #[arg(
        long,
        default_value = "plain,new-connections,tls,http2,new-tls-connections,large,archive,slow-consumer",
        value_delimiter = ',',
        value_name = "SHAPE"
    )]
    shapes: Vec<shapes::Shape>,
    /// The faults of the part `recovery`. Those of Kafka need --kafka, and dropped packets need root and nft
    #[arg(
        long,
        default_value = "http-hang,http-errors",
        value_delimiter = ',',
        value_name = "FAULT"
    )]
    faults: Vec<recovery::Case>,
    /// Megabytes per second of one connection to the bucket, in the parts `resend` and `backup`
    #[arg(long, default_value_t = 85, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    bucket_speed: u32,
    /// Cores in the part `sharing`
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = clap::value_parser!(u16).range(2..))]
    sharing_cores: u16,
    /// Number of managed sources
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    sources: u32,
    /// Stored hooks of the parts `dead-letters`, `history`, `search`, `fleet`, `boot`, `postgres` and `pull`
    #[arg(long, default_value_t = 1_000_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    hooks: u64,
    /// The directory with the libraries of ElasticMQ
    #[arg(long, default_value = "target/queues/elasticmq", value_name = "DIR")]
    elasticmq: PathBuf,
    /// The `minio` program
    #[arg(long, default_value = "target/servers/bin/minio", value_name = "FILE")]
    minio: PathBuf,
    /// Path of `drills/kafka`, whose brokers must be running
    #[arg(long, value_name = "FILE")]
    kafka: Option<PathBuf>,
    /// Network delays between the node and the brokers in the part `dual`, at most 1s; 0 is plain loopback
    #[arg(long, default_value = "0,3ms", value_delimiter = ',', value_name = "TIME", value_parser = parse_round_trip)]
    round_trips: Vec<Duration>,
    /// Replicas of the topic in the parts `dual` and `kafka-latency`
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3))]
    replicas: u8,
    /// How long a rate must be held in the parts `sustained` and `new-store`, at least 1s; probes last --duration
    #[arg(long, default_value = "60s", value_name = "TIME", value_parser = parse_hold)]
    hold: Duration,
}

fn parse_round_trip(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        time if time <= Duration::from_secs(1) => Ok(time),
        time => Err(format!("{time:?} is above 1s; give a unit, as in 3ms")),
    }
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
        "--bodies must be sizes, except for the parts throughput, sustained, new-store, modes, latency, kafka-latency, backlog, dual and resend"
    );
    let rig = Rig::start(&args.common)?;
    let mut report = args.common.report("pipeline");
    let result = args.parts.iter().try_for_each(|part| match part {
        Part::Throughput => throughput::run(&rig, &mut report).map(drop),
        Part::Sustained => sustained::run(&rig, &mut report, args),
        Part::NewStore => sustained::new_store(&rig, &mut report, args.hold),
        Part::Modes => modes::run(&rig, &mut report, args),
        Part::Batches => batches::run(&rig, &mut report),
        Part::Order => order::run(&rig, &mut report),
        Part::Instructions => instructions::run(&rig, &mut report),
        Part::Latency => latency::delivering(&rig, &mut report, &rig.args.rates).map(drop),
        Part::KafkaLatency => dual::delivering(&rig, &mut report, args),
        Part::Backlog => latency::backlog(&rig, &mut report, &rig.args.rates),
        Part::Replies => replies::run(&rig, &mut report),
        Part::Dual => dual::run(&rig, &mut report, args),
        Part::Shapes => {
            (args.shapes.iter()).try_for_each(|shape| shapes::run(&rig, &mut report, *shape))
        }
        Part::Features => features::run(&rig, &mut report, args),
        Part::Serial => serial::run(&rig, &mut report),
        Part::Sharing => sharing::run(&rig, &mut report, args.sharing_cores.into()),
        Part::DeadLetters => dead_letters::run(&rig, &mut report, args.hooks),
        Part::BacklogStalls => actions::backlog(&rig, &mut report, args.hooks),
        Part::SourceStalls => actions::sources(&rig, &mut report, args.sources),
        Part::Recovery => recovery::run(&rig, &mut report, args),
        Part::Resend => bulk::resend::run(&rig, &mut report, args),
        Part::Backup => bulk::backup::run(&rig, &mut report, args),
        Part::Cores => cores::run(&rig, &mut report),
        Part::Fleet => fleet::run(&rig, &mut report, args.hooks),
        Part::History => history::run(&rig, &mut report, args.hooks),
        Part::Search => search::run(&rig, &mut report, args),
        Part::Incident => search::incident::run(&rig, &mut report, args.hooks),
        Part::Postgres => inbox::run(&rig, &mut report, args.hooks),
        Part::Pull => pull::run(&rig, &mut report, args.hooks, &args.elasticmq),
        Part::Groups => groups::run(&rig, &mut report, args.hooks),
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
