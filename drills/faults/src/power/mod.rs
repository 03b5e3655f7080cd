//! The `power-fuse` drill: power cuts on an emulated disk. It needs root, `/dev/fuse` and loop devices.
//!
//! The node runs under load on a loop device whose backing file is served by the drill's FUSE daemon, which
//! sees each block write and FLUSH. A cut is a snapshot of what the disk would hold, taken atomically with
//! the client's count of acks. A second node starts on the snapshot and must deliver every hook acked before
//! the cut. The first node keeps running, so one run yields many cuts.
//!
//! The drill also injects device faults under load, rebuilds a recorded history at every flush, and runs
//! negative controls.

pub mod check;
pub mod controls;
pub mod cut;
pub mod device;
mod dropped;
mod erasure;
pub mod faults;
pub(crate) mod flush_probe;
pub mod fuse;
pub mod history;
mod history_sync;
pub mod host;
mod journal_load;
pub mod pages;
pub mod rig;
mod shard_sync;
mod single;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use ankusa_wal::mutations::Mutation;
use anyhow::{Result, bail};

use check::Checker;
use controls::{KEYS, control, forgets, log_lost, skip_sync};
use cut::{CutKind, CutOrder, Moment};
use device::{Fault, History};
use flush_probe::AfterFailedFlush;
use history::{HistoryCheck, Point};
use host::{FsKind, Interrupt, require};
use rig::{BODY_BYTES, Rig, RigPlan, SEGMENT_BYTES};

use crate::oracle::{AGAIN, Verdict};
use crate::rng::Rng;

/// The drill's settings.
#[derive(Clone, Debug, clap::Args)]
pub struct PowerPlan {
    /// The ankusa binary; the negative controls need one built with the feature mutations
    #[arg(long)]
    pub binary: PathBuf,
    /// File systems: ext4, xfs or both
    #[arg(long, default_value = "both", value_parser = ["ext4", "xfs", "both"])]
    pub fs: String,
    /// Cuts under load, on each file system
    #[arg(long, default_value_t = 20)]
    pub cuts: u32,
    /// Hooks acked before each cut
    #[arg(long, default_value_t = 500)]
    pub acked: usize,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Flushes of the recorded history, on each file system; 0: none
    #[arg(long, default_value_t = 60)]
    pub history: usize,
    /// Subsets of the writes between two flushes to test
    #[arg(long, default_value_t = 20)]
    pub subsets: usize,
    /// Skip the faults under load; with --history 0, also the controls that take many cuts
    #[arg(long)]
    pub without_faults: bool,
    /// Skip the negative controls
    #[arg(long)]
    pub without_controls: bool,
    /// Run only the negative controls
    #[arg(long, conflicts_with = "without_controls")]
    pub only_controls: bool,
    /// Use dual mode, with the intake log on an unaffected disk
    #[arg(long)]
    pub dual: bool,
    /// Install missing packages with apt
    #[arg(long)]
    pub install: bool,
}

/// The totals of the cuts of one kind.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    cuts: usize,
    groups: usize,
    acked: usize,
    recovered: usize,
    missing: usize,
    altered: usize,
    invented: usize,
    duplicates: usize,
    extra: usize,
    lost: usize,
    sectors: usize,
}

/// Runs the drill and prints the results. Returns true if it passed and every control was caught.
pub fn run(plan: &PowerPlan) -> Result<bool> {
    let kinds = FsKind::named(&plan.fs);
    require(kinds, plan.install)?;
    let interrupt = Interrupt::install()?;
    // Dropped last, after everything below it is unmounted.
    let dir = tempfile::Builder::new().prefix("drill-power-").tempdir()?;
    println!("power-fuse: seed {}", plan.seed);
    crate::sync_mode::announce_on_loop_devices("power-fuse")?;
    let binary = plan.binary.canonicalize()?;
    let mut holds = true;
    for fs in kinds {
        let rig_plan = RigPlan {
            binary: binary.clone(),
            dir: dir.path().join(fs.name()),
            fs: *fs,
            mutation: None,
            segment_bytes: SEGMENT_BYTES,
            body_bytes: BODY_BYTES,
            dual: plan.dual,
            env: Vec::new(),
            interrupt: interrupt.clone(),
        };
        let after_flush = flush_probe::probe(&rig_plan)?;
        holds &= plan.only_controls || on_fs(plan, &rig_plan, after_flush)?;
        if !plan.without_controls && plan.dual {
            holds &= log_lost("power-fuse", &rig_plan, plan.seed)?;
        } else if !plan.without_controls {
            holds &= skip_sync(&rig_plan)?;
            // After an abort, the node's check of the file system refuses the hook even with this control's bug.
            if after_flush.allows_control("power-fuse", "the sync of another shard") {
                holds &= shard_sync::control(&rig_plan)?;
            }
            // The other controls take many cuts.
            if plan.without_faults && plan.history == 0 && !plan.only_controls {
                continue;
            }
            for mutation in [
                Mutation::SkipSyncOfTwo.name(),
                Mutation::AckBeforeSync.name(),
            ] {
                let rig_plan = RigPlan {
                    dir: dir.path().join(format!("{}-{mutation}", fs.name())),
                    mutation: Some(mutation),
                    ..rig_plan.clone()
                };
                holds &= control(plan, &overlapping(rig_plan))?;
            }
            holds &= forgets("power-fuse", &rig_plan, KEYS, plan.seed)?;
        }
    }
    println!("power-fuse: {}", if holds { "passed" } else { "FAILED" });
    Ok(holds)
}

/// Makes some groups full, because on this device a shard otherwise has only one small group in flight.
fn overlapping(mut plan: RigPlan) -> RigPlan {
    if !plan.dual {
        plan.env.push(("ANKUSA_WAL_GROUP_MAX_RECORDS", "8".into()));
    }
    plan
}

fn on_fs(plan: &PowerPlan, rig_plan: &RigPlan, after_flush: AfterFailedFlush) -> Result<bool> {
    let fs = rig_plan.fs.name();
    let mut rng = Rng::new(plan.seed ^ u64::from(rig_plan.fs == FsKind::Xfs));
    let mut holds = true;
    // Each part gets its own device and ledger, because a short ledger is fast to check.
    let on = |part: &str| RigPlan {
        dir: rig_plan.dir.join(part),
        ..rig_plan.clone()
    };
    if plan.cuts > 0 {
        let started = Instant::now();
        holds &= cuts(plan, &overlapping(on("cuts")), &mut rng)?;
        println!("power-fuse: {fs}: cuts took {:.1?}", started.elapsed());
    }
    // In `dual` mode the intake log would restore the hook that these lose.
    if plan.cuts > 0 && !plan.dual {
        holds &= single::check(&on("single"))?;
        holds &= history_sync::check(&on("history-sync"))?;
        holds &= shard_sync::check(&on("shard-sync"), after_flush)?;
    }
    if !plan.without_faults {
        let started = Instant::now();
        holds &= all_faults(&overlapping(on("faults")), after_flush, &mut rng)?;
        println!("power-fuse: {fs}: faults took {:.1?}", started.elapsed());
    }
    if plan.history > 0 {
        // With small segments and large hooks, the history includes segment rotation, slot creation and
        // checkpoints.
        let on = RigPlan {
            segment_bytes: 1 << 20,
            body_bytes: 6000,
            ..on("history")
        };
        let mut rig = Rig::start(&on)?;
        let history = record_load(&mut rig, &on, plan.history)?;
        holds &= check_history(plan, &on, rig, &history, &mut rng)?;

        println!("power-fuse: {fs}: the history of an erasure");
        let on = RigPlan {
            dir: rig_plan.dir.join("erasure"),
            // The intake log would hide a hook that the WAL has lost.
            dual: false,
            ..on
        };
        let mut rig = Rig::start(&on)?;
        let history = erasure::record(&mut rig)?;
        holds &= check_history(plan, &on, rig, &history, &mut rng)?;
    }
    Ok(holds)
}

/// The attempts per fault. The device cannot tell a journal flush from a WAL flush, so a fault that hits the
/// journal is retried. That needs a new device, because on the old one it would keep hitting the journal.
const FAULT_ATTEMPTS: u32 = 4;

/// Attempts to make a late error hit the journal of XFS. The device cannot tell whose flush it fails.
const JOURNAL_ATTEMPTS: u32 = 20;

fn all_faults(rig_plan: &RigPlan, after_flush: AfterFailedFlush, rng: &mut Rng) -> Result<bool> {
    let mut devices = 0;
    let mut new_rig = || {
        devices += 1;
        let on = RigPlan {
            dir: rig_plan.dir.join(format!("{devices}")),
            ..rig_plan.clone()
        };
        Rig::start(&on).map(|rig| (Checker::new(&on), rig))
    };
    let (mut checker, mut rig) = new_rig()?;
    let mut holds = true;
    for (fault, once) in [
        (Fault::FlushError, true),
        (Fault::LateError, true),
        (Fault::WriteError, true),
        (Fault::FlushError, false),
        (Fault::LateError, false),
        (Fault::WriteError, false),
        (Fault::EveryError, false),
    ] {
        for attempt in 1..=FAULT_ATTEMPTS {
            let report = faults::run(&mut rig, &checker, fault, once, rng)?;
            holds &= report.holds();
            print_fault(rig_plan.fs.name(), &report);
            if !report.hit_journal || after_flush.is_abort_by(fault) {
                break;
            }
            if attempt == FAULT_ATTEMPTS {
                println!("power-fuse: {} never hit the WAL", fault.name());
                holds = false;
            }
            drop(rig);
            (checker, rig) = new_rig()?;
        }
    }
    // ext4 writes journal blocks before its flush, and the device fails only flushes of WAL writes.
    if rig_plan.fs == FsKind::Xfs {
        holds &= late_error_in_journal(&mut rig, &checker, rng)?;
    }
    Ok(holds)
}

fn late_error_in_journal(rig: &mut Rig, checker: &Checker, rng: &mut Rng) -> Result<bool> {
    let mut holds = true;
    for _ in 0..JOURNAL_ATTEMPTS {
        let report = faults::run_in_journal(rig, checker, rng)?;
        holds &= report.holds();
        print_fault(FsKind::Xfs.name(), &report);
        if report.hit_journal {
            return Ok(holds);
        }
    }
    println!("power-fuse: late-error never hit the journal: NOTHING PROVEN");
    Ok(false)
}

/// How often a cut is retried if it finds fewer than two groups in the device's cache.
const CUT_ATTEMPTS: u32 = 10;

/// The hooks to ack after a cut in `dual` mode. They are not on the image, only in the intake log.
const ACKED_AFTER: usize = 100;

fn cuts(plan: &PowerPlan, rig_plan: &RigPlan, rng: &mut Rng) -> Result<bool> {
    let mut rig = Rig::start(rig_plan)?;
    let fs = rig_plan.fs.name();
    let checker = Checker::new(rig_plan);
    let mut tallies: BTreeMap<CutKind, Tally> = BTreeMap::new();
    let mut holds = true;
    for number in 0..plan.cuts as usize {
        let kind = CutKind::EVERY[number % CutKind::EVERY.len()];
        let moment = Moment::EVERY[rng.range(0, 2) as usize];
        rig.start_load()?;
        rig.wait_acked(plan.acked)?;
        let mut attempts = 1..=CUT_ATTEMPTS;
        let cut = loop {
            let order = CutOrder {
                kind,
                moment,
                seed: rng.draw(),
                groups_min: 2,
                not_after: Instant::now() + Duration::from_secs(3),
            };
            let cut = rig.cut(order, false)?;
            if cut.groups >= 2 || attempts.next().is_none() {
                break cut;
            }
        };
        if rig_plan.dual {
            rig.wait_acked(ACKED_AFTER)?;
        }
        rig.stop_load();
        let verdict = checker.boot(&rig, &cut)?;
        if !verdict.holds() {
            holds = false;
            println!(
                "power-fuse: {fs}: cut {number} ({}): {verdict}",
                kind.name()
            );
            verdict.print_examples("power-fuse:   ");
        }
        let tally = tallies.entry(kind).or_default();
        tally.cuts += 1;
        tally.groups += usize::from(cut.groups >= 2);
        tally.acked += verdict.acked;
        tally.recovered += verdict.recovered;
        tally.missing += verdict.missing;
        tally.altered += verdict.altered;
        tally.invented += verdict.invented;
        tally.duplicates += verdict.duplicate_hooks;
        tally.extra += verdict.extra_deliveries;
        tally.lost += cut.sectors_lost;
        tally.sectors += cut.sectors;
    }
    for (kind, t) in &tallies {
        println!(
            "power-fuse: {fs}: {:11} cuts={} with_2_groups={} acked={} recovered={} missing={} \
             altered={} invented={} duplicate_hooks={} extra_deliveries={} sectors_lost={} of {}",
            kind.name(),
            t.cuts,
            t.groups,
            t.acked,
            t.recovered,
            t.missing,
            t.altered,
            t.invented,
            t.duplicates,
            t.extra,
            t.lost,
            t.sectors,
        );
    }
    if rig_plan.dual {
        let came_back = checker.came_back.get();
        println!("power-fuse: {fs}: {came_back} hooks were recovered from the intake log");
        holds &= came_back > 0;
    }
    // The cuts prove nothing unless they lose sectors while groups are in flight.
    let lost: usize = tallies.values().map(|tally| tally.lost).sum();
    let with_groups: usize = tallies.values().map(|tally| tally.groups).sum();
    if plan.cuts > 0 && (lost == 0 || with_groups < plan.cuts as usize) {
        println!(
            "power-fuse: {fs}: {lost} sectors lost, {with_groups} of {} cuts with two groups in \
             flight: NOTHING PROVEN",
            plan.cuts
        );
        holds = false;
    }
    Ok(holds)
}

fn print_fault(fs: &str, report: &faults::FaultReport) {
    let (writes, flushes, dropped) = report.counts;
    println!(
        "power-fuse: {fs}: {:13} {} writes_failed={writes} flushes_failed={flushes} \
         writes_dropped={dropped} unready={} ready_again_alone={} remounted={} groups_in_flight={}{} {}",
        report.fault.name(),
        if report.once { "once" } else { "for a while" },
        report.was_unready,
        report.recovered_alone,
        report.remounted,
        report.groups,
        if report.hit_journal {
            " (hit the journal: the file system aborted)"
        } else {
            ""
        },
        if report.holds() { "passed" } else { "FAILED" },
    );
    for verdict in &report.verdicts {
        println!("power-fuse: {fs}:   {verdict}");
        verdict.print_examples("power-fuse:     ");
    }
}

fn record_load(rig: &mut Rig, rig_plan: &RigPlan, flushes: usize) -> Result<History> {
    let (done, recording) = channel();
    rig.start_load()?;
    rig.wait_acked(100)?;
    rig.device.lock().record(flushes, done);
    let history = loop {
        rig_plan.interrupt.check()?;
        match recording.recv_timeout(Duration::from_millis(200)) {
            Ok(history) => break history,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => bail!("the recording was lost"),
        }
    };
    rig.stop_load();
    Ok(history)
}

fn check_history(
    plan: &PowerPlan,
    rig_plan: &RigPlan,
    rig: Rig,
    history: &History,
    rng: &mut Rng,
) -> Result<bool> {
    let fs = rig_plan.fs.name();
    let delivered = rig.delivered(usize::MAX);
    let check = HistoryCheck {
        dir: rig_plan.dir.clone(),
        fs: rig_plan.fs,
        segment_bytes: rig_plan.segment_bytes,
        subsets: plan.subsets,
        threads: 2,
        seed: rng.draw(),
        interrupt: &rig_plan.interrupt,
        ledger: &rig.ledger,
        delivered: &delivered,
        on_progress: &|_| {},
    };
    let report = check.run(history)?;
    let hollow = report.hollow(history.epochs.len(), 1);
    println!(
        "power-fuse: {fs}: history flushes={} writes={} groups={} segments={} \
         journal_writes={} acked={}..{} {} bad={} in {:.1?}",
        report.boundaries,
        report.writes,
        report.groups,
        report.segments,
        report.journal,
        report.acked.0,
        report.acked.1,
        report.parts(plan.subsets),
        report.bad,
        report.took,
    );
    println!(
        "power-fuse: {fs}: history acked={} recovered={} missing={} altered={} invented={} \
         duplicate_hooks={} (over all images)",
        report.sum.acked,
        report.sum.recovered,
        report.sum.missing,
        report.sum.altered,
        report.sum.invented,
        report.sum.duplicate_hooks,
    );
    for example in &report.sum.examples {
        println!("power-fuse:   {example}");
    }
    let booted = booted(rig_plan, &rig, report.sample)?;
    if let Some(why) = &hollow {
        println!("power-fuse: {fs}: history: {why}: NOTHING PROVEN");
    }
    Ok(report.bad == 0 && hollow.is_none() && booted)
}

/// Starts the real node on a sample of a history's images. All images were already read with the store's own
/// code, but that would miss an error that its writer and reader share.
fn booted(rig_plan: &RigPlan, rig: &Rig, sample: Vec<Point>) -> Result<bool> {
    let (fs, images) = (rig_plan.fs.name(), sample.len());
    let checker = Checker::new(rig_plan);
    let (mut bad, mut last) = (0, Verdict::default());
    for Point { name, image, marks } in sample {
        let verdict = checker.boot_image(rig, &image, marks, AGAIN, 0)?;
        if !verdict.holds() {
            bad += 1;
            println!("power-fuse: {fs}: history, {name}: {verdict}");
            verdict.print_examples("power-fuse:   ");
        }
        last = verdict;
    }
    println!(
        "power-fuse: {fs}: history, the node on {images} of the images: bad={bad}; the last: {last}"
    );
    Ok(bad == 0)
}
