//! `host-loss`: what the loss of a host costs in dual mode, in missing hooks, repeated deliveries and time.
//!
//! Each round of a case has new nodes, a new intake log and a new consumer. The node gets hooks at a constant
//! rate, and is killed while they arrive. Its successor, a replacement or a rescuer, gets no new hooks.

mod error;
mod hosts;
mod outcome;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use serde_json::json;

use super::bodies::Bodies;
use super::kafka::{Cluster, KafkaArgs};
use super::results::Results;
use super::rig::{BASELINE, OWN};
use crate::args::{BenchArgs, NodeArgs, parse_duration};
use crate::hostfacts;
use crate::report::Report;
use crate::sink::Sink;

use error::HostLossError;
use hosts::Hosts;
use outcome::{Loss, Outcome};
use traffic::Traffic;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Case {
    /// A replacement, with the intake log on Kafka; needs --kafka
    Kafka,
    /// A rescue by another node, with the intake log on Kafka; needs --kafka
    Rescue,
    /// A replacement, with the intake log in a bucket of MinIO
    Bucket,
}

impl Case {
    fn name(self) -> &'static str {
        match self {
            Case::Kafka => "replacement on Kafka",
            Case::Rescue => "rescue on Kafka",
            Case::Bucket => "replacement on a bucket",
        }
    }
}

/// Options of `host-loss`.
#[derive(Args, Debug)]
#[command(
    mut_arg("rounds", |option| option.default_value("1")),
    mut_arg("warmup", |option| option.default_value("3s")),
    mut_arg("duration", |option| option.default_value("20s").help("How long normal operation is measured")),
    mut_arg("kafka", |option| option.help("The brokers of the cases `kafka` and `rescue`"))
)]
pub(crate) struct HostLossArgs {
    #[command(flatten)]
    bench: BenchArgs,
    #[command(flatten)]
    node: NodeArgs,
    /// Another `ankusa` program to measure in the same run
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// What to measure
    #[arg(
        long,
        default_value = "kafka,rescue,bucket",
        value_delimiter = ',',
        value_name = "CASE"
    )]
    cases: Vec<Case>,
    /// Hooks per second
    #[arg(long, default_value_t = 2000, value_name = "PER_S", value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// What to send: a size in bytes, `webhooks` for generated JSON of 10 KB on average, or a directory with one body per file
    #[arg(long, default_value = "webhooks", value_name = "BODIES", value_parser = Bodies::parse)]
    bodies: Bodies,
    /// Connections of the load generator
    #[arg(short, long, default_value_t = 1024, value_name = "N")]
    connections: usize,
    /// The age of the newest backup when the host is lost
    #[arg(long, default_value = "40s", value_name = "TIME", value_parser = parse_duration)]
    backup_age: Duration,
    /// Deliver in order, grouped by the member `id` of the body; `webhooks` has 1,000 groups
    #[arg(long)]
    ordered: bool,
    /// The `minio` program
    #[arg(long, default_value = "target/servers/bin/minio", value_name = "FILE")]
    minio: PathBuf,
    #[command(flatten)]
    kafka: KafkaArgs,
}

/// A program that is measured.
struct Build {
    name: &'static str,
    program: PathBuf,
}

/// One case with one build, and the results of its rounds so far.
struct Trial<'a> {
    case: Case,
    build: &'a Build,
    outcomes: Vec<Outcome>,
}

impl Trial<'_> {
    fn name(&self) -> String {
        format!("{}, {}", self.case.name(), self.build.name)
    }
}

/// Runs the command. If a round fails, the results before it are still written.
pub(crate) fn run(args: &HostLossArgs) -> Result<()> {
    crate::sys::raise_open_files().context("raising the limit on open files")?;
    let builds = builds(args)?;
    let cluster = connect(args)?;
    let mut report = new_report(args)?;
    let mut trials = Vec::new();
    for &case in &args.cases {
        trials.extend(builds.iter().map(|build| Trial {
            case,
            build,
            outcomes: Vec::new(),
        }));
    }
    let result = run_rounds(args, cluster.as_ref(), &mut report, &mut trials);
    let mut results = Results::default();
    for trial in &trials {
        outcome::summarize(
            &mut results,
            trial.case.name(),
            trial.build.name,
            &trial.outcomes,
        );
    }
    results.write(&mut report);
    match &result {
        Ok(()) => args.node.clean(),
        Err(error) => report.warn(format!("aborted: {error:#}")),
    }
    report.finish(&args.bench.out_dir("host-loss"))?;
    result
}

fn builds(args: &HostLossArgs) -> Result<Vec<Build>> {
    let mut builds = vec![Build {
        name: OWN,
        program: args.node.program()?,
    }];
    if let Some(program) = args.baseline.clone() {
        ensure!(program.is_file(), HostLossError::NoBaseline { program });
        builds.push(Build {
            name: BASELINE,
            program,
        });
    }
    Ok(builds)
}

/// The cluster, if a case needs one.
fn connect(args: &HostLossArgs) -> Result<Option<Cluster>> {
    if args.cases.iter().all(|case| *case == Case::Bucket) {
        return Ok(None);
    }
    ensure!(args.kafka.has_brokers(), HostLossError::NoBrokers);
    Cluster::connect(&args.kafka).map(Some)
}

/// Stops at the first missing hook, so that the successor's data and log remain.
fn run_rounds(
    args: &HostLossArgs,
    cluster: Option<&Cluster>,
    report: &mut Report,
    trials: &mut [Trial<'_>],
) -> Result<()> {
    for round in 1..=args.bench.rounds as usize {
        for trial in &mut *trials {
            let name = trial.name();
            eprintln!("round {round}: {name}");
            let outcome = lose_host(args, cluster, report, trial, round).context(name.clone())?;
            let hooks = outcome.loss.missing;
            trial.outcomes.push(outcome);
            ensure!(hooks == 0, HostLossError::Missing { trial: name, hooks });
        }
    }
    Ok(())
}

fn new_report(args: &HostLossArgs) -> Result<Report> {
    let settings = json!({
        "ankusa": args.node.program()?, "baseline": args.baseline,
        "rate": args.rate, "bodies": args.bodies.to_string(),
        "body_bytes": args.bodies.mean_bytes(), "connections": args.connections, "ordered": args.ordered,
        "backup_age_s": args.backup_age.as_secs_f64(), "rounds": args.bench.rounds,
        "duration_s": args.bench.duration.as_secs_f64(), "warmup_s": args.bench.warmup.as_secs_f64(),
        "sync": args.node.sync_mode().name(), "groups_inflight": args.node.groups_inflight,
    });
    let host = hostfacts::gather(Some(&args.node.fresh_dir()?));
    let mut report = Report::new("host-loss", host, settings);
    if let Some(warning) = args.bodies.warning() {
        report.warn(warning);
    }
    Ok(report)
}

/// One round of one trial.
fn lose_host(
    args: &HostLossArgs,
    cluster: Option<&Cluster>,
    report: &mut Report,
    trial: &Trial<'_>,
    round: usize,
) -> Result<Outcome> {
    let consumer = Sink::start(Some(args.bench.load_core))?;
    let hosts = Hosts::prepare(args, cluster, trial, consumer.address)?;
    let node = hosts.lost.start()?;
    let mut traffic = Traffic::new(args, &hosts.lost, &node, round);
    let normal = traffic.measure_normal_operation(report)?;
    let before = traffic.until_loss(report, node)?;
    let undelivered = consumer.missing(&traffic.acked);
    let recovery = hosts.recover()?;
    let deliveries = consumer.wrong();
    ensure!(deliveries == 0, HostLossError::Altered { deliveries });
    let loss = Loss {
        before,
        acked: traffic.acked.len(),
        undelivered,
        missing: consumer.missing(&traffic.acked),
        repeated: consumer.repeated(),
        recovery,
    };
    Ok(Outcome { normal, loss })
}
