//! `report` without a target: the highest rate, the CPU time and the ack latency of each number of cores.
//!
//! A round at full load lasts until every acked hook is delivered and archived, so a backlog lowers the rate.
//! The rounds are too short for a verdict, so the survey recommends nothing.

use std::time::{Duration, Instant};

use anyhow::Result;
use hdrhistogram::Histogram;
use serde_json::json;

use super::deployed::{Deployed, Log, Purpose};
use super::limit::{CpuUse, Evidence, OTHERS_MAX, Waits};
use super::page::{self, Page};
use super::placement::Placement;
use super::plots::PERCENTILES;
use super::{Outcome, ReportArgs, text};
use crate::load::{LoadPlan, Pace, Stop, new_histogram};
use crate::pipeline::features::ARCHIVE_ROLL_MS;
use crate::pipeline::kafka::Cluster;
use crate::pipeline::rig::{check_load, wait_for};
use crate::plot::{self, Line};
use crate::report::{Report, Summary, number};

/// The archive limits the rate if it lengthens a round by more than this factor.
const ARCHIVE_DELAY_MAX: f64 = 1.05;
/// The same for delivery.
const DELIVERY_DELAY_MAX: f64 = 1.2;
/// The hooks that all rounds of a latency measurement send at least, so that p99.9 has ten samples above it.
const LATENCY_HOOKS_MIN: f64 = 11_000.0;
/// The longest time for which those rounds are extended to send so many.
const LATENCY_SECONDS_MAX: f64 = 20.0;

/// The results of one round at full load.
struct FullLoad {
    rate: f64,
    cores_us: f64,
    background_us: f64,
    busiest_core: f64,
    cpu: CpuUse,
    waits: Waits,
    /// How many times longer the round took because of the deliveries after the last ack.
    delivery_delay: f64,
    /// The same for the archive after the last delivery.
    archive_delay: f64,
}

/// The results of one node.
struct Point {
    mode: &'static str,
    cores: usize,
    /// Hooks per second that were delivered and archived at full load.
    rate: f64,
    limit: &'static str,
    latencies: Vec<Latency>,
}

struct Latency {
    rate: f64,
    acks: Histogram<u64>,
}

/// The measurement of one node.
struct Run<'a> {
    args: &'a ReportArgs,
    name: String,
    deployed: Deployed<'a>,
    /// The hooks that the node has acknowledged at full load.
    hooks: u64,
}

pub(super) fn run(
    args: &ReportArgs,
    placements: &[Placement],
    cluster: Option<&Cluster>,
    report: &mut Report,
) -> Result<Page> {
    // Kafka comes first, so that a missing permission is reported at once.
    let mut logs = Vec::from_iter(cluster.map(Log::Kafka).into_iter().chain([Log::None]));
    logs.extend((!args.quick).then_some(Log::Directory));
    let mut points = Vec::new();
    let mut setup = None;
    for log in logs {
        for placement in placements {
            let count = placement.cores.len();
            eprintln!("{}: {}", text::cores(count), log.name());
            if placement.shares_cores {
                report.warn(format!("on {count} cores the node shares physical cores with the load, so that point does not show scaling"));
            }
            let mut run = Run {
                args,
                name: match log {
                    Log::Directory => format!("cores {count}"),
                    _ => format!("{}, cores {count}", log.name()),
                },
                deployed: Deployed::start(args, log, placement, Purpose::Rounds)?,
                hooks: 0,
            };
            points.push(run.measure(report, log.name())?);
            if setup.is_none() {
                setup = Some(run.deployed.describe(report)?);
            }
        }
    }
    page(
        &points,
        format!(
            "{} {}",
            setup.unwrap_or_default(),
            text::host(report.host())
        ),
    )
}

impl Run<'_> {
    fn measure(&mut self, report: &mut Report, mode: &'static str) -> Result<Point> {
        self.full_load(report, self.args.warmup.max(Duration::from_millis(100)))?;
        let mut rounds = Vec::new();
        for round in 1..=self.args.rounds {
            let result = self.full_load(report, self.args.duration)?;
            report.row(vec![
                ("subject", json!(self.name)),
                ("round", json!(round)),
                ("connections", json!(self.connections())),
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
        add("busy share of the cores", "", |round| round.busiest_core);
        add("CPU of the cores", "us/hook", |round| round.cores_us);
        add("CPU of background threads", "us/hook", |round| {
            round.background_us
        });
        let evidence = Evidence {
            busiest_core: median(|round| round.busiest_core),
            cpu: CpuUse {
                load: median(|round| round.cpu.load),
                background: median(|round| round.cpu.background),
                others_on_cores: median(|round| round.cpu.others_on_cores),
                others: median(|round| round.cpu.others),
            },
            is_archive_late: median(|round| round.archive_delay) > ARCHIVE_DELAY_MAX,
            is_delivery_late: median(|round| round.delivery_delay) > DELIVERY_DELAY_MAX,
            waits: rounds.iter().map(|round| round.waits).sum(),
        };
        let limit = self.limit(report, &evidence);
        let rate = median(|round| round.rate);
        Ok(Point {
            mode,
            cores: self.deployed.placement.cores.len(),
            rate,
            limit,
            latencies: self.latencies(report, rate)?,
        })
    }

    /// Names what limited the rate, and warns if that was not the node's cores.
    fn limit(&self, report: &mut Report, evidence: &Evidence) -> &'static str {
        let name = &self.name;
        let limit = match evidence.is_load_saturated() {
            true => "the CPUs of the load generator and the consumer",
            false => evidence.limit().name(),
        };
        if evidence.is_archive_late {
            report.warn(format!(
                "{name}: the archive fell behind, so it determines the rate"
            ));
        }
        if !evidence.are_cores_saturated() {
            report.warn(format!(
                "{name}: the cores were not saturated; the rate was limited by {limit}"
            ));
        }
        if evidence.cpu.others > OTHERS_MAX {
            report.warn(format!(
                "{name}: other programs took {} of the CPU time",
                text::percent(evidence.cpu.others)
            ));
        }
        limit
    }

    /// The connections at full load.
    fn connections(&self) -> usize {
        let wanted =
            usize::from(self.args.connections_per_core) * self.deployed.placement.cores.len();
        wanted.min(self.deployed.connections_max).max(1)
    }

    /// Sends a load, and returns the latencies of its acknowledgements.
    fn send(&self, report: &mut Report, name: &str, plan: &LoadPlan) -> Result<Histogram<u64>> {
        let mut acks = new_histogram();
        for load in self.deployed.send(plan, drop)?.0 {
            check_load(report, name, &load)?;
            acks += &load.acked;
        }
        Ok(acks)
    }

    fn full_load(&mut self, report: &mut Report, duration: Duration) -> Result<FullLoad> {
        let deployed = &self.deployed;
        let plan = LoadPlan {
            stop: Stop::After(duration),
            ..deployed.load(self.connections())?
        };
        let (cpu_before, start) = (deployed.cpu_mark()?, Instant::now());
        let (loads, window) = deployed.send(&plan, |began| {
            let (first, mark) = (deployed.sample()?, deployed.cpu_mark()?);
            std::thread::sleep(duration.saturating_sub(began.elapsed()));
            let cpu = mark.use_until(&deployed.cpu_mark()?, deployed.placement);
            anyhow::Ok((first, deployed.sample()?, cpu))
        })?;
        let acked = start.elapsed();
        let (first, last, cpu) = window?;
        for load in &loads {
            check_load(report, &self.name, load)?;
        }
        let hooks: u64 = loads.iter().map(|load| load.acked.len()).sum();
        self.hooks += hooks;
        wait_for("deliveries", || Ok(deployed.received()? >= self.hooks))?;
        let delivered = start.elapsed();
        wait_for("the archive", || {
            Ok(deployed.sample()?.archived >= self.hooks as f64)
        })?;
        let took = counted_time(delivered, start.elapsed());
        deployed.settle()?;

        let cpu_after = deployed.cpu_mark()?;
        let cores = cpu_after.cores.saturating_sub(cpu_before.cores);
        let background = cpu_after.node.saturating_sub(cpu_before.node + cores);
        let us_per_hook = |time: Duration| time.as_secs_f64() * 1e6 / hooks as f64;
        Ok(FullLoad {
            rate: hooks as f64 / took.as_secs_f64(),
            cores_us: us_per_hook(cores),
            background_us: us_per_hook(background),
            busiest_core: first.busiest_core_until(&last),
            cpu,
            waits: last.waits.since(first.waits),
            delivery_delay: delivered.div_duration_f64(acked),
            archive_delay: took.div_duration_f64(delivered),
        })
    }

    /// The latency at each of `--rates` that the node can take, or at half of its `highest` rate.
    fn latencies(&self, report: &mut Report, highest: f64) -> Result<Vec<Latency>> {
        if self.args.rates.is_empty() {
            return Ok(vec![self.latency(
                report,
                "half of the rate",
                highest / 2.0,
            )?]);
        }
        let mut all = Vec::new();
        for &rate in &self.args.rates {
            match f64::from(rate) <= highest {
                true => all.push(self.latency(report, &format!("{rate}/s"), rate.into())?),
                false => report.warn(format!(
                    "{}: {rate} per second is above the highest rate, and was left out",
                    self.name
                )),
            }
        }
        Ok(all)
    }

    /// The latencies of all rounds together at a constant `rate`.
    fn latency(&self, report: &mut Report, label: &str, rate: f64) -> Result<Latency> {
        let name = format!("{}, {label}", self.name);
        let seconds = (LATENCY_HOOKS_MIN / rate).min(LATENCY_SECONDS_MAX);
        let duration_min = Duration::from_secs_f64(seconds) / self.args.rounds;
        // With more connections than hooks per second, most requests would be the first on theirs.
        let default = self.connections().min(rate.ceil() as usize);
        let mut acks = new_histogram();
        for _ in 0..self.args.rounds {
            let plan = LoadPlan {
                pace: Pace::Open {
                    rate,
                    ramp: Duration::ZERO,
                },
                warmup: self.args.warmup,
                stop: Stop::After(self.args.duration.max(duration_min)),
                ..self
                    .deployed
                    .load(self.args.connections.map_or(default, usize::from))?
            };
            acks += &self.send(report, &name, &plan)?;
            self.deployed.settle()?;
        }
        for (what, percentile) in PERCENTILES {
            if plot::has_samples_for(&acks, percentile) {
                let ms = acks.value_at_percentile(percentile) as f64 / 1e6;
                report.add(format!("{name}: {what} of all rounds"), "ms", &[ms]);
            }
        }
        Ok(Latency { rate, acks })
    }
}

/// The length of a round. An archive that keeps up writes its last object one roll interval after the last hook.
fn counted_time(delivered: Duration, archived: Duration) -> Duration {
    delivered.max(archived.saturating_sub(Duration::from_millis(ARCHIVE_ROLL_MS)))
}

fn page(points: &[Point], setup: String) -> Result<Page> {
    let mut findings = Vec::new();
    let mut by_cores: Vec<Line<'_>> = Vec::new();
    for mode in points.chunk_by(|a, b| a.mode == b.mode) {
        let rates = mode.iter().map(|point| {
            format!(
                "{} on {}",
                text::count(point.rate),
                text::cores(point.cores)
            )
        });
        findings.push(format!(
            "Hooks per second ({}): {}.",
            mode[0].mode,
            Vec::from_iter(rates).join("; ")
        ));
        by_cores.push((
            mode[0].mode,
            mode.iter()
                .map(|point| (point.cores as f64, point.rate))
                .collect(),
        ));
    }
    findings.push("These rounds are too short to size a server. For a verdict, give a target, such as --rate 5000 --p99 20ms.".into());
    let (mut rows, mut curves) = (Vec::new(), Vec::new());
    for point in points {
        let none = [Latency {
            rate: 0.0,
            acks: new_histogram(),
        }];
        for Latency { rate, acks } in if point.latencies.is_empty() {
            &none[..]
        } else {
            &point.latencies
        } {
            let mut row = vec![
                point.mode.to_owned(),
                point.cores.to_string(),
                text::count(point.rate),
                text::count(*rate),
            ];
            row.extend(page::latency_cells(acks));
            row.push(point.limit.to_owned());
            rows.push(row);
            curves.push((
                format!(
                    "{}, {}, {}/s",
                    point.mode,
                    text::cores(point.cores),
                    text::count(*rate)
                ),
                acks.clone(),
            ));
        }
    }
    let mut plots = vec![plot::by_cores(&by_cores)?];
    plots.extend(plot::by_percentile(
        "Ack latency by percentile",
        &curves,
        plot::SMALL,
    )?);
    Ok(Page {
        outcome: Outcome::Surveyed,
        headline: "No target: the highest rate of each number of cores".into(),
        findings,
        plots,
        header: [
            &["Mode", "Cores", "Highest rate", "Latency at"][..],
            &page::latency_header(),
            &["Highest rate limited by"],
        ]
        .concat(),
        rows,
        setup,
    })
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
}
