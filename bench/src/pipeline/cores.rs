//! What many cores cost a node with little traffic. They share the CPUs of the host.

use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::rig::{Rig, Running, at_rate, check};
use crate::measure::Round;
use crate::report::{Figure, Report};

/// Small segments save 11 GiB of writes at the start.
const ENV: [(&str, &str); 3] = [
    ("ANKUSA_NODE_CORES", "32"),
    ("ANKUSA_NODE_SHARDS", "32"),
    ("ANKUSA_WAL_SEGMENT_BYTES", "16MiB"),
];

/// The syncs of commit groups, and those of all frames. An idle shard also writes an empty frame.
fn syncs(running: &Running) -> Result<[f64; 2]> {
    let wal: Value = serde_json::from_str(&crate::child::get(running.node()?.admin, "/v1/wal")?.1)?;
    let shards = wal["shards"].as_array().context("no shards")?;
    let frames: Option<f64> = shards
        .iter()
        .map(|shard| shard["applied_lsn"].as_f64())
        .sum();
    Ok([
        running.metric("ankusa_wal_sync_duration_seconds_count")?,
        frames.context("no LSN")?,
    ])
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    for mut setup in rig.setups() {
        let name = format!("32 cores, {}", setup.name);
        setup.plan.is_floating = true;
        setup
            .plan
            .env
            .extend(ENV.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let running = rig.node(setup)?;
        let memory = |when: &str| {
            let megabytes = running.node()?.resident_bytes() as f64 / 1e6;
            anyhow::Ok(Figure::new(
                format!("{name}: idle memory {when}"),
                "MB",
                &[megabytes],
            ))
        };
        report.figure(memory("at the start")?);
        for rate in &rig.args.rates {
            let mut per_hook = [Vec::new(), Vec::new()];
            for round in rig.rounds() {
                let before = syncs(&running)?;
                let round = Round {
                    warmup: Duration::ZERO,
                    ..round
                };
                let measured = at_rate(&running.subject, &round, *rate)?;
                check(report, &name, &measured)?;
                running.settle()?;
                for (at, after) in syncs(&running)?.into_iter().enumerate() {
                    per_hook[at].push((after - before[at]) / measured.load.acked.len() as f64);
                }
            }
            for (kind, values) in ["commit syncs", "all WAL syncs"].iter().zip(&per_hook) {
                report.add(format!("{name}: {kind} per hook at {rate}/s"), "", values);
            }
        }
        report.figure(memory("after the load")?);
    }
    Ok(())
}
