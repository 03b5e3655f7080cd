//! The negative controls of the drills on the emulated disk. Each must cause a detected violation.

use std::time::{Duration, Instant};

use ankusa_wal::mutations::Mutation;
use anyhow::Result;

use super::check::Checker;
use super::cut::{Cut, CutKind, CutOrder, Moment};
use super::rig::{Rig, RigPlan};
use super::{ACKED_AFTER, PowerPlan, single};
use crate::oracle::Verdict;
use crate::rng::Rng;

/// The control of `dual` mode. The intake log is lost too, so hooks acked after the cut must be missing.
pub fn log_lost(drill: &str, rig_plan: &RigPlan, seed: u64) -> Result<bool> {
    let rig_plan = RigPlan {
        dir: rig_plan.dir.join("control"),
        ..rig_plan.clone()
    };
    let mut rig = Rig::start(&rig_plan)?;
    rig.start_load()?;
    rig.wait_acked(ACKED_AFTER)?;
    let cut = cut_once(&mut rig, seed)?;
    rig.wait_acked(ACKED_AFTER)?;
    rig.stop_load();
    let checker = Checker {
        log_lost: true,
        ..Checker::new(&rig_plan)
    };
    let verdict = checker.boot(&rig, &cut)?;
    let caught = verdict.missing > 0;
    print_result(drill, &rig_plan, "log_lost", caught, &verdict);
    Ok(caught)
}

/// The control of the cuts after single hooks. The hook that had no flush must be missing.
pub(super) fn skip_sync(rig_plan: &RigPlan) -> Result<bool> {
    let rig_plan = RigPlan {
        dir: rig_plan.dir.join(Mutation::SkipSync.name()),
        mutation: Some(Mutation::SkipSync.name()),
        ..rig_plan.clone()
    };
    let (_, verdict) = single::run(&rig_plan)?;
    let caught = verdict.missing > 0;
    print_result(
        "power-fuse",
        &rig_plan,
        Mutation::SkipSync.name(),
        caught,
        &verdict,
    );
    Ok(caught)
}

/// A control counts as missed after this many cuts.
const CONTROL_CUTS: u32 = 32;

pub(super) fn control(plan: &PowerPlan, rig_plan: &RigPlan) -> Result<bool> {
    let mutation = rig_plan.mutation.unwrap_or_default();
    let mut rng = Rng::new(plan.seed);
    let mut rig = Rig::start(rig_plan)?;
    let checker = Checker::new(rig_plan);
    let (mut caught, mut cuts, mut last) = (false, 0, None);
    while !caught && cuts < CONTROL_CUTS {
        rig.start_load()?;
        rig.wait_acked(plan.acked.min(200))?;
        let cut = cut_once(&mut rig, rng.draw())?;
        rig.stop_load();
        let verdict = checker.boot(&rig, &cut)?;
        cuts += 1;
        caught = verdict.missing > 0;
        last = Some(verdict);
    }
    println!(
        "power-fuse: {}: control {mutation} {} after {cuts} cuts: {}",
        rig_plan.fs.name(),
        if caught { "caught" } else { "MISSED" },
        last.unwrap_or_default(),
    );
    Ok(caught)
}

/// The hooks to ack before the cut. Half are delivered, which exceeds the redelivery limit.
const ACKED: usize = 1000;
/// The deliveries to wait for before the cut, so that a busy machine also exceeds the redelivery limit.
const DELIVERED_MIN: usize = 450;

/// A mutation that loses state but no hook in a power cut, and the test for its effect on the verdict.
pub type Forgets = (&'static str, fn(&Verdict) -> bool);

/// The node loses the dedupe keys of acked hooks.
pub const KEYS: Forgets = (Mutation::ForgetKeys.name(), |verdict| {
    verdict.keys_forgotten > 0
});

/// The node loses its delivery results.
pub const DELIVERED: Forgets = (Mutation::ForgetDelivered.name(), |verdict| {
    verdict.extra_deliveries > verdict.extra_deliveries_max
});

/// Runs the control for a mutation that loses state. One cut is enough.
pub fn forgets(
    drill: &str,
    rig_plan: &RigPlan,
    (mutation, is_seen): Forgets,
    seed: u64,
) -> Result<bool> {
    let rig_plan = RigPlan {
        dir: rig_plan.dir.join(mutation),
        mutation: Some(mutation),
        ..rig_plan.clone()
    };
    let mut rig = Rig::start(&rig_plan)?;
    rig.start_load()?;
    rig.wait_acked(ACKED)?;
    rig.wait_delivered(DELIVERED_MIN)?;
    let cut = cut_once(&mut rig, seed)?;
    rig.stop_load();
    let checker = Checker {
        mutation: Some(mutation),
        ..Checker::new(&rig_plan)
    };
    let verdict = checker.boot(&rig, &cut)?;
    let caught = verdict.missing == 0 && is_seen(&verdict);
    print_result(drill, &rig_plan, mutation, caught, &verdict);
    Ok(caught)
}

/// Takes a cut that loses all unflushed writes.
fn cut_once(rig: &mut Rig, seed: u64) -> Result<Cut> {
    let order = CutOrder {
        kind: CutKind::None,
        moment: Moment::FlushEnding,
        seed,
        groups_min: 1,
        not_after: Instant::now() + Duration::from_secs(1),
    };
    rig.cut(order, false)
}

fn print_result(drill: &str, on: &RigPlan, control: &str, caught: bool, verdict: &Verdict) {
    println!(
        "{drill}: {}: control {control} {}: {verdict}",
        on.fs.name(),
        if caught { "caught" } else { "MISSED" },
    );
}
