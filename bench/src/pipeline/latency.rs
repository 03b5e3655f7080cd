//! Ack latency at constant rates, beside controls that show what the host itself adds: nginx, the
//! device's sync, and both at once. A virtual machine may stall only when CPU and disk are both busy.

use std::time::Duration;

use anyhow::{Result, anyhow};
use hdrhistogram::Histogram;

use super::ack_times::{AckTimes, PARTS};
use super::ratio;
use super::rig::{Rig, Running, Setup, check};
use crate::device::{self, DevicePlan};
use crate::load::{new_histogram, pooled_us};
use crate::measure::Round;
use crate::plot::has_samples_for;
use crate::report::Report;

/// The name of the series with the device's own latency.
pub(super) const DEVICE_SYNC: &str = "device sync";

/// The latencies of one subject at one rate, by round.
pub(super) struct Series {
    pub(super) name: String,
    pub(super) rate: u32,
    pub(super) rounds: Vec<Histogram<u64>>,
    pub(super) times: AckTimes,
}

impl Series {
    pub(super) fn new(name: &str, rate: u32) -> Series {
        Series {
            name: name.to_owned(),
            rate,
            rounds: Vec::new(),
            times: AckTimes::default(),
        }
    }

    pub(super) fn title(&self, label: &str) -> String {
        format!("{label} {}/s, {}", self.rate, self.name)
    }

    /// A percentile of each round, in milliseconds.
    pub(super) fn ms(&self, percentile: f64) -> Vec<f64> {
        self.rounds
            .iter()
            .map(|round| round.value_at_percentile(percentile) as f64 / 1e6)
            .collect()
    }

    /// A percentile of all rounds together, in milliseconds.
    pub(super) fn pooled_ms(&self, percentile: f64) -> f64 {
        pooled_us(&self.rounds, percentile) / 1e3
    }

    pub(super) fn summarize(&self, report: &mut Report, label: &str) {
        let name = self.title(label);
        report.add(format!("{name}: p50"), "ms", &self.ms(50.0));
        let (p50, p99) = ([self.pooled_ms(50.0)], [self.pooled_ms(99.0)]);
        report.add(format!("{name}: p99 of all rounds"), "ms", &p99);
        let mut all = new_histogram();
        self.rounds.iter().for_each(|round| all += round);
        if has_samples_for(&all, 99.9) {
            let p99_9 = [self.pooled_ms(99.9)];
            report.add(format!("{name}: p99.9 of all rounds"), "ms", &p99_9);
        }
        report.figure(ratio(format!("{name}: p99 over p50"), &p99, &p50));
        for ((part, _), mean_ms) in PARTS.iter().zip(self.times.means_ms()) {
            if let Some(mean_ms) = mean_ms {
                report.add(
                    format!("{name}: {}, mean", part.to_lowercase()),
                    "ms",
                    &[mean_ms],
                );
            }
        }
        self.rounds
            .iter()
            .for_each(|round| report.latencies(&name, round));
    }
}

pub(super) fn delivering(rig: &Rig<'_>, report: &mut Report, rates: &[u32]) -> Result<Vec<Series>> {
    alternate(rig, report, "latency", rig.setups(), rates)
}

fn alternate(
    rig: &Rig<'_>,
    report: &mut Report,
    label: &str,
    setups: Vec<Setup>,
    rates: &[u32],
) -> Result<Vec<Series>> {
    let bench = &rig.args.bench;
    let subjects = rig.beside_proxy(setups)?;
    let device = DevicePlan {
        file: device::prepare(&rig.args.node.data, bench.server_core)?,
        core: bench.server_core,
        write_bytes: 4096,
        depth: 1,
        sync: rig.args.node.sync_mode(),
        warmup: Duration::from_millis(20),
        duration: bench.duration / 5,
    };
    let names = subjects
        .iter()
        .map(|running| running.subject.name.as_str())
        .chain([DEVICE_SYNC, "nginx during syncs"]);
    let series_at = |&rate| names.clone().map(|name| Series::new(name, rate)).collect();
    let mut by_rate: Vec<Vec<Series>> = rates.iter().map(series_at).collect();
    for round in rig.rounds() {
        for all in &mut by_rate {
            for (running, series) in subjects.iter().zip(&mut *all) {
                let name = series.title(label);
                let measured = series
                    .times
                    .during(running, || running.at_rate(&round, series.rate))?;
                check(report, &name, &measured)?;
                running.settle()?;
                report.row(measured.row(&name, &round));
                series.rounds.push(measured.load.acked);
            }
            all[subjects.len()]
                .rounds
                .push(device::run(&device)?.latency);
            let (proxy, series) = (&subjects[subjects.len() - 1], &mut all[subjects.len() + 1]);
            series
                .rounds
                .push(during_syncs(proxy, round, series.rate, &device)?);
        }
    }
    by_rate
        .iter()
        .flatten()
        .for_each(|series| series.summarize(report, label));
    if let [first, .., last] = &by_rate[..] {
        for (low, high) in first.iter().zip(last).take(subjects.len()) {
            let name = format!(
                "{label}, {}: p50 at {}/s over {}/s",
                low.name, high.rate, low.rate
            );
            report.figure(ratio(name, &high.ms(50.0), &low.ms(50.0)));
        }
    }
    Ok(by_rate.into_iter().flatten().collect())
}

/// The latency of `subject` while the generator's core syncs the device without pause.
fn during_syncs(
    running: &Running,
    round: Round,
    rate: u32,
    device: &DevicePlan,
) -> Result<Histogram<u64>> {
    let round = Round {
        duration: device.duration,
        ..round
    };
    let device = DevicePlan {
        core: round.load_core,
        warmup: round.warmup,
        ..device.clone()
    };
    let syncs = std::thread::spawn(move || device::run(&device));
    let measured = running.at_rate(&round, rate);
    syncs
        .join()
        .map_err(|_| anyhow!("the sync thread panicked"))??;
    Ok(measured?.load.acked)
}
