//! The cost of what cores share: the CPU time per hook of one node with N cores, over that of N nodes with one.
//!
//! Both get the same load, from one generator for each core. The generators and the consumer run on the CPUs of
//! the cores, so that a small host can be measured. The part therefore reports no rate.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::json;

use super::ratio;
use super::rig::{Rig, Running, check};
use crate::child::thread_times;
use crate::measure::Round;
use crate::report::Report;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, count: usize) -> Result<()> {
    let all = ankusa_config::cpus::allowed_by_thread().concat();
    ensure!(
        count <= all.len(),
        "cannot measure {count} cores on {} CPUs",
        all.len()
    );
    let cpus = &all[..count];
    let start = |name: &str, cores: &[usize]| {
        let mut setup = rig.setup(name);
        setup.plan.cores = cores.to_vec();
        setup.plan.is_floating = true;
        setup.config["dispatch"] = json!({ "concurrency": "auto" });
        rig.node(setup)
    };
    let together = [start("one node", cpus)?];
    let apart = cpus.iter().map(|&cpu| start("separate nodes", &[cpu]));
    let apart = apart.collect::<Result<Vec<_>>>()?;
    for &rate in &rig.args.rates {
        let name = format!("sharing, {count} cores at {rate}/s each");
        let mut together_us = Vec::new();
        let mut apart_us = Vec::new();
        for round in rig.rounds() {
            together_us.push(us_per_hook(report, &together, cpus, round, rate)?);
            apart_us.push(us_per_hook(report, &apart, cpus, round, rate)?);
        }
        report.add(format!("{name}, one node: CPU"), "us/hook", &together_us);
        report.add(format!("{name}, separate nodes: CPU"), "us/hook", &apart_us);
        let title = format!("{name}: CPU of one node over separate nodes");
        report.figure(ratio(title, &together_us, &apart_us));
    }
    Ok(())
}

/// Sends `rate` hooks per second from each of `cpus`, and returns the CPU time of all `nodes` per hook.
fn us_per_hook(
    report: &mut Report,
    nodes: &[Running],
    cpus: &[usize],
    round: Round,
    rate: u32,
) -> Result<f64> {
    let cpu_time = || -> Duration {
        let times = nodes.iter().map(|node| thread_times(node.subject.pid).all);
        times.sum()
    };
    let before = cpu_time();
    let loads = std::thread::scope(|scope| {
        let send = |(&load_core, node): (&usize, &Running)| {
            // The hooks of a warm-up would take CPU time without being counted.
            let round = Round {
                load_core,
                warmup: Duration::ZERO,
                ..round
            };
            let subject = node.subject.clone();
            scope.spawn(move || super::rig::at_rate(&subject, &round, rate))
        };
        let threads: Vec<_> = cpus.iter().zip(nodes.iter().cycle()).map(send).collect();
        let results = threads.into_iter().map(|thread| thread.join());
        results
            .map(|result| result.map_err(|_| anyhow!("a load thread panicked"))?)
            .collect::<Result<Vec<_>>>()
    })?;
    nodes.iter().try_for_each(Running::settle)?;
    let used = cpu_time().saturating_sub(before);
    let mut hooks = 0;
    for measured in &loads {
        check(report, &nodes[0].subject.name, measured)?;
        hooks += measured.load.acked.len();
    }
    Ok(used.as_secs_f64() * 1e6 / hooks as f64)
}
