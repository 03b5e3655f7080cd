//! Measurements on any Kafka cluster: a node in dual mode beside a bare producer.

mod bare;
mod cluster;
mod options;
pub(crate) mod records;

use anyhow::Result;

use super::latency::Series;
use super::rig::{Rig, Running};
use super::{dual, ratio};
use crate::report::Report;

pub(super) use bare::BareProducer;
pub(crate) use cluster::{Cluster, Topic};
pub(crate) use options::KafkaArgs;

/// The name of the bare producer's series.
pub(super) const BARE: &str = "bare producer";

/// Measures the subjects and the bare producer in turn. Returns the series of each rate, the producer's last.
pub(super) fn beside_bare(
    rig: &Rig<'_>,
    report: &mut Report,
    label: &str,
    subjects: &[Running],
    bare: &BareProducer,
    rates: &[u32],
) -> Result<Vec<Vec<Series>>> {
    let series_at = |&rate| {
        let names = subjects.iter().map(|running| running.subject.name.as_str());
        names
            .chain([BARE])
            .map(|name| Series::new(name, rate))
            .collect()
    };
    let mut by_rate: Vec<Vec<Series>> = rates.iter().map(series_at).collect();
    for round in rig.rounds() {
        for all in &mut by_rate {
            for (running, series) in subjects.iter().zip(&mut *all) {
                dual::measure_round(report, label, running, series, round)?;
            }
            let floor = &mut all[subjects.len()];
            floor.rounds.push(bare.measure(report, &round, floor.rate)?);
        }
    }
    for all in &by_rate {
        let floor = &all[subjects.len()];
        for series in all {
            series.summarize(report, label);
            if series.times.has_publishes() {
                let name = format!("{}: p50 over the {BARE}", series.title(label));
                report.figure(ratio(name, &series.ms(50.0), &floor.ms(50.0)));
            }
        }
    }
    Ok(by_rate)
}
