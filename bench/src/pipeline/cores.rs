//! What many cores cost a node with little traffic. They share the CPUs of the host.

use std::time::Duration;

use anyhow::Result;

use super::rig::{Rig, at_rate, check};
use crate::measure::Round;
use crate::report::{Figure, Report};

/// Small segments save 11 GiB of writes at the start.
const ENV: [(&str, &str); 3] = [
    ("ANKUSA_NODE_CORES", "32"),
    ("ANKUSA_NODE_SHARDS", "32"),
    ("ANKUSA_WAL_SEGMENT_BYTES", "16MiB"),
];
const SYNCS: &str = "ankusa_wal_sync_duration_seconds_count";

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
            let mut syncs = Vec::new();
            for round in rig.rounds() {
                let before = running.metric(SYNCS)?;
                let round = Round {
                    warmup: Duration::ZERO,
                    ..round
                };
                let measured = at_rate(&running.subject, &round, *rate)?;
                check(report, &name, &measured)?;
                running.settle()?;
                syncs.push((running.metric(SYNCS)? - before) / measured.load.acked.len() as f64);
            }
            report.figure(Figure::new(
                format!("{name}: syncs per hook at {rate}/s"),
                "",
                &syncs,
            ));
        }
        report.figure(memory("after the load")?);
    }
    Ok(())
}
