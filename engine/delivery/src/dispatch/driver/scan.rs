//! The startup scan, which schedules the rows that are already due in the store.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A *slice* is the limited amount of work that a
//! task does before it lets other tasks run.
//!
//! The scan handles one slice in each pass of the dispatcher's task, so new hooks are delivered while
//! it runs. In `dual` mode, recovery also stores hooks during the scan, and tells the dispatcher of
//! them. The scan skips those, because one that has just been delivered looks due until the store has
//! applied its result, and would be delivered again.
//!
//! Runs on the shard's core.

use ankusa_wal::Seq;
use ankusa_wal::state::RowId;

use super::Dispatcher;
use super::enqueue::DueRow;
use super::state::unscheduled::Arrival;
use crate::dispatch::scheduler::pacing::RAMP_BACKLOG_MIN;
use crate::dispatch::store::backlog::Backlog;

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Scans one slice of the hooks below `end`, from the position `from` in the store's table of hooks.
    /// Returns the position at which to continue, or `None` when the scan is complete.
    pub(super) fn scan(&self, from: u32, end: Seq) -> Option<u32> {
        let mut found = Vec::new();
        let next = self.backlog.scan(from, end, &mut |row, sink, due_ms| {
            found.push(DueRow { row, sink, due_ms });
        });
        let now = self.clocks();
        for due in found {
            if !self.is_skipped_by_scan(due.row) {
                self.add(due, now, Arrival::Stored);
                // A backlog from before the restart must not hit the consumer at full speed, so the
                // sink starts at a low rate, a *ramp*, when it has `RAMP_BACKLOG_MIN` rows that are
                // ready to start.
                let mut scheduler = self.scheduler.borrow_mut();
                if scheduler.sink_load(due.sink).0 == RAMP_BACKLOG_MIN {
                    scheduler.ramp(due.sink, now.mono_ms);
                }
            }
        }
        if next.is_none() {
            self.unscheduled.borrow_mut().end_scan();
        }
        next
    }

    fn is_skipped_by_scan(&self, row: RowId) -> bool {
        let seq = self.backlog.seq_of(row);
        seq.is_some_and(|seq| self.unscheduled.borrow().is_skipped_by_scan(seq))
    }
}
