//! The highest constant rate that each subject holds for `--hold` with a flat backlog.
//!
//! The backlog is the number of hooks that are due but have not reached the consumer. It has the same meaning
//! for a node and for nginx, and includes hooks that wait in the generator for a connection.

mod search;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};

use super::rig::{Rig, Running, closed_loop, fill, wait_for};
use super::{PipelineArgs, dual, ratio, throughput};
use crate::child::cpu_time;
use crate::intake::rig::{BROKERS, Brokers};
use crate::load::{self, LoadPlan, LoadResult, Pace, Probe, Stop};
use crate::measure::Round;
use crate::report::{Report, Summary, load_row, number};

use search::Length;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const DUAL: &str = "dual mode";
/// The default of `wal.segment_bytes`.
const SEGMENT_BYTES: usize = 128 << 20;
/// Large hooks fill a segment soonest.
const FILL_BODY_BYTES: usize = 64 << 10;
/// A store counts as allocated when it has filled this many segments in a row without a new slot.
const REUSED_SEGMENTS: usize = 3;

/// One run at a constant rate.
struct Trial {
    rate: f64,
    load: LoadResult,
    /// Samples of the backlog, in seconds of load.
    backlog_s: Vec<f64>,
    /// The subject's CPU time over the elapsed time.
    cpu: f64,
    /// The slots that the store has gained.
    new_slots: f64,
}

impl Trial {
    fn is_held(&self) -> bool {
        let load = &self.load;
        load.not_acked() + load.unsent == 0 && !load.cut_short && search::is_flat(&self.backlog_s)
    }
}

/// Records when the first request is due.
struct Start<'a>(&'a OnceLock<Instant>);

impl Probe for Start<'_> {
    fn window_opens(&mut self) {
        self.0.get_or_init(Instant::now);
    }
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let brokers = args.kafka.as_deref().map(Brokers::new).transpose()?;
    let mut setups = rig.setups();
    let mut _topic = None;
    if let Some(brokers) = &brokers {
        let mut setup = rig.setup(DUAL);
        _topic = Some(dual::enable(&mut setup, brokers, BROKERS)?);
        setups.push(setup);
    }
    let label = format!("sustained for {:?}", args.hold);
    let mut own_rate = None;
    // Each subject stops after its turn, so that its background work cannot disturb the next.
    for running in rig.beside_proxy(setups)? {
        let subject = &running.subject.name;
        let name = format!("{label}, {subject}");
        allocate(rig, &running)?;
        let held = highest(rig, report, &running, &name, args.hold)?;
        if held.cpu < 0.8 {
            report.warn(format!(
            "{name}: it used less than 80 % of a core, so the limit may be the disk or the generator's core"
        ));
        }
        summarize(report, &name, &held);
        match own_rate {
            None => {
                own_rate = Some(held.rate);
                drop(running);
                let name = format!("{name}, new store");
                let round = Round {
                    duration: args.hold,
                    ..rig.round(1)
                };
                let held = search::step_down(held.rate, |rate| {
                    let running = rig.node(rig.setup("new store"))?;
                    attempt(rig, report, &running, &name, &round, rate)
                })?;
                summarize(report, &name, &held.context("a new store held no rate")?);
            }
            Some(own) if subject == DUAL => {
                let name = format!("{label}, {DUAL} over disk mode");
                report.figure(ratio(name, &[held.rate], &[own]));
            }
            Some(own) => {
                let name = format!("{label}, ankusa over {subject}");
                report.figure(ratio(name, &[own], &[held.rate]));
            }
        }
    }
    Ok(())
}

/// Runs one trial on a new store, and another at the same rate when it has allocated its slots.
pub(super) fn new_store(rig: &Rig<'_>, report: &mut Report, hold: Duration) -> Result<()> {
    let rate = rig.args.rates[rig.args.rates.len() - 1];
    let round = Round {
        duration: hold,
        ..rig.round(1)
    };
    for setup in rig.setups() {
        let running = rig.node(setup)?;
        let mut measure = |store: &str| -> Result<()> {
            let name = format!("{rate}/s for {hold:?}, {}, {store}", running.subject.name);
            match attempt(rig, report, &running, &name, &round, rate.into())? {
                Some(held) => summarize(report, &name, &held),
                None => report.warn(format!("{name}: the rate was not held; see rounds.csv")),
            }
            Ok(())
        };
        measure("new store")?;
        allocate(rig, &running)?;
        measure("allocated store")?;
    }
    Ok(())
}

/// The number of the store's slots, or 0 for nginx. The node's metric would lag behind the files.
fn slots(running: &Running) -> Result<f64> {
    let Ok(node) = running.node() else {
        return Ok(0.0);
    };
    let files = node.data().join("shard-000").read_dir()?.flatten();
    let slots = files.filter(|file| file.path().extension() == Some("wal".as_ref()));
    Ok(slots.count() as f64)
}

/// Sends hooks until a node reuses its slots instead of filling new ones with zeros.
fn allocate(rig: &Rig<'_>, running: &Running) -> Result<()> {
    if running.node().is_err() {
        return Ok(());
    }
    let round = rig.args.bench.round(0, 32, FILL_BODY_BYTES);
    let mut reused = 0;
    wait_for("the store to reuse its slots", || {
        let before = slots(running)?;
        fill(
            &running.subject,
            &round,
            (SEGMENT_BYTES / FILL_BODY_BYTES) as u64,
        )?;
        running.settle()?;
        reused = if slots(running)? > before {
            0
        } else {
            reused + 1
        };
        Ok(reused == REUSED_SEGMENTS)
    })
}

/// Searches for the subject's rate.
fn highest(
    rig: &Rig<'_>,
    report: &mut Report,
    running: &Running,
    name: &str,
    hold: Duration,
) -> Result<Trial> {
    let mut round = rig.round(0);
    let (_, estimate) = throughput::deliver(rig, running, &round)?;
    running.settle()?;
    let found = search::highest(estimate, |rate, length| -> Result<_> {
        round.number += 1;
        round.duration = match length {
            Length::Probe => rig.args.bench.duration,
            Length::Full => hold,
        };
        attempt(rig, report, running, name, &round, rate)
    })?;
    match found {
        Some(trial) => Ok(trial),
        None => bail!(
            "{name}: every probe failed, or {} full trials did; see rounds.csv",
            search::FULL_TRIALS_MAX
        ),
    }
}

/// Runs a trial and adds its row to the report. Returns the trial if the rate was held.
fn attempt(
    rig: &Rig<'_>,
    report: &mut Report,
    running: &Running,
    name: &str,
    round: &Round,
    rate: f64,
) -> Result<Option<Trial>> {
    let trial = trial(rig, running, round, rate.round().max(1.0))?;
    let is_held = trial.is_held();
    let result = if is_held { "held" } else { "not held" };
    eprintln!("{name}: {}/s for {:?} {result}", trial.rate, round.duration);
    let mut row = load_row(name, round.number, round.connections, &trial.load);
    row.push(("offered_per_s", number(trial.rate)));
    row.push(("backlog_max_s", number(Summary::of(&trial.backlog_s).max)));
    row.push(("held", is_held.into()));
    report.row(row);
    Ok(is_held.then_some(trial))
}

/// Sends at `rate` while sampling the backlog, and waits until the subject is idle again.
fn trial(rig: &Rig<'_>, running: &Running, round: &Round, rate: f64) -> Result<Trial> {
    let subject = &running.subject;
    let stop = Arc::new(AtomicBool::new(false));
    let plan = LoadPlan {
        pace: Pace::Open {
            rate,
            ramp: Duration::ZERO,
        },
        stop: Stop::After(round.duration),
        stop_flag: Some(Arc::clone(&stop)),
        ..closed_loop(subject, round)
    };
    let before = rig.consumer.received()?;
    let slots_before = slots(running)?;
    let (begun, cpu) = (Instant::now(), cpu_time(subject.pid)?);
    let start = OnceLock::new();
    let samples = running.bodies.samples();
    let mut backlog_s = Vec::new();
    let load = std::thread::scope(|scope| -> Result<_> {
        let load = scope.spawn(|| load::run_with(&plan, samples, &mut Start(&start)));
        while !load.is_finished() {
            std::thread::sleep(SAMPLE_INTERVAL.min(round.duration / 20));
            let delivered = rig.consumer.received()? - before;
            let elapsed = start.get().map(Instant::elapsed);
            if let Some(elapsed) = elapsed.filter(|elapsed| *elapsed <= round.duration) {
                let backlog = (elapsed.as_secs_f64() - delivered as f64 / rate).max(0.0);
                backlog_s.push(backlog);
                stop.fetch_or(backlog > search::BACKLOG_MAX_S, Ordering::Relaxed);
            }
        }
        Ok(load
            .join()
            .map_err(|_| anyhow!("the load thread panicked"))??)
    })?;
    let cpu = cpu_time(subject.pid)?.saturating_sub(cpu).as_secs_f64();
    let cpu = cpu / begun.elapsed().as_secs_f64();
    wait_for("deliveries", || {
        Ok(rig.consumer.received()? >= before + load.acked.len())
    })?;
    running.settle()?;
    Ok(Trial {
        rate,
        load,
        backlog_s,
        cpu,
        new_slots: slots(running)? - slots_before,
    })
}

fn summarize(report: &mut Report, name: &str, held: &Trial) {
    let backlog_ms = Summary::of(&held.backlog_s).max * 1e3;
    for (what, unit, value) in [
        ("rate", "1/s", held.rate),
        ("p50", "ms", held.load.acked_us(50.0) / 1e3),
        ("p99", "ms", held.load.acked_us(99.0) / 1e3),
        ("largest backlog", "ms of load", backlog_ms),
        ("CPU", "cores", held.cpu),
        ("new slots", "", held.new_slots),
    ] {
        report.add(format!("{name}: {what}"), unit, &[value]);
    }
    report.latencies(name, &held.load.acked);
}
