//! Decides whether a successful sync can be trusted, on a device whose write cache all shards share.
//!
//! IMPORTANT: a sync flushes the cache of the whole device, not only one file. A failed flush may lose
//! earlier writes of any core, but only its caller gets the error, and the next flush succeeds. The error
//! can also arrive late: its core may be busy, and ext4 first aborts its journal. A sync therefore has
//! these steps:
//!
//! 1. Publish that it is running.
//! 2. Flush, count a failure, and publish the end.
//! 3. Wait for the other syncs that are running now. None of them waits, so this cannot deadlock.
//! 4. Fail if the count has changed since the file's first unsynced write began.
//!
//! A device without a volatile cache cannot lose completed writes, and skips steps 1 and 3. The real and
//! the simulated disk both use this module.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::ThreadId;

use super::running_syncs::{Running, RunningSyncs};

/// The running and failed flushes of one device.
pub(super) struct DeviceCache {
    is_volatile: AtomicBool,
    failed: AtomicU64,
    pub(super) running: RunningSyncs,
}

/// Whether a flush with this error may have lost data. A full disk or an exceeded quota loses none.
pub(super) fn may_lose_data(error: &io::Error) -> bool {
    ![io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind())
}

impl DeviceCache {
    pub(super) const fn new() -> DeviceCache {
        DeviceCache {
            is_volatile: AtomicBool::new(false),
            failed: AtomicU64::new(0),
            running: RunningSyncs::new(),
        }
    }

    /// Declares that completed writes may be volatile until a flush.
    pub(super) fn set_volatile(&self) {
        self.is_volatile.store(true, SeqCst);
    }

    pub(super) fn is_volatile(&self) -> bool {
        self.is_volatile.load(SeqCst)
    }

    fn failed(&self) -> u64 {
        self.failed.load(SeqCst)
    }

    /// Step 1. A commit calls the steps itself, because [`DeviceCache::flush`] would enlarge its task.
    pub(super) fn begin(&self) -> Option<Running<'_>> {
        self.is_volatile().then(|| self.running.begin())
    }

    /// Passes through the result of a flush, and counts it if it may have lost data.
    pub(super) fn record<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if result.as_ref().is_err_and(may_lose_data) {
            self.failed.fetch_add(1, SeqCst);
        }
        result
    }

    /// Step 2, with the result of the flush.
    pub(super) fn end<T>(
        &self,
        running: Option<Running<'_>>,
        result: io::Result<T>,
    ) -> io::Result<T> {
        let result = self.record(result);
        drop(running);
        result
    }

    /// Steps 1 and 2. `flush` must start its I/O only when it is polled.
    pub(super) async fn flush<T>(
        &self,
        flush: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let running = self.begin();
        self.end(running, flush.await)
    }

    /// Steps 1 and 2, on a thread that may block.
    pub(super) fn flush_blocking(&self, flush: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let running = self.begin();
        self.end(running, flush())
    }

    /// Steps 3 and 4, after a successful flush. `covered` is [`Unsynced::covered`] at its start.
    pub(super) async fn confirm(&self, file: &Unsynced, covered: Option<u64>) -> io::Result<()> {
        if self.is_volatile() && !crate::planted!(AckBeforeOtherSyncs) {
            self.running.ended().await;
        }
        file.synced(self, covered)
    }

    /// Stops waiting for the syncs of a thread that has exited.
    pub(super) fn abandon(&self, thread: ThreadId) {
        self.running.abandon(thread);
    }
}

/// Tracks whether a file has writes that no sync has covered yet.
#[derive(Default)]
pub(super) struct Unsynced {
    is_any: Cell<bool>,
    /// The number of failed flushes when the first unsynced write began.
    failed_before: Cell<u64>,
    begun: Cell<u64>,
    in_flight: Cell<u64>,
}

impl Unsynced {
    /// Records the start of a write.
    pub(super) fn writing(&self, cache: &DeviceCache) {
        if !self.is_any.replace(true) {
            self.failed_before.set(cache.failed());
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
    fn synced(&self, cache: &DeviceCache, covered: Option<u64>) -> io::Result<()> {
        let is_doubtful = self.is_any.get() && cache.failed() != self.failed_before.get();
        if is_doubtful && !crate::planted!(RetryFailedSync) {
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

    use std::pin::pin;

    use futures_lite::future::{block_on, pending, poll_once};

    use super::*;

    /// A device that loses its cache reports the error only to the core that requested the flush.
    #[test]
    fn a_failed_sync_spoils_what_others_wrote_before_it_and_nothing_later() {
        let cache = DeviceCache::new();
        let (before, after) = (Unsynced::default(), Unsynced::default());
        before.writing(&cache);
        before.written();
        cache
            .record::<()>(Err(io::Error::other("lost")))
            .unwrap_err();
        after.writing(&cache);
        after.written();
        assert!(before.synced(&cache, before.covered()).is_err());
        after.synced(&cache, after.covered()).unwrap();
        cache
            .record::<()>(Err(io::Error::other("lost")))
            .unwrap_err();
        after.synced(&cache, after.covered()).unwrap();
    }

    #[test]
    fn a_write_in_flight_is_not_covered_by_a_sync() {
        let (cache, file) = (DeviceCache::new(), Unsynced::default());
        file.writing(&cache);
        file.writing(&cache);
        file.written();
        file.synced(&cache, file.covered()).unwrap();
        file.written();
        assert!(file.is_any.get());
        file.synced(&cache, file.covered()).unwrap();
        assert!(!file.is_any.get());
    }

    #[test]
    fn a_sync_waits_for_others_only_on_a_volatile_cache() {
        for is_volatile in [false, true] {
            let (cache, file) = (DeviceCache::new(), Unsynced::default());
            if is_volatile {
                cache.set_volatile();
            }
            let mut other = pin!(cache.flush::<()>(pending()));
            assert!(block_on(poll_once(&mut other)).is_none());
            let confirmed = block_on(poll_once(cache.confirm(&file, file.covered())));
            assert_eq!(confirmed.is_none(), is_volatile);
            cache.abandon(std::thread::current().id());
            assert_eq!(cache.running.waited().is_zero(), !is_volatile);
        }
    }
}
