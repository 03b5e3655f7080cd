//! Acked hooks per second at full load in `dual` mode relative to `disk` mode, and the CPU time per hook on
//! the reactor thread and on all threads.

use super::IntakeArgs;
use super::rig::{Brokers, Compared, Rig, Setup};
use crate::load::Pace;
use crate::measure::pooled_p99_us;
use crate::report::{Figure, Report};

/// The goals for the ratio of `dual` to `disk`: when CPU-bound, and (below) when bound by the disk or log.
const RATIO_CORE: f64 = 0.90;
const RATIO_DEVICE: f64 = 0.95;
/// A core counts as CPU-bound from this utilization.
const CORE_IS_LIMIT: f64 = 0.9;
/// The goals for the extra CPU time per hook in microseconds: reactor thread, and (below) all threads.
const CORE_US_MAX: f64 = 1.5;
const THREADS_US_MAX: f64 = 8.0;

/// Runs the part.
pub fn run(
    args: &IntakeArgs,
    brokers: Option<&Brokers>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let bench = &args.bench;
    let seconds = (bench.duration + bench.warmup).as_secs_f64()
        * f64::from(bench.rounds)
        * args.connections.len() as f64;
    let rig = Rig::start(
        args,
        brokers,
        &Setup {
            name: "load",
            program: None,
            sync_delay: std::time::Duration::ZERO,
            confirm: args.confirm,
            grow_s: if args.no_grow { 0.0 } else { seconds },
        },
    )?;
    let names: Vec<&'static str> = rig.subjects.iter().map(|s| s.name).collect();
    let mut lines: Vec<Vec<(f64, f64)>> = names.iter().map(|_| Vec::new()).collect();
    for &connections in &args.connections {
        let part = format!("load {connections}");
        let rounds = rig.rounds(&part, args, connections, Pace::Closed, report)?;
        for (at, name) in names.iter().enumerate() {
            let what = format!("{name} at {connections}");
            let median = one(&what, &rounds[at], report);
            lines[at].push((connections as f64, median));
            report
                .idles
                .extend(rounds[at].iter().map(|c| c.measured.idle));
            if at > 0 {
                against_disk(&what, *name == "dual", &rounds[0], &rounds[at], report);
            }
        }
    }
    for (name, line) in names.iter().zip(lines) {
        report.throughput(name, line);
    }
    rig.end();
    Ok(())
}

/// Reports the figures of one node, and returns its median rate.
fn one(what: &str, rounds: &[Compared], report: &mut Report) -> f64 {
    let mut add = |name: &str, unit: &'static str, pick: &dyn Fn(&Compared) -> f64| {
        let values: Vec<f64> = rounds.iter().map(pick).collect();
        let figure = Figure::new(format!("{what}: {name}"), unit, &values);
        let median = figure.median;
        report.figure(figure);
        median
    };
    let rate = add("acked", "1/s", &|c| c.measured.load.rate());
    add("ack p50", "us", &|c| c.measured.load.acked_us(50.0));
    add("core busy", "", &|c| c.measured.core_busy);
    add("core", "us/ack", &|c| c.measured.core_us_per_ack);
    add("all threads", "us/ack", &|c| c.measured.threads_us_per_ack);
    add("acks per flush", "", &|c| {
        1.0 / c.measured.flushes_per_ack.max(1e-9)
    });
    if rounds.iter().all(|c| c.confirm_us.is_some()) {
        add("confirm on the core", "us", &|c| {
            c.confirm_us.unwrap_or(0.0)
        });
    }
    let p99 = pooled_p99_us(rounds.iter().map(|c| &c.measured));
    report.add(format!("{what}: ack p99"), "us", &[p99]);
    rate
}

/// Reports ratios and differences to `disk` mode, each computed within a round.
fn against_disk(
    what: &str,
    in_files: bool,
    disk: &[Compared],
    dual: &[Compared],
    report: &mut Report,
) {
    let within = |pick: &dyn Fn(&Compared, &Compared) -> f64| {
        let pairs = dual.iter().zip(disk);
        pairs
            .map(|(dual, disk)| pick(dual, disk))
            .collect::<Vec<f64>>()
    };
    let ratios =
        within(&|dual, disk| dual.measured.load.rate() / disk.measured.load.rate().max(1.0));
    let core = within(&|dual, disk| dual.measured.core_us_per_ack - disk.measured.core_us_per_ack);
    let threads =
        within(&|dual, disk| dual.measured.threads_us_per_ack - disk.measured.threads_us_per_ack);
    let ratio = Figure::new(format!("{what}: over disk"), "", &ratios);
    let core = Figure::new(format!("{what}: core, more than disk"), "us/ack", &core);
    let threads = Figure::new(
        format!("{what}: all threads, more than disk"),
        "us/ack",
        &threads,
    );
    if in_files {
        let busy: Vec<f64> = dual.iter().map(|c| c.measured.core_busy).collect();
        let busy = Figure::new("", "", &busy).median;
        let goal = match busy >= CORE_IS_LIMIT {
            true => RATIO_CORE,
            false => RATIO_DEVICE,
        };
        report.at_least(ratio, goal);
        report.at_most(core, CORE_US_MAX);
        // No goal for all threads, because the test log's thread is not part of a production node.
        report.figure(threads);
    } else {
        // No goal for the ratio, because the brokers compete for this machine's CPUs.
        report.figure(ratio);
        report.at_most(core, CORE_US_MAX);
        report.at_most(threads, THREADS_US_MAX);
    }
}
