//! Lets the fleet simulation check that each due row has one owner.

use super::*;

impl<B: Backlog + 'static> Dispatch<B> {
    /// Whether a due row is on its way to the scheduler, or else in the scheduler, a lease or its group's queue.
    /// A row has no owner from the end of its attempt until the store has applied the outcome.
    pub(crate) fn has_one_owner(&self, row: RowId, seq: Seq, sink: SinkNo) -> bool {
        let inner = &self.inner;
        if inner.leases.borrow().get(sink, row, seq).is_some() {
            return !inner.scheduler.borrow().has(row);
        }
        if inner.scheduler.borrow().has(row) {
            // The attempt of an erased hook keeps the row id, which a new row may have by now.
            return self.group_wait(seq, sink).is_none()
                || inner.scheduler.borrow().is_in_flight(row);
        }
        !inner.is_started.get()
            || inner.scan_skips.borrow().is_some()
            || inner
                .durable
                .borrow()
                .iter()
                .any(|(first, last, _)| (*first..=*last).contains(&seq))
            || inner.ungrouped.borrow().iter().any(|(of, _)| *of == sink)
            || inner.requeued.borrow().contains(&(seq, sink))
            || self.group_wait(seq, sink).is_some()
    }
}
