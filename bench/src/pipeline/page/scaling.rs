//! The rate of the recommended settings by number of cores, with Stripe's scheme and one sink for all cores.
//!
//! The node gets the highest physical cores. For each, one of the lowest runs a generator and a process of the
//! consumer. A round lasts until every acked hook is delivered and archived, so a backlog lowers the rate.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::Args;
use serde_json::json;

use crate::load::{LoadPlan, Scheme};
use crate::measure::{Measured, Round, measure_with};
use crate::peers::server::free_address;
use crate::pipeline::features::{ARCHIVE_ROLL_MS, Feature, enable};
use crate::pipeline::kafka::Cluster;
use crate::pipeline::nginx::Nginx;
use crate::pipeline::rig::{self, PROVIDER_SECRET, Rig, Running, Setup, wait_for};
use crate::plot::Line;
use crate::report::{Report, Summary, number};
use crate::sys;

/// The limit on all connections together, below the number of local ports. So many waiting hooks fill an object
/// of the intake log, which is then written at once.
const CONNECTIONS_MAX: usize = 20_000;
/// The descriptors of each process beside those of the load.
const SPARE_FILES: usize = 1_000;
/// Below this share of running time, something else limits the cores.
const BUSY_MIN: f64 = 0.8;
/// An archive that lengthens a round by more than this factor gets a warning.
const ARCHIVE_DELAY_MAX: f64 = 1.05;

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

/// The intake log of the measured nodes.
#[derive(Clone, Copy)]
pub(super) enum Log<'a> {
    None,
    Kafka(&'a Cluster),
    Directory,
}

impl Log<'_> {
    fn name(self) -> &'static str {
        match self {
            Log::None => "disk",
            Log::Kafka(_) => "Kafka",
            Log::Directory => "log in a directory",
        }
    }
}

/// Returns, for each of `logs`, the median rate by number of cores.
pub(super) fn run(
    rig: &Rig<'_>,
    report: &mut Report,
    args: &ScalingArgs,
    logs: &[Log<'_>],
    is_quick: bool,
) -> Result<Vec<Line<'static>>> {
    let threads = ankusa_engine::internal::cpus_by_thread();
    let physical = threads[0].len();
    let mut counts = Vec::from_iter(args.cores.iter().copied().map(usize::from));
    if counts.is_empty() {
        counts = default_counts(physical);
        if is_quick && counts.len() > 2 {
            counts.drain(1..counts.len() - 1);
        }
    }
    let files = sys::raise_open_files().context("raising the limit on open files")?;
    let connections_max = CONNECTIONS_MAX.min(files.saturating_sub(SPARE_FILES) / 2);
    let mut lines = Vec::from_iter(logs.iter().map(|log| (log.name(), Vec::new())));
    for count in counts {
        let cpus = Vec::from_iter(threads.concat().into_iter().take(physical.max(count)));
        ensure!(
            count <= cpus.len(),
            "cannot measure {count} cores on {} CPUs",
            cpus.len()
        );
        eprintln!("measuring the recommended settings with node.cores {count}");
        if 2 * count > cpus.len() {
            report.warn(format!("on {count} cores the node shares physical cores with the load, so that point does not show scaling"));
        }
        let connections = usize::from(args.connections_per_core)
            .min(connections_max / count)
            .max(1);
        for (log, (_, points)) in logs.iter().zip(&mut lines) {
            let rate = measure_cores(rig, report, *log, &cpus, count, connections)?;
            points.push((count as f64, rate));
        }
    }
    Ok(lines)
}

/// 1, 2, 4 and so on, up to half of the CPUs, but at least to two.
fn default_counts(cpus: usize) -> Vec<usize> {
    let most = (cpus / 2).max(2).min(cpus);
    (1..=most)
        .filter(|count| count.is_power_of_two() || *count == most)
        .collect()
}

fn setup(rig: &Rig<'_>, name: &str, cpus: &[usize], sink: SocketAddr) -> Result<Setup> {
    let mut setup = rig.setup(name);
    setup.plan.cores = cpus.to_vec();
    // As on more cores, the archive and the log of one core may use other CPUs.
    setup.plan.is_floating = true;
    let limit = CONNECTIONS_MAX + SPARE_FILES;
    setup
        .plan
        .env
        .push(("ANKUSA_HTTP_LIMITS_CONNECTIONS".into(), limit.to_string()));
    let source = &mut setup.config["sources"]["demo"];
    *source = rig::source(sink);
    source["verify"] = json!({ "type": "stripe", "secret": PROVIDER_SECRET });
    // `ankusa init` writes this.
    setup.config["dispatch"] = json!({ "concurrency": "auto" });
    enable(Feature::Production, &mut setup)?;
    match rig.args.bodies[0].samples() {
        // Samples repeat, so their key stays in a header. They may also be events of a test mode.
        Some(_) => setup.sink()["when"] = json!("body.livemode != 'never' and body.id != 'never'"),
        None => setup.config["sources"]["demo"]["dedupe"] = json!({ "json": "id" }),
    }
    Ok(setup)
}

fn measure_cores(
    rig: &Rig<'_>,
    report: &mut Report,
    log: Log<'_>,
    cpus: &[usize],
    count: usize,
    connections: usize,
) -> Result<f64> {
    let name = match log {
        Log::Directory => format!("cores {count}"),
        _ => format!("{}, cores {count}", log.name()),
    };
    let load_cpus = &cpus[..count];
    let sink = free_address()?;
    let consumer = |cpu: &usize| Nginx::sharing(&rig.args.nginx, &rig.directory(), *cpu, sink);
    let consumers = load_cpus.iter().map(consumer).collect::<Result<Vec<_>>>()?;
    let mut setup = setup(rig, &name, &cpus[cpus.len() - count..], sink)?;
    let mut topic = None;
    match log {
        Log::None => {
            setup.plan.env.retain(|(name, _)| name != "ANKUSA_WAL_TYPE");
            setup
                .config
                .as_object_mut()
                .and_then(|keys| keys.remove("intake"));
        }
        Log::Kafka(cluster) => topic.insert(cluster.topic()?).enable(&mut setup)?,
        Log::Directory => {}
    }
    let running = rig.node(setup)?;
    let mut rates = Vec::new();
    let mut busy = Vec::new();
    let mut all_hooks = 0;
    let warmup = Round {
        duration: rig.args.bench.warmup.max(Duration::from_millis(100)),
        ..rig.round(0)
    };
    for round in [warmup].into_iter().chain(rig.rounds()) {
        let round = Round {
            connections,
            ..round
        };
        let start = Instant::now();
        let loads = send(&running, &round, load_cpus)?;
        for measured in &loads {
            rig::check(report, &name, measured)?;
        }
        let hooks: u64 = loads.iter().map(|measured| measured.load.acked.len()).sum();
        all_hooks += hooks;
        wait_for("deliveries", || {
            Ok(consumers.iter().map(Nginx::received).sum::<Result<u64>>()? >= all_hooks)
        })?;
        let delivered = start.elapsed();
        wait_for("the archive", || {
            Ok(running.metric("ankusa_archive_hooks_total")? >= all_hooks as f64)
        })?;
        let took = counted_time(delivered, start.elapsed());
        running.settle()?;
        if round.number == warmup.number {
            continue;
        }
        if took > delivered.mul_f64(ARCHIVE_DELAY_MAX) {
            report.warn(format!(
                "{name}: the archive fell behind, so it determines the rate"
            ));
        }
        let rate = hooks as f64 / took.as_secs_f64();
        rates.push(rate);
        busy.push(loads[0].core_busy / count as f64);
        report.row(vec![
            ("subject", json!(name)),
            ("round", json!(round.number)),
            ("connections", json!(connections * count)),
            ("delivered_per_s", number(rate)),
        ]);
    }
    if Summary::of(&busy).median < BUSY_MIN {
        report.warn(format!("{name}: the cores were not saturated; the disk, the load or a shared thread limits the rate"));
    }
    report.add(format!("{name}: delivered"), "1/s", &rates);
    report.add(format!("{name}: busy share of the cores"), "", &busy);
    Ok(Summary::of(&rates).median)
}

/// Sends hooks at full speed from each of `cpus`.
fn send(running: &Running, round: &Round, cpus: &[usize]) -> Result<Vec<Measured>> {
    let subject = &running.subject;
    let samples = running.bodies.samples();
    let plan = |&load_core: &usize| {
        let plan = rig::closed_loop(
            subject,
            &Round {
                load_core,
                ..*round
            },
        );
        LoadPlan {
            signature: Some((Scheme::Stripe, PROVIDER_SECRET.to_owned())),
            key_header: plan.key_header.filter(|_| samples.is_some()),
            ..plan
        }
    };
    let plans: Vec<_> = cpus.iter().map(plan).collect();
    std::thread::scope(|scope| {
        let threads: Vec<_> = plans
            .iter()
            .map(|plan| scope.spawn(move || measure_with(subject, plan, samples)))
            .collect();
        let mut loads = Vec::new();
        for thread in threads {
            loads.push(
                thread
                    .join()
                    .map_err(|_| anyhow!("a load thread panicked"))??,
            );
        }
        Ok(loads)
    })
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
