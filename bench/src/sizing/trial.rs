//! Sends the target's rate to one node: first as a short probe, and then, unless that was hopeless, as a hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::ReportArgs;
use super::deployed::Deployed;
use super::error::SizingError;
use super::limit::CpuUse;
use super::measurement::{Measurement, Phase, Refused, Target};
use super::sample::Sample;
use super::space::{BACKLOG_SECONDS_STOP, Traffic};
use super::text;
use super::verdict::{archive_allowance, is_hopeless};
use crate::load::{LoadResult, Outcome, Pace, Stop, Timeline, new_histogram};

const PROBE: Duration = Duration::from_secs(10);
/// The rate rises during the first half of this time, which is not measured.
const WARMUP: Duration = Duration::from_secs(4);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// There are enough connections for a stall of this length, or of twice the target's p99.
const STALL: Duration = Duration::from_millis(250);
const CONNECTIONS_PER_CORE_MIN: usize = 16;
/// The hold's hooks may compress less than the probe's.
const ARCHIVE_MARGIN: f64 = 1.25;

struct Trial<'a> {
    deployed: &'a Deployed<'a>,
    args: &'a ReportArgs,
    target: Target,
    traffic: Traffic,
}

/// What the node and the host showed while the generators measured.
struct Observed {
    samples: Vec<Sample>,
    cpu: CpuUse,
}

/// Returns the hold, or the probe if there was no hold.
pub(super) fn run(
    deployed: &Deployed<'_>,
    target: Target,
    args: &ReportArgs,
) -> Result<Measurement> {
    let traffic = Traffic {
        rate: target.rate.into(),
        body_bytes: args.bodies.mean_bytes() as f64,
        cores: deployed.placement.cores.len() as f64,
        segment_bytes: deployed.segment_bytes()?,
    };
    let trial = Trial {
        deployed,
        args,
        target,
        traffic,
    };
    let hold = args.hold.unwrap_or(traffic.default_hold(args.quick));
    let probe = trial.measure(Phase::Probe, PROBE.min(hold))?;
    match is_hopeless(target, &probe) {
        true => Ok(probe),
        false => trial.measure(Phase::Hold, hold),
    }
}

impl Trial<'_> {
    fn measure(&self, phase: Phase, time: Duration) -> Result<Measurement> {
        let Trial {
            deployed, traffic, ..
        } = self;
        let cores = deployed.placement.cores.len();
        self.check_space(WARMUP + time)?;
        eprintln!(
            "{}: {} of {} s",
            text::cores(cores),
            text::phase(phase),
            time.as_secs()
        );
        let stop = Arc::new(AtomicBool::new(false));
        let mut plan = deployed.load(self.connections())?;
        plan.pace = Pace::Open {
            rate: traffic.rate,
            ramp: WARMUP / 2,
        };
        plan.warmup = WARMUP;
        plan.stop = Stop::After(time);
        plan.stop_flag = Some(Arc::clone(&stop));
        plan.has_timeline = true;
        let (loads, observed) = deployed.send(&plan, |began| {
            let observed = self.observe(began + WARMUP, time);
            // After an error or a large backlog, the load must not go on.
            if !observed
                .as_ref()
                .is_ok_and(|observed| !self.has_overflowed(&observed.samples))
            {
                stop.store(true, Ordering::Relaxed);
            }
            observed
        })?;
        let Observed { samples, cpu } = observed?;
        let (mut acks, mut timeline) = (new_histogram(), Timeline::default());
        for load in &loads {
            acks += &load.acked;
            load.timeline.iter().for_each(|own| timeline.add(own));
        }
        let has_overflowed = self.has_overflowed(&samples);
        let has_unsent = !has_overflowed && loads.iter().any(|load| load.unsent > 0);
        Ok(Measurement {
            phase,
            cores,
            shares_cores: deployed.placement.shares_cores,
            connections: plan.connections,
            body_bytes: traffic.body_bytes,
            segment_bytes: traffic.segment_bytes,
            seconds: loads[0].window.as_secs_f64(),
            has_overflowed,
            has_unsent,
            rate: loads.iter().map(LoadResult::rate).sum(),
            acks,
            timeline,
            refused: refused(&loads),
            cpu,
            samples,
        })
    }

    fn connections(&self) -> usize {
        let wait = STALL.max(2 * self.target.p99);
        let enough = (self.traffic.rate * wait.as_secs_f64()) as usize;
        let least = CONNECTIONS_PER_CORE_MIN * self.deployed.placement.cores.len();
        let default = enough.min(self.deployed.connections_max).max(least);
        self.args.connections.map_or(default, usize::from)
    }

    fn check_space(&self, time: Duration) -> Result<(), SizingError> {
        let Sample {
            archived,
            archive_bytes,
            free_bytes,
            ..
        } = self.deployed.sample()?;
        let archived_bytes = match archived > 0.0 {
            true => ARCHIVE_MARGIN * archive_bytes / archived,
            false => self.traffic.stored_bytes(),
        };
        let needed_bytes = self.traffic.needed_bytes(time, archived_bytes);
        match needed_bytes <= free_bytes {
            true => Ok(()),
            false => Err(SizingError::NoSpace {
                data: self.args.data.clone(),
                needed_bytes,
                free_bytes,
            }),
        }
    }

    /// Samples the node for `time`, or until its backlog is too large.
    fn observe(&self, from: Instant, time: Duration) -> Result<Observed> {
        let sleep_until =
            |at: Instant| std::thread::sleep(at.saturating_duration_since(Instant::now()));
        sleep_until(from);
        let mark = self.deployed.cpu_mark()?;
        let mut samples = vec![self.deployed.sample()?];
        let end = from + time;
        while samples.len() < 2 || Instant::now() < end && !self.has_overflowed(&samples) {
            sleep_until(end.min(Instant::now() + SAMPLE_INTERVAL));
            samples.push(self.deployed.sample()?);
        }
        let cpu = mark.use_until(&self.deployed.cpu_mark()?, self.deployed.placement);
        Ok(Observed { samples, cpu })
    }

    /// Whether the backlog has outgrown the space that [`Trial::check_space`] has found for it.
    fn has_overflowed(&self, samples: &[Sample]) -> bool {
        let most = BACKLOG_SECONDS_STOP * self.traffic.rate;
        let usual = archive_allowance(
            self.target,
            self.deployed.placement.cores.len(),
            self.traffic.body_bytes,
        );
        samples
            .last()
            .is_some_and(|last| last.undelivered() > most || last.unarchived > usual + most)
    }
}

fn refused(loads: &[LoadResult]) -> Option<Refused> {
    let failures = loads.iter().flat_map(|load| {
        // A generator that gives up on a rate abandons its last requests, which the node has not refused.
        let is_abandoned = |outcome: &Outcome| load.unsent > 0 && outcome.word == "no_answer";
        let outcomes = load.outcomes.iter();
        outcomes.filter(move |(outcome, _)| {
            !(200..300).contains(&outcome.status) && !is_abandoned(outcome)
        })
    });
    let (most_frequent, _) = failures.clone().max_by_key(|(_, requests)| requests)?;
    Some(Refused {
        requests: failures.map(|(_, requests)| requests).sum(),
        cause: match most_frequent.status {
            0 => format!("no response ({})", most_frequent.word),
            status => format!("{status} {}", most_frequent.word),
        },
    })
}
