//! The syncs that threads are running, in a form that a core can read without a lock.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// The limit on concurrent syncs. Further threads wait.
const SLOTS: usize = 32;

/// A slot is odd while a sync runs. It is incremented when one begins and when it ends.
pub(super) struct RunningSyncs([AtomicU64; SLOTS]);

/// One sync, which ends when this is dropped.
pub(super) struct Running<'a>(&'a AtomicU64);

/// The syncs that were running at some time.
pub(super) struct Snapshot<'a>(Vec<(&'a AtomicU64, u64)>);

impl RunningSyncs {
    pub(super) const fn new() -> RunningSyncs {
        RunningSyncs([const { AtomicU64::new(0) }; SLOTS])
    }

    /// Blocks while all slots are in use.
    pub(super) fn begin(&self) -> Running<'_> {
        loop {
            if let Some(slot) = self.0.iter().find(|slot| slot.fetch_or(1, SeqCst) & 1 == 0) {
                return Running(slot);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Allocates only if a sync is running.
    pub(super) fn now(&self) -> Snapshot<'_> {
        let slots = self.0.iter().map(|slot| (slot, slot.load(SeqCst)));
        Snapshot(slots.filter(|(_, value)| value & 1 == 1).collect())
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, SeqCst);
    }
}

impl Snapshot<'_> {
    pub(super) fn have_ended(&self) -> bool {
        self.0.iter().all(|(slot, seen)| slot.load(SeqCst) != *seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_waits_for_each_earlier_sync_and_for_no_later_one() {
        let syncs = RunningSyncs::new();
        assert!(syncs.now().have_ended());
        let (first, second) = (syncs.begin(), syncs.begin());
        let snapshot = syncs.now();
        drop(first);
        // This one takes the slot of the first.
        let _later = syncs.begin();
        assert!(!snapshot.have_ended());
        drop(second);
        assert!(snapshot.have_ended());
        assert!(!syncs.now().have_ended());
    }
}
