//! The whole job in disk mode, on Kafka and on a bucket, beside nginx and a bare producer, in the same rounds.
//!
//! All threads of a subject share one core.

use anyhow::{Context as _, Result};

use super::distant_minio::DistantMinio;
use super::kafka::{BARE, BareProducer, Cluster, KafkaArgs, records};
use super::latency::Series;
use super::rig::{Rig, Running};
use super::{PipelineArgs, dual, ratio, throughput};
use crate::intake::rig::{BROKERS, Brokers};
use crate::report::{Report, Summary};
use crate::sys::Pinned;

const LABEL: &str = "modes";
const MODES: [&str; 3] = ["disk", "Kafka", "bucket"];

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let script = args.kafka.as_deref();
    Brokers::new(script.context("the part `modes` needs --kafka")?)?;
    let cluster = Cluster::connect(&KafkaArgs::plain(BROKERS, 3))?;
    let minio = DistantMinio::start(&args.minio, rig.args.bench.load_core)?;
    let mut topics = Vec::new();
    let [disk, mut kafka, mut bucket] = MODES.map(|mode| {
        let mut setups = rig.setups();
        for setup in &mut setups {
            setup.name = format!("{} ({mode})", setup.name);
        }
        setups
    });
    for setup in &mut kafka {
        let topic = cluster.topic()?;
        topic.enable(setup)?;
        topics.push(topic);
        setup.plan.is_floating = false;
    }
    for (index, setup) in bucket.iter_mut().enumerate() {
        minio.enable(setup, &format!("bench-{index}"));
    }
    let subjects = rig.beside_proxy([disk, kafka, bucket].into_iter().flatten().collect())?;
    let on_kafka = &subjects[topics.len()..][..topics.len()];
    let bare = {
        let _inherited = Pinned::to_core(rig.args.bench.server_core)?;
        BareProducer::beside(rig, &on_kafka[0], &topics[0])?
    };
    at_full_speed(rig, report, &subjects, &bare)?;
    for (running, topic) in on_kafka.iter().zip(&topics) {
        // The newest records must be the node's own.
        throughput::deliver(rig, running, &rig.round(0))?;
        running.settle()?;
        let name = format!("{LABEL}, {}: on a broker", running.subject.name);
        report.add(name, "B/hook", &[records::newest(topic)?.bytes_per_hook]);
    }
    at_constant_rate(rig, report, &subjects, &bare)
}

/// `subjects` has the builds of each mode in turn, and then nginx.
fn at_full_speed(
    rig: &Rig<'_>,
    report: &mut Report,
    subjects: &[Running],
    bare: &BareProducer,
) -> Result<()> {
    let mut bare_rates = Vec::new();
    let all = throughput::alternate_with(rig, report, LABEL, subjects, |round| {
        bare_rates.push(bare.highest_rate(round)?);
        Ok(())
    })?;
    report.add(format!("{LABEL}, {BARE}: confirmed"), "1/s", &bare_rates);
    let name = |index: usize| &subjects[index].subject.name;
    let nginx = subjects.len() - 1;
    let builds = nginx / MODES.len();
    for index in 0..nginx {
        let build = index % builds;
        // Over disk mode of the same build, this build over another in the same mode, and over nginx.
        for (over, under) in [(index, build), (index - build, index), (index, nginx)] {
            if over != under {
                let title = |what| format!("{LABEL}, {} over {}: {what}", name(over), name(under));
                report.figure(ratio(title("rate"), &all[over].rate, &all[under].rate));
                report.figure(ratio(title("CPU"), &all[over].cpu_us, &all[under].cpu_us));
            }
        }
    }
    for (index, rounds) in all.iter().enumerate() {
        let percent = Summary::of(&rounds.rate).median * Summary::of(&rounds.cpu_us).median / 1e4;
        if percent < 80.0 {
            report.warn(format!(
                "{} used {percent:.0} % of its core, so the limit may be --connections, the disk or the generator's core",
                name(index)
            ));
        }
    }
    Ok(())
}

fn at_constant_rate(
    rig: &Rig<'_>,
    report: &mut Report,
    subjects: &[Running],
    bare: &BareProducer,
) -> Result<()> {
    let rate = rig.args.rates[0];
    let series = |running: &Running| Series::new(&running.subject.name, rate);
    let mut all: Vec<Series> = subjects.iter().map(series).collect();
    let mut floor = Series::new(BARE, rate);
    for mut round in rig.rounds() {
        // Enough for a wait of half a second. With more, many requests would be the first on their connection.
        round.connections = round.connections.min(rate.div_ceil(2) as usize);
        for (running, series) in subjects.iter().zip(&mut all) {
            dual::measure_round(report, LABEL, running, series, round)?;
        }
        floor.rounds.push(bare.measure(report, &round, rate)?);
    }
    all.iter()
        .chain([&floor])
        .for_each(|series| series.summarize(report, LABEL));
    Ok(())
}
