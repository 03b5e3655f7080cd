//! The delivery that has waited longest since its hook's receipt, whatever it waits for: also for its
//! next attempt, a paused sink, a breaker.
//!
//! No order of the rows says it, and keeping one would cost memory for each. So the store is looked
//! through again and again, a slice at a time. Runs on the shard's core.

use std::cell::Cell;

use super::backlog::Backlog;

/// What has been found.
#[derive(Default)]
pub(super) struct Oldest {
    from: Cell<u32>,
    /// The least of the pass under way, and of the last whole one.
    so_far_ms: Cell<Option<u64>>,
    found_ms: Cell<Option<u64>>,
}

impl Oldest {
    /// Looks on, and says when the hook was received, wall milliseconds; `None` when all are delivered.
    /// One slice of the store, and so late by as many calls as it has slices.
    pub(super) fn look(&self, backlog: &impl Backlog) -> Option<u64> {
        let mut least = self.so_far_ms.get();
        let next = backlog.scan(self.from.get(), backlog.next_seq(), &mut |row, _, _| {
            least = match (least, backlog.received_ms(row)) {
                (Some(a), Some(b)) => Some(a.min(b)),
                (a, b) => a.or(b),
            };
        });
        self.from.set(next.unwrap_or(0));
        self.so_far_ms.set(least);
        if next.is_none() {
            self.found_ms.set(self.so_far_ms.take());
        }
        self.found_ms.get()
    }
}
