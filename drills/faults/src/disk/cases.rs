//! Runs one disk fault under load. Checks the node's responses during the fault, its recovery, and the disk
//! images taken during and after the fault.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ankusa_wal::disk::flush;
use anyhow::{Result, bail};

use crate::oracle::Verdict;
use crate::power::check::Checker;
use crate::power::cut::{CutKind, CutOrder, Moment};
use crate::power::device::{Fault, FaultOrder};
use crate::power::rig::Rig;
use crate::rng::Rng;

/// How long a node may take to detect a fault, and to become ready again.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a refusal may take while the node is unready.
const REFUSAL: Duration = Duration::from_secs(1);
/// The number of tries to get a refusal within `REFUSAL`.
const PROBES: usize = 3;
/// The time allowed for acks that were in flight at the start of a fault to arrive.
const SETTLING: Duration = Duration::from_millis(700);
/// The hooks to ack before and after a fault. Half are delivered, which exceeds the redelivery limit.
const ACKED: usize = 1000;
/// The number of starts on the full file system that end with SIGKILL, before the one that delivers.
const BOOTS_KILLED: usize = 4;
/// The file that fills the file system.
const BALLOON: &str = "drill-balloon";

/// A disk fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The device fails operations on WAL blocks.
    Fault {
        /// The kind of failure.
        fault: Fault,
        /// Whether only one operation fails, rather than all.
        once: bool,
    },
    /// The file system is full.
    FsFull {
        /// Whether the node is configured to keep a reserve of free space.
        reserve: bool,
    },
    /// Every operation is delayed by this duration.
    Slow(Duration),
    /// No operation completes.
    Hung,
    /// Writes to the file system's journal fail, and the file system aborts.
    Journal,
}

/// A fault and its duration.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Its name in reports.
    pub name: &'static str,
    /// The fault to inject.
    pub trouble: Trouble,
    /// How long the fault lasts after the node has reported it.
    pub lasts: Duration,
}

/// The result of a case.
pub struct CaseReport {
    case: Case,
    /// The time from the start of the fault until `/ready` returned 503, and the store state that it named.
    unready: Option<(Duration, String)>,
    /// Hooks acked during the fault, excluding the first [`SETTLING`] after the node became unready.
    acked_while: usize,
    /// The response to one hook on a new connection during the fault, and its latency.
    probe: (String, Duration),
    /// The response counts from the start of the fault until after the recovery.
    answers: BTreeMap<String, usize>,
    /// The time from the end of the fault until `/ready` returned 200.
    ready_again: Duration,
    /// The groups in flight when the fault began.
    groups: usize,
    /// The fault hit the file system's journal instead of the WAL, and a remount was needed. No hook may be
    /// lost in that case either, but recovery without intervention was not tested.
    pub hit_journal: bool,
    /// The checks that failed.
    pub faults: Vec<String>,
    /// The verdicts on the images taken during and after the fault.
    pub verdicts: Vec<(&'static str, Verdict)>,
}

impl CaseReport {
    /// Whether the case passed.
    pub fn holds(&self) -> bool {
        self.faults.is_empty() && self.verdicts.iter().all(|(_, verdict)| verdict.holds())
    }
}

impl fmt::Display for CaseReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.case.name)?;
        match &self.unready {
            Some((after, word)) => write!(f, "unready_after={after:.1?} ({word})")?,
            None => write!(f, "stayed ready")?,
        }
        write!(
            f,
            " acked_while={} probe={} in {:.1?} ready_again_after={:.1?} groups_in_flight={}",
            self.acked_while, self.probe.0, self.probe.1, self.ready_again, self.groups
        )?;
        write!(f, " answers:")?;
        for (words, count) in &self.answers {
            write!(f, " {words} x {count},")?;
        }
        if self.hit_journal {
            write!(f, " (hit the journal: the file system aborted)")?;
        }
        write!(f, " {}", if self.holds() { "passed" } else { "FAILED" })
    }
}

/// Runs one case under load.
pub fn run(rig: &mut Rig, checker: &Checker, case: Case, rng: &mut Rng) -> Result<CaseReport> {
    rig.start_load()?;
    rig.wait_acked(ACKED)?;
    let before = rig.ledger.answers();
    let began = Instant::now();
    // On a full file system, the WAL still has reserved space for delivery results.
    if !matches!(case.trouble, Trouble::FsFull { .. }) {
        rig.trouble_begins();
    }
    begin(rig, case)?;
    let groups = rig.device.lock().groups_unflushed();
    let mut report = CaseReport {
        case,
        unready: None,
        acked_while: 0,
        probe: (String::new(), Duration::ZERO),
        answers: BTreeMap::new(),
        ready_again: Duration::ZERO,
        groups,
        hit_journal: false,
        faults: Vec::new(),
        verdicts: Vec::new(),
    };
    match case.trouble {
        Trouble::Slow(_) => slow(rig, case, &mut report)?,
        _ => check_reported(rig, case, began, &mut report)?,
    }
    let kind = if rng.one_in(2) {
        CutKind::None
    } else {
        CutKind::Half
    };
    let during = rig.cut(order(kind, Moment::Write, rng), true)?;
    end(rig, case)?;
    let ended = Instant::now();
    // A core can answer from its cache, with the readiness from before the fault.
    if !rig.wait_ready_again(WAIT_TIMEOUT)? || rig.file_system_gave_up()? {
        rig.wait("the node reports the abort", WAIT_TIMEOUT, |rig| {
            Ok(rig.node()?.tells_trouble())
        })?;
        report.hit_journal = true;
        rig.remount()?;
    }
    report.ready_again = ended.elapsed();
    rig.start_load()?;
    rig.wait_acked(ACKED)?;
    rig.trouble_is_over();
    report.answers = rig.ledger.answers();
    for (words, count) in &before {
        if let Some(now) = report.answers.get_mut(words) {
            *now -= count;
        }
    }
    report.answers.retain(|_, count| *count > 0);
    let after = rig.cut(order(CutKind::None, Moment::FlushEnding, rng), false)?;
    rig.stop_load();
    // The node must start repeatedly even though another file has taken all free space.
    let killed = match case.trouble {
        Trouble::FsFull { .. } => BOOTS_KILLED,
        _ => 0,
    };
    let verdict = checker.boot_again(rig, &during, killed)?;
    report.verdicts.push(("image during the fault", verdict));
    report
        .verdicts
        .push(("image after the fault", checker.boot(rig, &after)?));
    judge_answers(&mut report);
    Ok(report)
}

/// Fails a flush and drops its writes, then checks the disk image. Retrying the sync loses hooks here.
pub fn late_error(rig: &mut Rig, checker: &Checker, rng: &mut Rng) -> Result<Verdict> {
    rig.start_load()?;
    rig.wait_acked(ACKED)?;
    set_fault(rig, Fault::LateError, 2, u64::MAX);
    rig.wait("the fault is triggered", WAIT_TIMEOUT, |rig| {
        Ok(rig.device.lock().counts().groups_at_fault > 0)
    })?;
    std::thread::sleep(Duration::from_millis(50));
    rig.device.lock().set_fault(None);
    rig.wait_acked(ACKED)?;
    let after = rig.cut(order(CutKind::None, Moment::FlushEnding, rng), false)?;
    rig.stop_load();
    checker.boot(rig, &after)
}

fn order(kind: CutKind, moment: Moment, rng: &mut Rng) -> CutOrder {
    CutOrder {
        kind,
        moment,
        seed: rng.draw(),
        groups_min: 1,
        not_after: Instant::now() + Duration::from_secs(2),
    }
}

fn set_fault(rig: &Rig, fault: Fault, groups_min: usize, failures_max: u64) {
    rig.device.lock().set_fault(Some(FaultOrder {
        fault,
        groups_min,
        failures_max,
    }));
}

fn begin(rig: &mut Rig, case: Case) -> Result<()> {
    match case.trouble {
        Trouble::Fault { fault, once } => {
            set_fault(rig, fault, 2, if once { 1 } else { u64::MAX });
            rig.wait("the fault is triggered", WAIT_TIMEOUT, |rig| {
                Ok(rig.device.lock().counts().groups_at_fault > 0)
            })
        }
        Trouble::FsFull { .. } => fill_up(rig),
        Trouble::Slow(delay) => {
            rig.device.lock().set_delay(delay);
            Ok(())
        }
        Trouble::Hung => rig.wait("two groups are in flight", WAIT_TIMEOUT, |rig| {
            let mut device = rig.device.lock();
            let is_so = device.groups_unflushed() >= 2;
            device.set_hung(is_so);
            Ok(is_so)
        }),
        Trouble::Journal => {
            set_fault(rig, Fault::JournalError, 0, u64::MAX);
            // WAL writes do not use the journal, so force a journal write.
            poke(rig)
        }
    }
}

fn end(rig: &mut Rig, case: Case) -> Result<()> {
    let mut device = rig.device.lock();
    device.set_fault(None);
    device.set_delay(Duration::ZERO);
    device.set_hung(false);
    drop(device);
    match case.trouble {
        Trouble::FsFull { .. } => Ok(fs::remove_file(balloon(rig)?)?),
        Trouble::Journal => rig.remount(),
        _ => Ok(()),
    }
}

/// Checks that the node reports the fault, and refuses hooks promptly while it is unready.
fn check_reported(
    rig: &mut Rig,
    case: Case,
    began: Instant,
    report: &mut CaseReport,
) -> Result<()> {
    let mut word = String::new();
    rig.wait("the node reports the fault", WAIT_TIMEOUT, |rig| {
        Ok(match rig.node()?.ready_word() {
            Some((200, _)) => false,
            Some((_, said)) => {
                word = said;
                true
            }
            None => false,
        })
    })?;
    report.unready = Some((began.elapsed(), word));
    if matches!(case.trouble, Trouble::FsFull { .. }) {
        // Each core has its own preallocated space, and accepts hooks until that is used up.
        let (mut acked, mut since) = (0, Instant::now());
        rig.wait("every core reports a full store", WAIT_TIMEOUT, |rig| {
            let now = rig.ledger.acked_count();
            if now != acked {
                (acked, since) = (now, Instant::now());
            }
            Ok(since.elapsed() > SETTLING)
        })?;
    }
    std::thread::sleep(SETTLING);
    let acked = rig.ledger.acked_count();
    let flushes = rig.device.lock().counts().flushes;
    // Try several times: a busy machine may be slow once, but a node that waits for its disk is always slow.
    for _ in 0..PROBES {
        let asked = Instant::now();
        let answer = rig.post_one();
        report.probe.1 = asked.elapsed();
        report.probe.0 = match answer {
            Ok(answer) => format!("{} {}", answer.status, answer.error.unwrap_or_default()),
            Err(error) => format!("no answer ({error})"),
        };
        if report.probe.1 <= REFUSAL {
            break;
        }
    }
    std::thread::sleep(case.lasts);
    report.acked_while = rig.ledger.acked_count() - acked;
    let is_once = matches!(case.trouble, Trouble::Fault { once: true, .. });
    // Acks may continue in two cases. On a full disk, deliveries free slots. With failing flushes, a flush
    // that also covers other files succeeds and makes another core's writes durable.
    let got_through = match case.trouble {
        Trouble::FsFull { .. } => true,
        Trouble::Fault {
            fault: Fault::FlushError,
            ..
        } => rig.device.lock().counts().flushes > flushes,
        _ => false,
    };
    if is_once || got_through && report.acked_while > 0 {
        return Ok(());
    }
    if report.acked_while > 0 {
        report.faults.push("acked while unready".into());
    }
    if !report.probe.0.starts_with("503 ") || report.probe.1 > REFUSAL {
        report.faults.push("no quick refusal while unready".into());
    }
    if rig.node()?.is_ready() {
        report.faults.push("ready during the fault".into());
    }
    let expected = match case.trouble {
        Trouble::FsFull { .. } => Some("full"),
        Trouble::Hung => Some("stalled"),
        _ => None,
    };
    if let (Some(expected), Some((_, word))) = (expected, &report.unready)
        && word != expected
    {
        report
            .faults
            .push(format!("/ready says {word}, not {expected}"));
    }
    Ok(())
}

/// Checks that the node stays ready and keeps acking on a slow disk.
fn slow(rig: &mut Rig, case: Case, report: &mut CaseReport) -> Result<()> {
    std::thread::sleep(SETTLING);
    let acked = rig.ledger.acked_count();
    let end = Instant::now() + case.lasts;
    let mut began = Instant::now();
    while Instant::now() < end {
        if !rig.node()?.is_ready() {
            report.unready = Some((began.elapsed(), "slow".into()));
            report
                .faults
                .push("not ready, although the disk is only slow".into());
            break;
        }
        began = Instant::now();
        std::thread::sleep(Duration::from_millis(50));
    }
    let asked = Instant::now();
    let answer = rig.post_one()?;
    report.probe = (
        format!("{} {}", answer.status, answer.error.unwrap_or_default()),
        asked.elapsed(),
    );
    report.acked_while = rig.ledger.acked_count() - acked;
    if report.acked_while == 0 {
        report
            .faults
            .push("nothing acked, although the disk is only slow".into());
    }
    if matches!(case.trouble, Trouble::Slow(delay) if report.probe.1 < delay) {
        report.faults.push("the disk was not slow".into());
    }
    Ok(())
}

/// Checks that every response is an ack or a temporary refusal. A missing response is allowed only if the
/// node was stopped for a remount.
fn judge_answers(report: &mut CaseReport) {
    for words in report.answers.keys() {
        let is_fine = match words.as_str() {
            "201" | "409 dedupe_pending" => true,
            "no answer" => report.hit_journal || report.case.trouble == Trouble::Journal,
            other => other.starts_with("503 ") && !other.ends_with("without Retry-After"),
        };
        if !is_fine {
            report.faults.push(format!("answered {words}"));
        }
    }
}

fn balloon(rig: &Rig) -> Result<PathBuf> {
    Ok(rig.mount_dir()?.join(BALLOON))
}

/// Allocates all free blocks of the file system.
fn fill_up(rig: &Rig) -> Result<()> {
    let file = File::create(balloon(rig)?)?;
    let (mut at, mut step) = (0i64, 64i64 << 20);
    while step >= 4096 {
        #[expect(unsafe_code, reason = "std reserves no blocks")]
        // SAFETY: the descriptor is open, and the other arguments are integers.
        let result = unsafe { libc::fallocate(file.as_raw_fd(), 0, at, step) };
        if result == 0 {
            at += step;
            continue;
        }
        let error = std::io::Error::last_os_error();
        if error.raw_os_error() != Some(libc::ENOSPC) {
            bail!("filling the file system: {error}");
        }
        step /= 2;
    }
    // Sync, so that a disk image taken during the fault is full too.
    Ok(flush::sync_all(&file)?)
}

/// Forces a journal write, which is expected to fail.
fn poke(rig: &Rig) -> Result<()> {
    let path = rig.mount_dir()?.join("drill-poke");
    if let Ok(mut file) = OpenOptions::new().create(true).append(true).open(path) {
        let _ = file.write_all(b"poke");
        let _ = flush::sync_all(&file);
    }
    Ok(())
}
