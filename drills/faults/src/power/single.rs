//! Cuts after single hooks, which detect a missing sync of the WAL whatever else flushes the device.
//!
//! A flush covers the whole device, so any other sync can make an unsynced hook durable before a cut. Here the
//! hooks are sent one at a time, with a cut after each ack, and the drill checks the first cut that had no
//! flush since its hook was sent. Each other flush can therefore hide only one hook. The history is not on
//! disk, which leaves the few flushes that create segment files.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::check::Checker;
use super::rig::{Rig, RigPlan};
use crate::oracle::Verdict;

/// Several times the number of flushes that a new node needs to create its segment files.
const HOOKS: usize = 100;

/// Checks the node without a mutation. Every hook must have had a flush.
pub(super) fn check(plan: &RigPlan) -> Result<bool> {
    let started = Instant::now();
    let (flushed, verdict) = run(plan)?;
    println!(
        "power-fuse: {}: single hooks: flushed={flushed} of {HOOKS} {verdict} in {:.1?}",
        plan.fs.name(),
        started.elapsed()
    );
    verdict.print_examples("power-fuse:   ");
    Ok(flushed == HOOKS && verdict.holds())
}

/// Returns the number of hooks before the first that had no flush, and the verdict on the cut after that
/// hook. If every hook had a flush, the verdict is on the last cut.
pub(super) fn run(plan: &RigPlan) -> Result<(usize, Verdict)> {
    let mut plan = plan.clone();
    plan.env.push(("ANKUSA_HISTORY_MAX_DISK_BYTES", "0".into()));
    let mut rig = Rig::start(&plan)?;
    let mut flushed = 0;
    let cut = loop {
        let before = rig.device.lock().counts().flushes;
        let answer = rig.post_keyed()?.wait()?;
        ensure!(answer.is_ack(), "a hook was refused: {answer:?}");
        let cut = rig.cut_unflushed()?;
        if rig.device.lock().counts().flushes == before {
            break cut;
        }
        flushed += 1;
        if flushed == HOOKS {
            break cut;
        }
    };
    Ok((flushed, Checker::new(&plan).boot(&rig, &cut)?))
}
