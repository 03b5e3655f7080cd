//! Hooks accepted and delivered per second. A round ends with the last delivery, so a backlog that
//! builds up during the load counts against the subject.

use std::time::Instant;

use anyhow::Result;

use super::ratio;
use super::rig::{Rig, Running, check, closed_loop, wait_for};
use crate::child::cpu_time;
use crate::measure::{Measured, Round};
use crate::report::{Report, Summary, number};

/// The rounds of one subject.
#[derive(Clone, Default)]
pub(super) struct Rounds {
    pub(super) rate: Vec<f64>,
    pub(super) cpu_us: Vec<f64>,
}

/// Returns the node's median rate for each of `--bodies`.
pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<Vec<f64>> {
    let mut rates = Vec::new();
    for bodies in &rig.args.bodies {
        let mut subjects = rig.beside_proxy(rig.setups())?;
        for running in &mut subjects {
            running.bodies = bodies.clone();
        }
        let label = bodies.to_string();
        let all = alternate(rig, report, &label, &subjects)?;
        for (running, rounds) in subjects.iter().zip(&all).skip(1) {
            let name = format!("{label}, ankusa over {}", running.subject.name);
            report.figure(ratio(name, &all[0].rate, &rounds.rate));
        }
        rates.push(Summary::of(&all[0].rate).median);
    }
    Ok(rates)
}

/// Measures the subjects in turn and reports their rates and CPU times.
pub(super) fn alternate(
    rig: &Rig<'_>,
    report: &mut Report,
    label: &str,
    subjects: &[Running],
) -> Result<Vec<Rounds>> {
    alternate_with(rig, report, label, subjects, |_| Ok(()))
}

/// Like [`alternate`], and calls `after_round` when all subjects have had a round.
pub(super) fn alternate_with(
    rig: &Rig<'_>,
    report: &mut Report,
    label: &str,
    subjects: &[Running],
    mut after_round: impl FnMut(&Round) -> Result<()>,
) -> Result<Vec<Rounds>> {
    let body_bytes = subjects[0].bodies.mean_bytes();
    let duration = rig.args.bench.warmup;
    for running in subjects {
        deliver(
            rig,
            running,
            &Round {
                duration,
                body_bytes,
                ..rig.round(0)
            },
        )?;
        running.settle()?;
    }
    let mut all = vec![Rounds::default(); subjects.len()];
    for round in rig.rounds() {
        for (running, rounds) in subjects.iter().zip(&mut all) {
            let name = format!("{label}, {}", running.subject.name);
            let cpu = cpu_time(running.subject.pid)?;
            let (measured, rate) = deliver(
                rig,
                running,
                &Round {
                    body_bytes,
                    ..round
                },
            )?;
            check(report, &name, &measured)?;
            running.settle()?;
            let cpu = cpu_time(running.subject.pid)?.saturating_sub(cpu);
            rounds
                .cpu_us
                .push(cpu.as_secs_f64() * 1e6 / measured.load.acked.len() as f64);
            rounds.rate.push(rate);
            let mut row = measured.row(&name, &round);
            row.push(("delivered_per_s", number(rate)));
            report.row(row);
        }
        after_round(&round)?;
    }
    for (running, rounds) in subjects.iter().zip(&all) {
        let name = format!("{label}, {}", running.subject.name);
        report.add(format!("{name}: delivered"), "1/s", &rounds.rate);
        report.add(format!("{name}: CPU"), "us/hook", &rounds.cpu_us);
    }
    Ok(all)
}

/// Sends one round of load and waits for its deliveries. Returns their rate with the measurement.
pub(super) fn deliver(rig: &Rig<'_>, running: &Running, round: &Round) -> Result<(Measured, f64)> {
    let before = rig.consumer.received()?;
    let start = Instant::now();
    let measured = running.measure(&closed_loop(&running.subject, round))?;
    let hooks = measured.load.acked.len();
    wait_for("deliveries", || {
        Ok(!running.delivers() || rig.consumer.received()? >= before + hooks)
    })?;
    Ok((measured, hooks as f64 / start.elapsed().as_secs_f64()))
}
