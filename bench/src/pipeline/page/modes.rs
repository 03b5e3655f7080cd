//! One core in disk mode and on Kafka: its highest rate, and its latency up to that rate.

use anyhow::Result;

use crate::pipeline::kafka::{self, BareProducer, Topic};
use crate::pipeline::latency::{self, Series};
use crate::pipeline::rig::Rig;
use crate::pipeline::throughput;
use crate::report::{Report, Summary};

/// The default rates, as shares of the highest rate.
const SHARES: [f64; 5] = [0.05, 0.25, 0.5, 0.75, 1.0];
/// The name of the node's series.
pub(super) const NODE: &str = "ankusa";

/// The results of one mode.
pub(super) struct Mode {
    pub(super) name: &'static str,
    /// What the names of its plots begin with.
    pub(super) file_prefix: &'static str,
    /// Hooks accepted and delivered per second.
    pub(super) limit: f64,
    /// What a broker stores for a hook at that rate.
    pub(super) broker_bytes: Option<f64>,
    /// The mean size of a body.
    pub(super) body_bytes: usize,
    /// In ascending order, and never empty.
    pub(super) rates: Vec<u32>,
    /// The name of the series that shows what the storage alone takes.
    pub(super) floor: &'static str,
    pub(super) series: Vec<Series>,
}

impl Mode {
    pub(super) fn find(&self, name: &str, rate: u32) -> Option<&Series> {
        self.series
            .iter()
            .find(|series| series.name == name && series.rate == rate)
    }

    /// The rate of the conclusions and the percentile plot.
    pub(super) fn middle_rate(&self) -> u32 {
        self.rates[(self.rates.len() - 1) / 2]
    }
}

fn rates(chosen: &[u32], limit: f64) -> Vec<u32> {
    let mut rates = match chosen {
        [] => SHARES
            .map(|share| ((share * limit) as u32 / 10).max(1) * 10)
            .to_vec(),
        _ => chosen.to_vec(),
    };
    rates.sort_unstable();
    rates.dedup();
    rates
}

pub(super) fn disk(rig: &Rig<'_>, report: &mut Report) -> Result<Mode> {
    eprintln!("measuring disk mode");
    let limit = throughput::run(rig, report)?[0];
    let rates = rates(&rig.args.rates, limit);
    Ok(Mode {
        name: "disk",
        file_prefix: "",
        limit,
        broker_bytes: None,
        body_bytes: rig.args.bodies[0].mean_bytes(),
        floor: latency::DEVICE_SYNC,
        series: latency::delivering(rig, report, &rates)?,
        rates,
    })
}

pub(super) fn kafka(rig: &Rig<'_>, report: &mut Report, topic: &Topic<'_>) -> Result<Mode> {
    eprintln!("measuring dual mode on Kafka");
    let name = "Kafka";
    let mut setup = rig.setup(NODE);
    topic.enable(&mut setup)?;
    let node = [rig.node(setup)?];
    let bare = BareProducer::beside(rig, &node[0], topic)?;
    let rounds = throughput::alternate(rig, report, name, &node)?;
    let broker_bytes = kafka::records::newest(topic)?.bytes_per_hook;
    report.add(
        format!("{name}, {NODE}: on a broker"),
        "B/hook",
        &[broker_bytes],
    );
    let limit = Summary::of(&rounds[0].rate).median;
    let rates = rates(&rig.args.rates, limit);
    let by_rate = kafka::beside_bare(rig, report, name, &node, &bare, &rates)?;
    Ok(Mode {
        name,
        file_prefix: "kafka-",
        limit,
        broker_bytes: Some(broker_bytes),
        body_bytes: rig.args.bodies[0].mean_bytes(),
        rates,
        floor: kafka::BARE,
        series: by_rate.into_iter().flatten().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rates_reach_the_limit_unless_they_are_chosen() {
        assert_eq!(rates(&[], 30_004.0), [1_500, 7_500, 15_000, 22_500, 30_000]);
        assert_eq!(rates(&[], 25.0), [10, 20]);
        assert_eq!(rates(&[500, 7], 30_000.0), [7, 500]);
    }
}
