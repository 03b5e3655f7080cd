//! Ack latency in dual mode on real brokers at constant rates, beside a bare producer.

use anyhow::{Context as _, Result};

use super::PipelineArgs;
use super::kafka::{self, BareProducer, Cluster, KafkaArgs};
use super::latency::Series;
use super::rig::{Rig, Running, check};
use crate::intake::rig::{BROKERS, Brokers};
use crate::measure::Round;
use crate::report::Report;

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

/// Adds one round to `series`.
pub(super) fn measure_round(
    report: &mut Report,
    label: &str,
    running: &Running,
    series: &mut Series,
    round: Round,
) -> Result<()> {
    let measured = series
        .times
        .during(running, || running.at_rate(&round, series.rate))?;
    let name = series.title(label);
    check(report, &name, &measured)?;
    running.settle()?;
    report.row(measured.row(&name, &round));
    series.rounds.push(measured.load.acked);
    Ok(())
}
