//! Startup after SIGKILL with waiting hooks and their dedupe keys. Each subject opens its own copy of
//! one store.

use std::process::Command;

use anyhow::{Result, ensure};

use super::ratio;
use super::rig::{Rig, Setup, TIMEOUT};
use crate::report::Report;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    let setups: Vec<Setup> = rig.setups().into_iter().map(Setup::paused).collect();
    // The baseline writes the store, because it may be unable to read a newer format.
    let (others, writer) = (&setups[..setups.len() - 1], &setups[setups.len() - 1]);
    let node = writer.start()?;
    super::rig::fill(&rig.subject(writer, &node), &rig.round(1), hooks)?;
    writer.plan.await_slots(TIMEOUT)?;
    node.kill();
    for other in others {
        let mut copy = Command::new("cp");
        copy.args(["-a", "--sparse=never"])
            .args([&writer.plan.dir, &other.plan.dir]);
        ensure!(copy.status()?.success(), "cannot copy the store");
        let synced = Command::new("sync")
            .arg("-f")
            .arg(&other.plan.dir)
            .status()?;
        ensure!(synced.success(), "cannot sync the copy of the store");
    }
    let mut all = vec![(Vec::new(), Vec::new()); setups.len()];
    for _ in rig.rounds() {
        for (setup, (seconds, resident)) in setups.iter().zip(&mut all) {
            let node = setup.start()?;
            let found = node.live_hooks();
            ensure!(
                found == Some(hooks),
                "{} has {found:?} of {hooks} hooks",
                setup.name
            );
            seconds.push(node.boot.as_secs_f64());
            resident.push(node.resident_bytes() as f64 / f64::from(1 << 20));
            node.kill();
        }
    }
    for (index, (setup, (seconds, resident))) in setups.iter().zip(&all).enumerate() {
        let name = format!("boot with {hooks} hooks, {}", setup.name);
        report.add(format!("{name}: ready after"), "s", seconds);
        report.add(format!("{name}: resident"), "MiB", resident);
        if index > 0 {
            report.figure(ratio(
                format!("boot, ankusa over {}", setup.name),
                &all[0].0,
                seconds,
            ));
        }
    }
    Ok(())
}
