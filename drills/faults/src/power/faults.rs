//! Device faults under load. During a fault, the node must be unready and ack only durable hooks. Afterwards
//! it must become ready without a restart, unless the file system aborted. Power cuts during and right after
//! the fault must lose nothing.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::time::{Duration, Instant};

use ankusa_wal::disk::flush;
use anyhow::Result;

use super::check::{Checker, expected};
use super::cut::{Cut, CutKind, CutOrder, Moment};
use super::device::{Fault, FaultOrder};
use super::dropped::{excuse, is_excusable};
use super::journal_load::JournalLoad;
use super::rig::Rig;
use crate::oracle::Verdict;
use crate::rng::Rng;

/// The result of one fault.
pub struct FaultReport {
    /// The kind of fault.
    pub fault: Fault,
    /// Whether only one operation failed.
    pub once: bool,
    /// The number of failed writes, failed flushes, and writes dropped after reporting success.
    pub counts: (u64, u64, u64),
    /// Whether `/ready` returned 503 during the fault.
    pub was_unready: bool,
    /// Whether the node became ready and acked again without a restart.
    pub recovered_alone: bool,
    /// Whether the file system aborted and was remounted, with a restart of the node.
    pub remounted: bool,
    /// Whether the fault hit the file system's journal instead of the WAL.
    pub hit_journal: bool,
    /// The groups in flight when the fault was first triggered.
    pub groups: usize,
    /// The verdicts of the cuts.
    pub verdicts: Vec<Verdict>,
}

impl FaultReport {
    /// Whether every guarantee was kept.
    pub fn holds(&self) -> bool {
        let ends_well = match self.fault {
            Fault::EveryError => self.remounted,
            _ => self.recovered_alone || self.hit_journal,
        };
        ends_well
            && self.was_unready
            && self.groups >= 2
            && self.verdicts.iter().all(Verdict::holds)
    }
}

/// How long a node may take to be ready again.
const RECOVERY: Duration = Duration::from_secs(30);

fn order(kind: CutKind, moment: Moment, rng: &mut Rng) -> CutOrder {
    CutOrder {
        kind,
        moment,
        seed: rng.draw(),
        groups_min: 2,
        not_after: Instant::now() + Duration::from_secs(2),
    }
}

/// Runs one fault under load, with a cut during it and one after it. `once`: one operation fails
/// and the next succeeds.
pub fn run(
    rig: &mut Rig,
    checker: &Checker,
    fault: Fault,
    once: bool,
    rng: &mut Rng,
) -> Result<FaultReport> {
    run_with(rig, checker, fault, once, false, rng)
}

/// Runs one late error while the file system keeps writing its journal, so that the failing flush is
/// often the journal's.
pub(super) fn run_in_journal(
    rig: &mut Rig,
    checker: &Checker,
    rng: &mut Rng,
) -> Result<FaultReport> {
    run_with(rig, checker, Fault::LateError, true, true, rng)
}

fn run_with(
    rig: &mut Rig,
    checker: &Checker,
    fault: Fault,
    once: bool,
    has_journal_load: bool,
    rng: &mut Rng,
) -> Result<FaultReport> {
    rig.wait_files_settle()?;
    rig.start_load()?;
    let journal_load = match has_journal_load {
        true => Some(JournalLoad::start(rig.mount_dir()?)?),
        false => None,
    };
    rig.wait_acked(300)?;
    let before = rig.device.lock().counts();
    rig.trouble_begins();
    rig.device.lock().set_fault(Some(FaultOrder {
        fault,
        groups_min: 2,
        failures_max: if once { 1 } else { u64::MAX },
    }));
    if fault == Fault::EveryError {
        rig.wait("the fault is triggered", RECOVERY, |rig| {
            Ok(rig.device.lock().counts().groups_at_fault > 0)
        })?;
        provoke(rig)?;
    }
    let mut was_unready = false;
    rig.wait("the fault is triggered and reported", RECOVERY, |rig| {
        let met = rig.device.lock().counts().groups_at_fault > 0;
        was_unready |= met && rig.node()?.tells_trouble();
        Ok(was_unready)
    })?;
    drop(journal_load);
    let kind = if rng.one_in(2) {
        CutKind::None
    } else {
        CutKind::Half
    };
    let mut cuts: Vec<Cut> = vec![rig.cut(order(kind, Moment::Write, rng), true)?];
    if !once {
        // Keep the fault on for a while, so that the node's attempts to recover fail too.
        std::thread::sleep(Duration::from_millis(rng.range(50, 1200)));
    }
    let groups = rig.device.lock().counts().groups_at_fault;
    rig.device.lock().set_fault(None);
    if fault == Fault::EveryError {
        rig.remount()?;
        rig.start_load()?;
    }
    let hit_journal = !rig.wait_acked_again(200)?;
    if hit_journal {
        rig.remount()?;
        rig.start_load()?;
        rig.wait_acked(200)?;
    }
    rig.trouble_is_over();
    cuts.push(rig.cut(order(CutKind::None, Moment::FlushEnding, rng), false)?);
    rig.stop_load();
    let after = rig.device.lock().counts();
    let mut report = FaultReport {
        fault,
        once,
        counts: (
            after.writes_failed - before.writes_failed,
            after.flushes_failed - before.flushes_failed,
            after.writes_dropped - before.writes_dropped,
        ),
        was_unready,
        recovered_alone: false,
        remounted: hit_journal || fault == Fault::EveryError,
        hit_journal,
        groups,
        verdicts: Vec::new(),
    };
    let mut dropped = rig.device.lock().take_dropped();
    if !is_excusable(fault, hit_journal, rig.intake_log().is_some()) {
        dropped.clear();
    }
    for cut in &cuts {
        let mut sent = expected(rig, cut.marks);
        let excused = excuse(&mut sent, &dropped);
        let mut verdict = checker.boot_against(rig, &cut.image, &sent, cut.marks, cut.again, 0)?;
        if excused > 0 {
            let note = format!("excused: {excused} acked hooks in the dropped writes");
            verdict.examples.push(note);
        }
        report.verdicts.push(verdict);
    }
    report.recovered_alone = rig.wait_ready_again(RECOVERY)? && !report.remounted;
    Ok(report)
}

/// Makes the file system write its journal.
fn provoke(rig: &Rig) -> Result<()> {
    let path = rig.mount_dir()?.join("drill-poke");
    // These calls are expected to fail.
    if let Ok(mut file) = OpenOptions::new().create(true).append(true).open(path) {
        let _ = file.write_all(b"poke");
        let _ = flush::sync_all(&file);
    }
    Ok(())
}
