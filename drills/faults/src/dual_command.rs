//! Runs `kill --dual` and its controls, and prints their results.

use std::path::Path;
use std::time::Instant;

use ankusa_drills::dual::kill::{self, Control, DualPlan};
use ankusa_wal::mutations::Mutation;
use anyhow::Result;

/// Runs `kill --dual` and returns whether it passed.
pub fn kill(plan: &DualPlan) -> Result<bool> {
    let began = Instant::now();
    let report = kill::run(plan)?;
    let ((load, boot, restore), (backup, alone)) = (report.kills, report.losses);
    println!(
        "kill --dual: {load} kills under load, {boot} during boots, {restore} during restores; \
         {backup} hosts lost with a backup, {alone} without; {} keyed hooks sent again",
        report.again
    );
    println!("kill --dual: {} kills at named points", report.named);
    for missed in &report.missed {
        println!("kill --dual: MISSED {missed}");
    }
    let (records, hooks) = report.records;
    println!(
        "kill --dual: the log has {records} records of {hooks} hooks; acked and not in it: {}",
        report.not_in_log
    );
    println!("kill --dual: {}", report.verdict);
    for example in &report.verdict.examples {
        println!("kill --dual:   {example}");
    }
    println!("kill --dual: {} s", began.elapsed().as_secs());
    Ok(report.holds())
}

/// Runs the controls of `kill --dual`. The same host loss must lose no hook normally, but must lose some with
/// `ack_before_confirm` and in `disk` mode.
pub fn controls(plan: &DualPlan, dir: &Path) -> Result<bool> {
    let mut holds = true;
    for (name, which) in [
        ("the promise kept", Control::Kept),
        (Mutation::AckBeforeConfirm.name(), Control::AckBeforeConfirm),
        ("wal.type: disk", Control::Disk),
    ] {
        let control = DualPlan {
            dir: dir.join(format!("{which:?}")),
            ..plan.clone()
        };
        let verdict = kill::control(&control, which)?;
        let is_kept = which == Control::Kept;
        let is_lost = verdict.missing > 0;
        holds &= is_kept != is_lost;
        match is_kept {
            true => println!(
                "kill --dual: host lost while the log was unresponsive: {verdict} {}",
                if is_lost { "FAILED" } else { "passed" }
            ),
            false => println!(
                "kill --dual: control {name}, host lost while the log was unresponsive: {}: \
                 {verdict}",
                if is_lost { "caught" } else { "MISSED" }
            ),
        }
    }
    Ok(holds)
}
