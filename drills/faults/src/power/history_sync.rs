//! Fails a flush that the sync of the node's history requested, on a device that then discards its cache.
//!
//! The device cannot tell who requested a flush, so the drill arranges that only the history can:
//!
//! 1. It holds the history's write, which stops the history inside its sync.
//! 2. It sends a hook and holds the WAL's write, so that the WAL cannot request a flush.
//! 3. It completes the history's write, and holds the flush that follows.
//! 4. It completes the WAL's write. The WAL's flush waits behind the held one.
//! 5. The held flush fails and discards the cache. The WAL's flush then succeeds, with nothing to store.
//!
//! The hook is not on the disk, so the node must refuse it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use ankusa_wal::disk::flush;
use anyhow::{Context, Result, bail, ensure};
use memchr::memmem;

use super::check::Checker;
use super::device::{Device, FlushHold, Write};
use super::host::FsKind;
use super::rig::{Rig, RigPlan};
use crate::ledger::Answer;

/// The file that the history appends to, below the data directory.
const OPEN_FILE: &str = "history/open-v1.ndjson.zst";
/// Each append to that file starts with the magic number of a zstd frame.
const FRAME_MAGIC: [u8; 4] = [0x28, 0xB5, 0x2F, 0xFD];
/// The node's warning when the history gets an error.
const WARNING: &str = "cannot write the history";

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The time that the WAL gets to request its flush. The block layer does not pass it on while another runs.
const QUEUE_TIME: Duration = Duration::from_millis(100);
/// A block holds several appends, so one of this many needs no new block.
const APPENDS_MAX: usize = 8;

/// How the history's sync reaches the device.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// The file's new length is already committed, so the sync requests the flush itself.
    Direct,
    /// The sync commits the file system's journal. The failure also aborts the file system.
    Journal,
}

/// Runs the fault on each route that the file system has. Returns whether no acked hook was lost.
pub(super) fn check(plan: &RigPlan) -> Result<bool> {
    let mut holds = true;
    for (route, name) in [(Route::Direct, "direct"), (Route::Journal, "journal")] {
        // XFS logs the new length when the write completes, so every sync of an append commits the journal.
        if route == Route::Direct && plan.fs == FsKind::Xfs {
            continue;
        }
        let plan = RigPlan {
            dir: plan.dir.join(name),
            ..plan.clone()
        };
        holds &= run(&plan, route, name).with_context(|| format!("history flush, {name}"))?;
    }
    Ok(holds)
}

fn run(plan: &RigPlan, route: Route, name: &str) -> Result<bool> {
    let started = Instant::now();
    let mut rig = Rig::start(plan)?;
    rig.wait_files_settle()?;
    match route {
        Route::Direct => hold_committed_append(&mut rig)?,
        Route::Journal => hold_append(&mut rig)?,
    }
    let answer = fail_flush(&mut rig)?;
    let log = rig.log_file();
    rig.wait("the history reports the error", TIMEOUT, |_| {
        Ok(fs::read_to_string(&log)?.contains(WARNING))
    })?;
    if route == Route::Direct {
        ensure!(rig.wait_ready_again(TIMEOUT)?, "the file system aborted");
        rig.wait("a hook is acked again", TIMEOUT, |rig| {
            Ok(rig.post_keyed()?.wait()?.is_ack())
        })?;
    }
    let cut = rig.cut_unflushed()?;
    let verdict = Checker::new(plan).boot(&rig, &cut)?;
    println!(
        "power-fuse: {}: history flush, {name}: the discarded hook got {}: {verdict} {} in {:.1?}",
        plan.fs.name(),
        answer.status,
        if verdict.holds() { "passed" } else { "FAILED" },
        started.elapsed()
    );
    verdict.print_examples("power-fuse:   ");
    Ok(verdict.holds())
}

fn is_append(write: &Write) -> bool {
    !write.is_log() && !write.is_journal() && memmem::find(&write.data, &FRAME_MAGIC).is_some()
}

pub(super) fn wait_for_device(rig: &mut Rig, what: &str, is_so: fn(&Device) -> bool) -> Result<()> {
    rig.wait(what, TIMEOUT, |rig| Ok(is_so(&rig.device.lock())))
}

/// Sends a hook, and holds the write with which the history syncs its event.
fn hold_append(rig: &mut Rig) -> Result<()> {
    rig.device.lock().hold_writes(is_append);
    let answer = rig.post_keyed()?.wait()?;
    ensure!(answer.is_ack(), "a hook was refused: {answer:?}");
    wait_for_device(rig, "the history syncs", |device| {
        device.held_writes().any(is_append)
    })
}

/// Like [`hold_append`], and commits the journal meanwhile. That needs an append within the file's last
/// block, because a commit waits for the data of new blocks.
fn hold_committed_append(rig: &mut Rig) -> Result<()> {
    let (dir, mut blocks) = (rig.mount_dir()?.to_owned(), 0);
    for _ in 0..APPENDS_MAX {
        hold_append(rig)?;
        let file = fs::metadata(dir.join(OPEN_FILE)).context(OPEN_FILE)?;
        if file.blocks() == blocks {
            return commit_journal(&dir);
        }
        blocks = file.blocks();
        rig.device.lock().hold_writes(|_| false);
        wait_for_device(rig, "the history's write is flushed", |device| {
            !device.unflushed().any(is_append)
        })?;
    }
    bail!("each of {APPENDS_MAX} appends to the history needed a new block")
}

pub(super) fn commit_journal(dir: &Path) -> Result<()> {
    Ok(flush::sync_all(&File::create(dir.join("drill-commit"))?)?)
}

/// Steps 2 to 5. Returns the response to the hook that the device discarded.
fn fail_flush(rig: &mut Rig) -> Result<Answer> {
    rig.device
        .lock()
        .hold_writes(|write| is_append(write) || write.is_log());
    let request = rig.post_keyed()?;
    let has_hook = |data: &[u8]| memmem::find(data, &request.body).is_some();
    rig.wait("the WAL writes the hook", TIMEOUT, |rig| {
        let device = rig.device.lock();
        let is_held = device.held_writes().any(|write| has_hook(&write.data));
        // The WAL would still request a flush for an earlier write.
        Ok(is_held && !device.unflushed().any(|w| w.is_log() && w.is_complete))
    })?;

    rig.device.lock().set_flush_hold(FlushHold::Next);
    rig.device.lock().hold_writes(Write::is_log);
    wait_for_device(rig, "the history's flush arrives", |device| {
        device.flush_hold() == FlushHold::Held
    })?;

    let dropped = discard_cache(rig)?;
    ensure!(
        dropped.iter().any(|data| has_hook(data)),
        "the device did not discard the hook: NOTHING PROVEN"
    );
    request.wait()
}

/// Completes the held writes of the WAL, and then fails the held flush. Returns the discarded writes.
pub(super) fn discard_cache(rig: &mut Rig) -> Result<Vec<Vec<u8>>> {
    rig.device.lock().hold_writes(|_| false);
    wait_for_device(rig, "the WAL's write completes", |device| {
        device.unflushed().all(|w| w.is_complete || !w.is_log())
    })?;
    std::thread::sleep(QUEUE_TIME);

    rig.device.lock().set_flush_hold(FlushHold::Discard);
    wait_for_device(rig, "the flush fails", |device| {
        device.counts().flushes_failed > 0
    })?;
    Ok(rig.device.lock().take_dropped())
}
