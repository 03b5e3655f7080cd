//! `report`: measures a host and writes one HTML page with plots.

mod advice;
mod deployed;
mod html;
mod modes;
mod scaling;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Arg, Args};

use super::CommonArgs;
use super::kafka::{Cluster, KafkaArgs};
use super::latency::{self, Series};
use super::rig::{self, Rig};
use crate::peers;
use crate::report::Report;

use deployed::Log;
use modes::Mode;
use scaling::ScalingArgs;

/// Gives an option another default with `--quick`.
fn if_quick(value: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |option| option.default_value_if("quick", "true", value)
}

fn without_default_rates(option: Arg) -> Arg {
    option.default_value(None).help(
        "Hooks per second at which latency is measured [default: 5 to 100 % of the highest rate]",
    )
}

fn with_webhooks(option: Arg) -> Arg {
    if_quick("webhooks")(option.default_value("webhooks,1024"))
}

/// Options of `report`.
#[derive(Args, Debug)]
#[command(
    mut_arg("rates", without_default_rates),
    mut_arg("rounds", if_quick("2")),
    mut_arg("duration", if_quick("1500ms")),
    mut_arg("warmup", if_quick("300ms")),
    mut_arg("bodies", with_webhooks)
)]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// The `redis-server` program
    #[arg(long, default_value = "redis-server", value_name = "FILE")]
    redis: PathBuf,
    /// The directory of `initdb` and `postgres` [default: the newest of /usr/lib/postgresql]
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// The `nats-server` program
    #[arg(long, default_value = "nats-server", value_name = "FILE")]
    nats: PathBuf,
    #[command(flatten)]
    scaling: ScalingArgs,
    /// Measure only the rate and the latency by number of cores
    #[arg(long)]
    only_cores: bool,
    /// Take about three minutes: two short rounds, and no backlog or other servers
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    kafka: KafkaArgs,
}

/// Runs the command.
pub(crate) fn run(args: &ReportArgs) -> Result<()> {
    let rig = Rig::start(&args.common)?;
    let connect = || Cluster::connect(&args.kafka);
    let cluster = args.kafka.has_brokers().then(connect).transpose()?;
    let mut report = args.common.report("report");
    let mut logs = vec![Log::None];
    let mut modes = Vec::new();
    // Kafka comes first, so that a missing permission is reported at once.
    if let Some(cluster) = &cluster {
        report.extra("kafka_replicas", cluster.replicas.into());
        if cluster.replicas < 3 {
            report.warn(
                "the topic has fewer than three replicas, so a production topic will be slower",
            );
        }
        logs.push(Log::Kafka(cluster));
        if !args.only_cores {
            modes.push(modes::kafka(&rig, &mut report, &cluster.topic()?)?);
        }
    }
    if !args.only_cores {
        modes.insert(0, disk(&rig, &mut report, args)?);
    }
    if !args.quick {
        logs.push(Log::Directory);
    }
    let cores = scaling::run(&rig, &mut report, &args.scaling, &logs, args.quick)?;
    drop(rig);
    args.common.node.clean();

    let dir = args.common.bench.out_dir("report");
    report.write(&dir)?;
    report.print_warnings();
    let page = dir.join("index.html");
    std::fs::write(&page, html::page(&dir, &report, &modes, &cores)?)?;
    println!("open {}", page.display());
    println!("{}", html::conclusions(&modes, &cores).join("\n"));
    Ok(())
}

fn disk(rig: &Rig<'_>, report: &mut Report, args: &ReportArgs) -> Result<Mode> {
    let mut mode = modes::disk(rig, report)?;
    if !args.quick {
        let rate = rig.args.rates.last().copied().unwrap_or(mode.middle_rate());
        latency::backlog(rig, report, &[rate])?;
        eprintln!("measuring other servers");
        mode.series
            .extend(peer_latencies(rig, report, args, &mode.rates)?);
    }
    Ok(mode)
}

/// Durable writes of the installed peers at each rate.
fn peer_latencies(
    rig: &Rig<'_>,
    report: &mut Report,
    args: &ReportArgs,
    rates: &[u32],
) -> Result<Vec<Series>> {
    let programs = (&*args.redis, args.postgres.as_deref(), &*args.nats);
    let (mut peers, missing) =
        peers::start_all(programs, &rig.directory(), rig.args.bench.server_core);
    missing.into_iter().for_each(|line| report.warn(line));
    let mut all = Vec::new();
    for peer in &mut peers {
        for &rate in rates {
            let mut series = Series::new(peer.name, rate);
            for round in rig.rounds() {
                let load =
                    peers::client::run(peer.server.address, &*peer.protocol, &round, Some(rate))?;
                rig::warn_unsent(report, &series.title("latency"), &load);
                series.rounds.push(load.acked);
            }
            series.summarize(report, "latency");
            all.push(series);
        }
        peer.server.stop();
    }
    Ok(all)
}
