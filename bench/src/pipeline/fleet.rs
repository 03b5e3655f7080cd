//! The cost of `fleet.shared` per hook, and the memory and ack latency of a node that rescues another.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::json;

use super::latency::Series;
use super::rig::{self, RemoveOnDrop, Rig, Setup, TIMEOUT, at_rate, check};
use super::{ratio, rescue, throughput};
use crate::report::Report;

const MIB: f64 = (1 << 20) as f64;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    // Backups on the disk of the WAL would delay commits.
    let store = RemoveOnDrop::in_memory("backups")?;
    cost(rig, report, &store.0)?;
    rescue(rig, report, &store.0, hooks)
}

/// A node without scheduled backups, so that only a rescue causes one.
fn member(rig: &Rig<'_>, name: &str, store: &Path, is_shared: bool) -> Setup {
    let mut setup = rig.setup(name);
    setup
        .plan
        .env
        .push(("ANKUSA_NODE_NAME".into(), name.into()));
    setup.config["fleet"] = json!({ "shared": is_shared, "rescue_after_ms": 0 });
    setup.config["backup"] = json!({
        "enabled": true, "wait_for_owner": false, "interval_ms": "24h", "signing_key": "only-for-a-benchmark",
        "store": { "type": "local", "root": store },
    });
    setup
}

fn cost(rig: &Rig<'_>, report: &mut Report, store: &Path) -> Result<()> {
    let members = [
        ("independent", false),
        ("shared", true),
        ("identical", false),
    ];
    let subjects = members.map(|(name, is_shared)| rig.node(member(rig, name, store, is_shared)));
    let subjects = subjects.into_iter().collect::<Result<Vec<_>>>()?;
    let cpu = throughput::cpu_together(rig, &subjects)?;
    for (running, own) in subjects.iter().zip(&cpu).skip(1) {
        let name = format!(
            "fleet, CPU per hook: {} over independent",
            running.subject.name
        );
        report.figure(ratio(name, own, &cpu[0]));
    }
    Ok(())
}

/// The rescuer delivers the copies while it accepts new hooks.
fn rescue(rig: &Rig<'_>, report: &mut Report, store: &Path, hooks: u64) -> Result<()> {
    let setup = member(rig, "lost", store, true).paused();
    let lost = setup.start()?;
    rig::fill(&rig.subject(&setup, &lost), &rig.round(1), hooks)?;
    ensure!(lost.stop(TIMEOUT), "the lost node did not stop cleanly");
    std::fs::remove_dir_all(&setup.plan.dir)?;

    let running = rig.node(member(rig, "rescuer", store, true))?;
    let (subject, node, rate) = (&running.subject, running.node()?, rig.args.rates[0]);
    let mut series = ["acks alone", "acks during a rescue"].map(|name| Series::new(name, rate));
    // The disk is still busy with the lost node's files.
    std::process::Command::new("sync").status()?;
    at_rate(subject, &rig.round(1), rate)?;
    for round in rig.rounds() {
        series[0]
            .rounds
            .push(at_rate(subject, &round, rate)?.load.acked);
    }
    let (before, start) = (node.peak_bytes(), Instant::now());
    rescue::start(node, "lost")?;
    for round in (1..).map(|number| rig.round(number)) {
        let measured = at_rate(subject, &round, rate)?;
        check(report, &series[1].name, &measured)?;
        series[1].rounds.push(measured.load.acked);
        if let Some(copied) = rescue::copied(node, "lost")? {
            ensure!(
                copied == hooks,
                "the rescue has copied {copied} of {hooks} hooks"
            );
            break;
        }
    }
    let label = format!("rescue of {hooks} hooks,");
    report.add(
        format!("{label} duration"),
        "s",
        &[start.elapsed().as_secs_f64()],
    );
    let extra = node.peak_bytes().saturating_sub(before) as f64 / MIB;
    report.add(format!("{label} extra peak memory"), "MiB", &[extra]);
    series
        .iter()
        .for_each(|series| series.summarize(report, &label));
    let by_round = series.each_ref().map(|series| series.ms(99.0));
    for (series, p99) in series.iter().zip(&by_round) {
        report.add(format!("{label} {}: p99 by round", series.name), "ms", p99);
    }
    let [alone, during] = series.map(|series| [series.pooled_ms(99.0)]);
    report.figure(ratio(
        format!("{label} ack p99 of all rounds: during over alone"),
        &during,
        &alone,
    ));
    Ok(())
}
