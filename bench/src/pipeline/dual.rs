//! Ack latency in dual mode on real brokers: a lone hook and constant rates, beside disk mode and a bare
//! producer, for each round trip between the node and the brokers.
//!
//! Proxies on the generator's core add that round trip. The replication between the brokers is not delayed.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::delay::DelayProxy;
use super::kafka::{self, BareProducer, Cluster, KafkaArgs};
use super::latency::Series;
use super::rig::{Rig, Running, Setup, check, closed_loop};
use super::{PipelineArgs, ratio};
use crate::child::IntakePlan;
use crate::intake::rig::{BROKERS, Brokers, Topic};
use crate::load::LoadPlan;
use crate::measure::Round;
use crate::report::Report;
use crate::sys;

/// The `DELAYED` listener of each broker of `drills/kafka`: the port that it advertises, and its own.
const DELAYED_PORTS: [(u16, u16); 3] = [(19491, 19391), (19492, 19392), (19493, 19393)];

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let script = args.kafka.as_deref();
    Brokers::new(script.context("the part `dual` needs --kafka")?)?;
    for &round_trip in &args.round_trips {
        let (label, addresses, _proxies) = if round_trip.is_zero() {
            ("dual".to_owned(), BROKERS.to_owned(), Vec::new())
        } else {
            let addresses = DELAYED_PORTS.map(|(port, _)| loopback(port).to_string());
            let label = format!("dual ({round_trip:?} round trip)");
            (label, addresses.join(","), proxies(rig, round_trip)?)
        };
        let cluster = Cluster::connect(&KafkaArgs::plain(&addresses, args.replicas))?;
        let mut topics = Vec::new();
        let mut subjects = Vec::new();
        for mut setup in rig.setups() {
            let topic = cluster.topic()?;
            topic.enable(&mut setup)?;
            topics.push(topic);
            subjects.push(rig.node(setup.paused())?);
        }
        subjects.push(rig.node(rig.setup("disk mode").paused())?);
        let bare = BareProducer::beside(rig, &subjects[0], &topics[0])?;
        let rates = [&[Series::LONE][..], &rig.args.rates].concat();
        let by_rate = kafka::beside_bare(rig, report, &label, &subjects, &bare, &rates)?;
        add_ratios(report, &label, &by_rate);
    }
    Ok(())
}

/// The part `kafka-latency`: only the constant rates, on loopback, and with a sink that is not paused.
pub(super) fn delivering(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let script = args.kafka.as_deref();
    Brokers::new(script.context("the part `kafka-latency` needs --kafka")?)?;
    let cluster = Cluster::connect(&KafkaArgs::plain(BROKERS, args.replicas))?;
    let mut topics = Vec::new();
    let mut subjects = Vec::new();
    for mut setup in rig.setups() {
        let topic = cluster.topic()?;
        topic.enable(&mut setup)?;
        topics.push(topic);
        subjects.push(rig.node(setup)?);
    }
    let bare = BareProducer::beside(rig, &subjects[0], &topics[0])?;
    kafka::beside_bare(rig, report, "Kafka", &subjects, &bare, &rig.args.rates).map(drop)
}

/// Puts a node in dual mode on a new topic, which it reaches through `addresses`.
pub(super) fn enable<'a>(
    setup: &mut Setup,
    brokers: &'a Brokers,
    addresses: &str,
) -> Result<Topic<'a>> {
    let name = setup.plan.dir.file_name().unwrap_or_default();
    let topic = brokers.topic(&name.to_string_lossy(), 1)?;
    setup.plan.intake = Some(IntakePlan::Kafka {
        brokers: addresses.to_owned(),
        topic: topic.name.clone(),
    });
    setup.plan.is_floating = true;
    Ok(topic)
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Starts a proxy for each broker on the generator's core.
fn proxies(rig: &Rig<'_>, round_trip: Duration) -> Result<Vec<DelayProxy>> {
    let _pinned = sys::Pinned::to_core(rig.args.bench.load_core)?;
    let start = |&(advertised, own): &(u16, u16)| {
        DelayProxy::start(loopback(advertised), loopback(own), round_trip)
            .with_context(|| format!("listening on port {advertised}"))
    };
    DELAYED_PORTS.iter().map(start).collect()
}

/// The first rate is that of a lone hook.
fn add_ratios(report: &mut Report, label: &str, by_rate: &[Vec<Series>]) {
    for all in by_rate {
        let [dual @ .., disk, _bare] = &all[..] else {
            continue;
        };
        for (series, lone) in dual.iter().zip(&by_rate[0]) {
            let mut p50_over = |what: &str, other: &Series| {
                let name = format!("{}: p50 over {what}", series.title(label));
                report.figure(ratio(name, &series.ms(50.0), &other.ms(50.0)));
            };
            if series.rate != Series::LONE {
                p50_over("a lone hook", lone);
            }
            p50_over("disk mode", disk);
        }
    }
}

/// Adds one round to `series`.
pub(super) fn measure_round(
    report: &mut Report,
    label: &str,
    running: &Running,
    series: &mut Series,
    mut round: Round,
) -> Result<()> {
    let subject = &running.subject;
    let measured = if series.rate == Series::LONE {
        round.connections = 1;
        let plan = LoadPlan {
            warmup: round.warmup,
            ..closed_loop(subject, &round)
        };
        series.times.during(running, || running.measure(&plan))?
    } else {
        series
            .times
            .during(running, || running.at_rate(&round, series.rate))?
    };
    let name = series.title(label);
    check(report, &name, &measured)?;
    running.settle()?;
    report.row(measured.row(&name, &round));
    series.rounds.push(measured.load.acked);
    Ok(())
}
