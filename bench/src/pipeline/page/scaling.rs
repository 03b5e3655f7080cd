//! The rate, the CPU time and the ack latency of a node with the settings of `init`, by number of cores.
//!
//! A round at full load lasts until every acked hook is delivered and archived, so a backlog lowers the rate.
//! The latency is then measured at half of that rate.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Args;
use serde_json::json;

use super::advice::{BUSY_MIN, PERCENTILES, Point, Saturation, Scaling};
use super::deployed::{CONNECTIONS_MAX, Deployed, Log, Placement, SPARE_FILES};
use crate::child::{cpu_time, thread_times};
use crate::hostfacts::BusyMark;
use crate::load::new_histogram;
use crate::measure::Round;
use crate::pipeline::ack_times::AckTimes;
use crate::pipeline::features::ARCHIVE_ROLL_MS;
use crate::pipeline::rig::{self, Rig};
use crate::report::{Report, Summary, number};
use crate::{plot, sys};

/// An archive that lengthens a round by more than this factor gets a warning.
const ARCHIVE_DELAY_MAX: f64 = 1.05;
/// Delivery limits the rate if it lengthens a round by more than this factor.
const DELIVERY_DELAY_MAX: f64 = 1.2;
/// The hooks that all rounds of a latency measurement send at least, so that p99.9 has ten samples above it.
const LATENCY_HOOKS_MIN: f64 = 11_000.0;
/// The longest time for which those rounds are extended to send so many.
const LATENCY_SECONDS_MAX: f64 = 20.0;

/// The options of the measurement by cores.
#[derive(Args, Debug)]
pub(super) struct ScalingArgs {
    /// Numbers of cores to measure [default: 1, 2, 4 and so on, up to half of the physical cores]
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    cores: Vec<u16>,
    /// Connections per core in that measurement; each sends about ten hooks per second
    #[arg(long, default_value_t = 4096, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    connections_per_core: u16,
}

/// The results of one round at full load.
struct FullLoad {
    rate: f64,
    cores_us: f64,
    background_us: f64,
    cores_busy: f64,
    load_busy: f64,
    spare_busy: f64,
    /// How many times longer the round took because of the deliveries after the last ack.
    delivery_delay: f64,
    /// The same for the archive after the last delivery.
    archive_delay: f64,
}

/// The measurement of one node.
struct Run<'a> {
    rig: &'a Rig<'a>,
    name: String,
    deployed: Deployed<'a>,
    /// The connections of each generator.
    connections: usize,
    /// The hooks that the node has acknowledged at full load.
    hooks: u64,
}

/// Returns the results for each of `logs`.
pub(super) fn run(
    rig: &Rig<'_>,
    report: &mut Report,
    args: &ScalingArgs,
    logs: &[Log<'_>],
    is_quick: bool,
) -> Result<Vec<Scaling>> {
    let threads = ankusa_config::cpus::allowed_by_thread();
    let mut counts = Vec::from_iter(args.cores.iter().copied().map(usize::from));
    if counts.is_empty() {
        counts = default_counts(threads[0].len());
        if is_quick && counts.len() > 2 {
            counts.drain(1..counts.len() - 1);
        }
    }
    let files = sys::raise_open_files().context("raising the limit on open files")?;
    let connections_max = CONNECTIONS_MAX.min(files.saturating_sub(SPARE_FILES) / 2);
    let mut all = Vec::from_iter(logs.iter().map(|log| Scaling {
        name: log.name(),
        points: Vec::new(),
    }));
    for count in counts {
        let placement = Placement::new(&threads, count)?;
        eprintln!("measuring the settings of init with node.cores {count}");
        if placement.shares_cores {
            report.warn(format!("on {count} cores the node shares physical cores with the load, so that point does not show scaling"));
        }
        let connections = usize::from(args.connections_per_core)
            .min(connections_max / count)
            .max(1);
        for (log, scaling) in logs.iter().zip(&mut all) {
            let name = match log {
                Log::Directory => format!("cores {count}"),
                _ => format!("{}, cores {count}", log.name()),
            };
            let run = Run {
                rig,
                deployed: Deployed::start(rig, &name, *log, &placement)?,
                name,
                connections,
                hooks: 0,
            };
            scaling.points.push(run.measure(report)?);
        }
    }
    Ok(all)
}

/// 1, 2, 4 and so on, up to half of the CPUs, but at least to two.
fn default_counts(cpus: usize) -> Vec<usize> {
    let most = (cpus / 2).max(2).min(cpus);
    (1..=most)
        .filter(|count| count.is_power_of_two() || *count == most)
        .collect()
}

impl Run<'_> {
    fn measure(mut self, report: &mut Report) -> Result<Point> {
        let warmup = Round {
            duration: self.rig.args.bench.warmup.max(Duration::from_millis(100)),
            ..self.rig.round(0)
        };
        self.full_load(report, warmup, &mut AckTimes::default())?;
        let placement = self.deployed.placement;
        let mut times = AckTimes::default();
        let mut rounds = Vec::new();
        for round in self.rig.rounds() {
            let result = self.full_load(report, round, &mut times)?;
            report.row(vec![
                ("subject", json!(self.name)),
                ("round", json!(round.number)),
                (
                    "connections",
                    json!(self.connections * placement.load.len()),
                ),
                ("delivered_per_s", number(result.rate)),
            ]);
            rounds.push(result);
        }

        let name = &self.name;
        let values = |of: fn(&FullLoad) -> f64| Vec::from_iter(rounds.iter().map(of));
        let median = |of| Summary::of(&values(of)).median;
        let mut add =
            |what: &str, unit, of| report.add(format!("{name}: {what}"), unit, &values(of));
        add("delivered", "1/s", |round| round.rate);
        add("busy share of the cores", "", |round| round.cores_busy);
        add("CPU of the cores", "us/hook", |round| round.cores_us);
        add("CPU of background threads", "us/hook", |round| {
            round.background_us
        });
        let saturation = Saturation {
            cores_busy: median(|round| round.cores_busy),
            load_busy: median(|round| round.load_busy),
            spare_busy: median(|round| round.spare_busy),
            is_archive_late: median(|round| round.archive_delay) > ARCHIVE_DELAY_MAX,
            is_delivery_late: median(|round| round.delivery_delay) > DELIVERY_DELAY_MAX,
            is_log_slower: times.is_publish_slower(),
        };
        let limit = saturation.limit();
        if saturation.is_archive_late {
            report.warn(format!(
                "{name}: the archive fell behind, so it determines the rate"
            ));
        }
        if saturation.cores_busy < BUSY_MIN {
            report.warn(format!(
                "{name}: the cores were not saturated; the rate was limited by {}",
                limit.name()
            ));
        }
        let rate = median(|round| round.rate);
        Ok(Point {
            cores: placement.cores.len(),
            shares_cores: placement.shares_cores,
            rate,
            limit,
            cores_us: median(|round| round.cores_us),
            background_us: median(|round| round.background_us),
            latency_ms: self.latency_ms(report, rate / 2.0)?,
        })
    }

    fn full_load(
        &mut self,
        report: &mut Report,
        round: Round,
        times: &mut AckTimes,
    ) -> Result<FullLoad> {
        let Deployed {
            node, placement, ..
        } = &self.deployed;
        let round = Round {
            connections: self.connections,
            ..round
        };
        let pid = node.subject.pid;
        let cpu_before = cpu_time(pid)?;
        let cores_before = thread_times(pid).cores;
        let load_before = BusyMark::of(&placement.load);
        let start = Instant::now();
        let loads = times.during(node, || self.deployed.send(&round, None))?;
        let acked = start.elapsed();
        let load_idle = load_before.idle_until(BusyMark::of(&placement.load));
        for measured in &loads {
            rig::check(report, &self.name, measured)?;
        }
        let hooks: u64 = loads.iter().map(|measured| measured.load.acked.len()).sum();
        self.hooks += hooks;
        self.deployed.await_deliveries(self.hooks)?;
        let delivered = start.elapsed();
        self.deployed.await_archive(self.hooks)?;
        let took = counted_time(delivered, start.elapsed());
        node.settle()?;

        let cores = thread_times(pid).cores.saturating_sub(cores_before);
        let background = cpu_time(pid)?.saturating_sub(cpu_before + cores);
        let us_per_hook = |time: Duration| time.as_secs_f64() * 1e6 / hooks as f64;
        Ok(FullLoad {
            rate: hooks as f64 / took.as_secs_f64(),
            cores_us: us_per_hook(cores),
            background_us: us_per_hook(background),
            cores_busy: loads[0].core_busy / placement.cores.len() as f64,
            load_busy: 1.0 - load_idle,
            spare_busy: background.div_duration_f64(took) / placement.background.len() as f64,
            delivery_delay: delivered.div_duration_f64(acked),
            archive_delay: took.div_duration_f64(delivered),
        })
    }

    /// The percentiles of all rounds together at a constant `rate`.
    fn latency_ms(
        &self,
        report: &mut Report,
        rate: f64,
    ) -> Result<[Option<f64>; PERCENTILES.len()]> {
        let name = format!("{}, half of the rate", self.name);
        let seconds = (LATENCY_HOOKS_MIN / rate).min(LATENCY_SECONDS_MAX);
        let duration_min = Duration::from_secs_f64(seconds / self.rig.rounds().count() as f64);
        let mut acks = new_histogram();
        for round in self.rig.rounds() {
            let round = Round {
                connections: self.connections,
                duration: round.duration.max(duration_min),
                ..round
            };
            for measured in self.deployed.send(&round, Some(rate))? {
                rig::check(report, &name, &measured)?;
                acks += &measured.load.acked;
            }
            self.deployed.node.settle()?;
        }
        Ok(PERCENTILES.map(|percentile| {
            plot::has_samples_for(&acks, percentile).then(|| {
                let ms = acks.value_at_percentile(percentile) as f64 / 1e6;
                report.add(format!("{name}: p{percentile} of all rounds"), "ms", &[ms]);
                ms
            })
        }))
    }
}

/// The length of a round. An archive that keeps up writes its last object one roll interval after the last hook.
fn counted_time(delivered: Duration, archived: Duration) -> Duration {
    delivered.max(archived.saturating_sub(Duration::from_millis(ARCHIVE_ROLL_MS)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_archive_lengthens_the_round() {
        let roll = Duration::from_millis(ARCHIVE_ROLL_MS);
        let delivered = Duration::from_secs(5);
        assert_eq!(counted_time(delivered, delivered), delivered);
        assert_eq!(counted_time(delivered, delivered + roll), delivered);
        assert_eq!(counted_time(delivered, 3 * delivered + roll), 3 * delivered);
    }

    #[test]
    fn the_node_gets_up_to_half_of_the_cpus() {
        assert_eq!(default_counts(1), [1]);
        assert_eq!(default_counts(2), [1, 2]);
        assert_eq!(default_counts(24), [1, 2, 4, 8, 12]);
    }
}
