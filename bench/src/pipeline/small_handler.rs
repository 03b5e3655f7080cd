//! The node on Kafka beside `bench/small-handler`, which only verifies a request and publishes its body.
//!
//! All threads of a subject share one CPU. The node is measured twice: with a paused sink, so that it only acknowledges
//! hooks as the handler does, and with its deliveries.

use std::process::Command;

use anyhow::{Context as _, Result};

use super::kafka::{Cluster, KafkaArgs};
use super::rig::{PROVIDER_SECRET, Rig};
use super::{PipelineArgs, ratio, throughput};
use crate::intake::rig::{BROKERS, Brokers};
use crate::report::Report;

const LABEL: &str = "Kafka";
const HANDLER: &str = "small handler";

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let script = args.kafka.as_deref();
    Brokers::new(script.context("the part `small-handler` needs --kafka")?)?;
    let cluster = Cluster::connect(&KafkaArgs::plain(BROKERS, 3))?;
    let paused = rig.setups().into_iter().map(|mut setup| {
        setup.name += ", paused";
        setup.paused()
    });
    // The subjects are declared last, so that they end before their topics are deleted.
    let mut topics = vec![cluster.topic()?];
    let mut command = Command::new(&args.small_handler);
    command.args([BROKERS, &topics[0].name, PROVIDER_SECRET]);
    let mut subjects = vec![rig.without_consumer(HANDLER, command)?];
    for mut setup in paused.chain(rig.setups()) {
        let topic = cluster.topic()?;
        topic.enable(&mut setup)?;
        topics.push(topic);
        setup.plan.is_floating = false;
        subjects.push(rig.node(setup)?);
    }
    let all = throughput::alternate(rig, report, LABEL, &subjects)?;
    for (running, rounds) in subjects.iter().zip(&all).skip(1) {
        let title = |what| format!("{LABEL}, {} over {HANDLER}: {what}", running.subject.name);
        report.figure(ratio(title("rate"), &rounds.rate, &all[0].rate));
        report.figure(ratio(title("CPU"), &rounds.cpu_us, &all[0].cpu_us));
    }
    Ok(())
}
