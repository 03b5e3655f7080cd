//! The startup scan, which schedules the hooks already in the store, in batches between other work.
//!
//! In `dual` mode, startup recovery writes hooks while the scan runs. They are reported to the dispatcher
//! directly, and the scan skips them.

use super::*;
use crate::delivery::dispatch::scheduler::pacing::RAMP_BACKLOG_MIN;

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Makes the scan skip this hook, because the caller schedules it.
    pub(super) fn skip_in_scan(&self, seq: Seq) {
        if let Some((end, skips)) = self.scan_skips.borrow_mut().as_mut()
            && seq < *end
        {
            skips.insert(seq);
        }
    }

    /// Scans one batch. Returns the slot at which to continue, or `None` when the scan is complete.
    pub(super) fn scan(&self, from: u32, end: Seq) -> Option<u32> {
        let mut found = Vec::new();
        let next = self.backlog.scan(from, end, &mut |row, sink, due_ms| {
            found.push((row, sink, due_ms));
        });
        let now = self.clocks();
        for (row, sink, due_ms) in found {
            if !self.is_skipped_by_scan(row) {
                self.add(row, sink, due_ms, now, enqueue::Arrival::Stored);
                let mut scheduler = self.scheduler.borrow_mut();
                if scheduler.sink_load(sink).0 == RAMP_BACKLOG_MIN {
                    scheduler.ramp(sink, now.mono_ms);
                }
            }
        }
        if next.is_none() {
            *self.scan_skips.borrow_mut() = None;
        }
        next
    }

    /// Whether the row's hook was reported directly since the scan began, and so is scheduled that way.
    fn is_skipped_by_scan(&self, row: RowId) -> bool {
        let skips = self.scan_skips.borrow();
        skips.as_ref().is_some_and(|(_, skips)| {
            let seq = self.backlog.seq_of(row);
            seq.is_some_and(|seq| skips.contains(seq))
        })
    }
}
