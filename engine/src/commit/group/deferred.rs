//! Lets the results of successful deliveries wait for the next group of hooks, which saves them a sync.
//!
//! The more shards share a node's hooks, the longer each waits for its next one, so the limit grows with the
//! shards. No delivery waits for these records. A crash loses them, and their hooks are delivered again.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::{Disk, TaskClass};

use super::task::CommitTask;

const DELAY_US_PER_SHARD: u64 = 25_000;
/// With the delay of all queued records, this makes one second.
const DELAY_US_MAX: u64 = 990_000;
/// A further result ends the wait. This limits the duplicates after a crash.
const RESULTS_MAX: usize = 64;

/// The records in the store's queue that do not need a group yet.
#[derive(Default)]
pub(super) struct Deferred {
    pub(super) count: Cell<usize>,
    until_us: Cell<u64>,
    has_timer: Cell<bool>,
}

impl<D: Disk> CommitTask<D> {
    /// Defers the record that was just queued. Returns false if it must not wait.
    pub(super) fn defer(self: &Rc<Self>, shards: u32) -> bool {
        let deferred = &self.deferred;
        if shards <= 1 || deferred.count.get() >= RESULTS_MAX || self.closing.get() {
            return false;
        }
        if deferred.count.replace(deferred.count.get() + 1) == 0 {
            let delay_us = DELAY_US_MAX.min(u64::from(shards - 1) * DELAY_US_PER_SHARD);
            deferred.until_us.set(self.host.mono_us() + delay_us);
        }
        if !deferred.has_timer.replace(true) {
            self.host.spawn(
                TaskClass::Commit,
                Box::pin(Rc::clone(self).expire_deferred()),
            );
        }
        true
    }

    async fn expire_deferred(self: Rc<Self>) {
        let deferred = &self.deferred;
        while let left_us @ 1.. = deferred.until_us.get().saturating_sub(self.host.mono_us()) {
            self.host.sleep(Duration::from_micros(left_us)).await;
        }
        deferred.has_timer.set(false);
        if deferred.count.take() > 0 {
            self.wake();
        }
    }
}
