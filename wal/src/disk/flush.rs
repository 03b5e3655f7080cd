//! Reports the syncs of all threads to the cache of the store's device (module `device_cache`).
//!
//! Failed flushes of other processes are not detected.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ThreadId;

use super::device_cache::DeviceCache;
use super::sys;
use super::write_cache::WriteCache;

/// The write cache of the store's device.
pub(super) static CACHE: DeviceCache = DeviceCache::new();
/// The device number of the store's file system.
static DEVICE: AtomicU64 = AtomicU64::new(u64::MAX);
/// Whether that file system is XFS.
static IS_XFS: AtomicBool = AtomicBool::new(false);

/// Ends the syncs of a core when its thread exits. An executor that stops does not drop its tasks, and the
/// other cores would wait for them forever.
struct CoreThread(ThreadId);

impl Drop for CoreThread {
    fn drop(&mut self) {
        CACHE.abandon(self.0);
    }
}

thread_local! {
    static CORE_THREAD: CoreThread = CoreThread(std::thread::current().id());
}

/// The store is on the disk of this directory. Called by each core that uses it.
pub(super) fn watch(dir: &File, path: &Path) -> io::Result<()> {
    if let Ok(facts) = dir.metadata() {
        DEVICE.store(facts.dev(), Ordering::SeqCst);
    }
    if !matches!(WriteCache::of(path), Ok(WriteCache::WriteThrough)) {
        CACHE.set_volatile();
    }
    CORE_THREAD.with(|_| ());
    IS_XFS.store(sys::fs_magic(path)? == sys::XFS_MAGIC, Ordering::SeqCst);
    Ok(())
}

/// Whether the device of an open store has a volatile cache. Each sync then waits for the others that run.
pub fn has_volatile_cache() -> bool {
    CACHE.is_volatile()
}

/// The total time that completed syncs have waited for other syncs of the store's device.
pub fn sync_wait_time() -> std::time::Duration {
    CACHE.running.waited()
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
    CACHE.record(sys::write_back(file))?;
    CACHE.flush_blocking(sync)
}
