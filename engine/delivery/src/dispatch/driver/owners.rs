//! Lets the simulation, a test that runs whole nodes, check that each due row has exactly one owner.
//!
//! A row without an owner is not delivered until a restart. A row with two can be sent twice at once,
//! or out of order. The owner is derived from the components, because a stored copy could disagree
//! with them.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A row's *owner* is the component that is
//! responsible for its next step: the scheduler, its group (with `debounce` or `ordered`), the lease of
//! a consumer that has pulled it, or the list of unscheduled rows. The check changes nothing, and runs
//! on the shard's core.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get its row IDs, but
//! never its seq.

use ankusa_wal::state::RowId;
use ankusa_wal::{Seq, SinkNo};

use super::Dispatch;
use crate::dispatch::queue::row_key::RowKey;
use crate::dispatch::store::backlog::Backlog;

/// What is responsible for the next step of a due row.
enum RowOwner {
    /// A consumer of a pull sink has received the hook.
    Lease,
    /// The row is ready, waits for its due time, or is in flight.
    Scheduler,
    /// The row waits for `debounce` or `ordered`.
    Group,
    /// The dispatcher has not started, or has yet to scan or schedule the row.
    Unscheduled,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// A row has no owner from the end of its attempt until the store has applied the result. The result
    /// waits for a commit group in that time, and the store still shows the row as due. The caller must
    /// allow for that.
    pub fn has_one_owner(&self, row: RowId, seq: Seq, sink: SinkNo) -> bool {
        let scheduler = self.inner.scheduler.borrow();
        match self.first_owner(row, seq, sink) {
            None => false,
            Some(RowOwner::Lease) => !scheduler.has(row),
            // The attempt of an erased hook keeps its row ID in flight, and a new row may have that ID by now.
            Some(RowOwner::Scheduler) => {
                self.group_wait(seq, sink).is_none() || scheduler.is_in_flight(row)
            }
            Some(RowOwner::Group | RowOwner::Unscheduled) => true,
        }
    }

    fn first_owner(&self, row: RowId, seq: Seq, sink: SinkNo) -> Option<RowOwner> {
        let inner = &self.inner;
        if inner.leases.borrow().get(sink, row, seq).is_some() {
            Some(RowOwner::Lease)
        } else if inner.scheduler.borrow().has(row) {
            Some(RowOwner::Scheduler)
        } else if !inner.run_state.is_started()
            || inner.unscheduled.borrow().may_contain(RowKey { seq, sink })
        {
            Some(RowOwner::Unscheduled)
        } else {
            self.group_wait(seq, sink).map(|_| RowOwner::Group)
        }
    }
}
