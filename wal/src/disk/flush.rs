//! Tracks failed syncs across all threads of the process.
//!
//! IMPORTANT: a sync flushes the cache of the whole device, not only one file. A failed flush may lose
//! earlier writes of any core, but only its caller gets the error, and the next flush succeeds. This module
//! therefore counts the failed flushes on the store's device. A core treats its own sync as failed if the
//! count has changed since it began to write.
//!
//! The error can reach its thread late: ext4 first aborts its journal, which needs another write. Before a
//! core reads the count, it therefore waits for the syncs that other threads have begun.
//!
//! Failed flushes of other processes are not detected.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::running_syncs::RunningSyncs;
use super::sys;

/// How often a core checks whether the syncs of other threads have ended.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

static FAILED: AtomicU64 = AtomicU64::new(0);
/// The blocking syncs on the store's device.
static RUNNING: RunningSyncs = RunningSyncs::new();
/// The device number of the store's file system.
static DEVICE: AtomicU64 = AtomicU64::new(u64::MAX);
/// Whether that file system is XFS.
static IS_XFS: AtomicBool = AtomicBool::new(false);

/// The number of failed flushes on the store's device.
fn failed() -> u64 {
    FAILED.load(Ordering::SeqCst)
}

/// The store is on the disk of this directory.
pub(super) fn watch(dir: &File, path: &Path) -> io::Result<()> {
    if let Ok(facts) = dir.metadata() {
        DEVICE.store(facts.dev(), Ordering::SeqCst);
    }
    IS_XFS.store(sys::fs_magic(path)? == sys::XFS_MAGIC, Ordering::SeqCst);
    Ok(())
}

/// Turns the success of a sync of `fd` into an error if the store is on XFS and XFS has shut down.
///
/// XFS checks for a shutdown before its flush, not after. A sync that waits behind a failing flush
/// of the journal therefore succeeds, although the disk may have discarded the data. The shutdown
/// runs in a kernel worker, so this check can still come too early.
pub(super) fn confirmed<T>(fd: RawFd, result: io::Result<T>) -> io::Result<T> {
    let value = result?;
    if IS_XFS.load(Ordering::Relaxed) {
        sys::probe(fd)?;
    }
    Ok(value)
}

/// Passes through the result of a flush on the store's device, and counts it if it failed. A full disk or an
/// exceeded quota loses no data and is not counted.
pub(super) fn record_result<T>(result: io::Result<T>) -> io::Result<T> {
    let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
    if result
        .as_ref()
        .is_err_and(|error| !full.contains(&error.kind()))
    {
        FAILED.fetch_add(1, Ordering::SeqCst);
    }
    result
}

/// Like [`File::sync_data`], but reports a failure to the store. Use it for any file that may be on the
/// store's device.
#[expect(clippy::disallowed_methods, reason = "the result is recorded")]
pub fn sync_data(file: &File) -> io::Result<()> {
    sync_with(file, File::sync_data)
}

/// Like [`File::sync_all`], but reports a failure to the store.
#[expect(clippy::disallowed_methods, reason = "the result is recorded")]
pub fn sync_all(file: &File) -> io::Result<()> {
    sync_with(file, File::sync_all)
}

fn sync_with(file: &File, sync: fn(&File) -> io::Result<()>) -> io::Result<()> {
    let sync = || confirmed(file.as_raw_fd(), sync(file));
    // A file whose device is unknown may be on the store's.
    if (file.metadata()).is_ok_and(|facts| facts.dev() != DEVICE.load(Ordering::SeqCst)) {
        return sync();
    }
    // Commits wait for a running sync, so the data is written before it begins.
    record_result(sys::write_back(file))?;
    let _running = RUNNING.begin();
    record_result(sync())
}

/// Completes when every blocking sync that is running now has recorded its result.
pub(super) async fn others_ended() {
    let running = RUNNING.now();
    while !running.have_ended() {
        glommio::timer::sleep(POLL_INTERVAL).await;
    }
}

/// Tracks whether a file has writes that no sync has covered yet.
#[derive(Default)]
pub(super) struct Unsynced {
    is_any: Cell<bool>,
    /// The value of [`failed`] when the first unsynced write began.
    failed_before: Cell<u64>,
    begun: Cell<u64>,
    in_flight: Cell<u64>,
}

impl Unsynced {
    /// Records the start of a write.
    pub(super) fn writing(&self) {
        if !self.is_any.replace(true) {
            self.failed_before.set(failed());
        }
        self.begun.set(self.begun.get() + 1);
        self.in_flight.set(self.in_flight.get() + 1);
    }

    pub(super) fn written(&self) {
        self.in_flight.set(self.in_flight.get() - 1);
    }

    /// The number of writes that a sync started now would cover, or `None` if a write is still in flight.
    pub(super) fn covered(&self) -> Option<u64> {
        (self.in_flight.get() == 0).then_some(self.begun.get())
    }

    /// Records a successful sync, given the value of `covered` at its start. Returns an error if another
    /// flush has failed since the first unsynced write began.
    pub(super) fn synced(&self, covered: Option<u64>) -> io::Result<()> {
        let is_doubtful = self.is_any.get() && failed() != self.failed_before.get();
        if is_doubtful && !crate::mutations::is("retry_failed_sync") {
            return Err(io::Error::other(
                "a concurrent sync failed and may have lost this write",
            ));
        }
        if covered == Some(self.begun.get()) {
            self.is_any.set(false);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A device that loses its cache reports the error only to the core that requested the flush.
    #[test]
    fn a_failed_sync_spoils_what_others_wrote_before_it_and_nothing_later() {
        let (before, after) = (Unsynced::default(), Unsynced::default());
        before.writing();
        before.written();
        record_result::<()>(Err(io::Error::other("lost"))).unwrap_err();
        after.writing();
        after.written();
        assert!(before.synced(before.covered()).is_err());
        after.synced(after.covered()).unwrap();
        record_result::<()>(Err(io::Error::other("lost"))).unwrap_err();
        after.synced(after.covered()).unwrap();
    }

    #[test]
    fn a_write_in_flight_is_not_covered_by_a_sync() {
        let file = Unsynced::default();
        file.writing();
        file.writing();
        file.written();
        file.synced(file.covered()).unwrap();
        file.written();
        assert!(file.is_any.get());
        file.synced(file.covered()).unwrap();
        assert!(!file.is_any.get());
    }
}
