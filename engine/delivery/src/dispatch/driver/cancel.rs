//! Turns waiting deliveries into dead letters at an operator's request.
//!
//! A *row* is the delivery of one hook to one sink. Its *owner* is the component that is responsible for
//! its next step: the scheduler, its group, a pull sink's lease, or the list of unscheduled rows. The
//! *store's queue* has the records that wait for a commit group, and that the index does not show yet.
//! The store *applies* a record when it puts it into a group. A *pull sink* is one whose consumers fetch
//! its hooks. A fetched hook is *leased*: no other consumer gets it for a time.
//!
//! Invariant: a row becomes a dead letter here only after it has been taken from its owner. A row that
//! is in flight, or leased to a consumer of a pull sink, cannot be taken, so it is cancelled when its
//! attempt fails. If that attempt succeeds, the hook counts as delivered.
//!
//! Runs on the shard's core.

use ankusa_wal::state::{RowId, RowState};
use ankusa_wal::{Seq, SinkNo, State};

use super::{Dispatch, Dispatcher};
use crate::dispatch::queue::row_key::RowKey;
use crate::dispatch::retry::dead_code::CANCELLED;
use crate::dispatch::store::backlog::Backlog;

/// What has become of a delivery that was to be cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancelled {
    /// Its dead letter is in the store's queue.
    Now,
    /// It is in flight or leased, and becomes a dead letter unless that attempt succeeds.
    AfterAttempt,
    /// Nothing was changed, and the caller may try again. The row is not scheduled yet, the result of
    /// its last attempt is not applied yet, or the store's queue is more than half full. The other half
    /// is kept for the results of attempts in flight.
    NotYet,
    /// It is finished or a dead letter already.
    AlreadyEnded,
}

impl<B: Backlog + 'static> Dispatch<B> {
    pub fn cancel(&self, seq: Seq, sink: SinkNo) -> Cancelled {
        let inner = &self.inner;
        let Some((row, RowState::Due { .. })) = inner.row_state(seq, sink) else {
            return Cancelled::AlreadyEnded;
        };
        let is_leased = inner.leases.borrow().get(sink, row, seq).is_some();
        if is_leased || inner.scheduler.borrow().is_in_flight(row) {
            inner
                .cancellations
                .borrow_mut()
                .request_after_attempt(RowKey { seq, sink });
            return Cancelled::AfterAttempt;
        }
        match inner.backlog.has_room() && inner.cancel_row(row, seq, sink) {
            true => Cancelled::Now,
            false => Cancelled::NotYet,
        }
    }

    /// Forgets the cancellations that the store has applied, and returns whether that was all of them.
    pub fn are_cancellations_applied(&self, state: &State) -> bool {
        self.inner.cancellations.borrow_mut().forget_applied(|key| {
            let row = state.row_of(key.seq, key.sink);
            row.is_some_and(|row| matches!(state.row(row).state, RowState::Due { .. }))
        })
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// A row and its state in the store. A cancelled row is dead even before the store has applied that.
    pub(super) fn row_state(&self, seq: Seq, sink: SinkNo) -> Option<(RowId, RowState)> {
        let is_cancelled = self
            .cancellations
            .borrow()
            .is_unapplied(RowKey { seq, sink });
        self.backlog.with_state(|state| {
            let row = state.row_of(seq, sink)?;
            let row_state = match state.row(row).state {
                RowState::Due { .. } if is_cancelled => RowState::Failed {
                    at_s: 0,
                    reason: CANCELLED,
                },
                stored => stored,
            };
            Some((row, row_state))
        })
    }

    /// Returns whether an operator has cancelled the row during the attempt that now ends, and forgets that.
    pub(super) fn take_cancellation(&self, seq: Seq, sink: SinkNo) -> bool {
        self.cancellations
            .borrow_mut()
            .take_request(RowKey { seq, sink })
    }

    /// Cancels a row that was cancelled during its attempt. Call it once the row has been scheduled again,
    /// because it must be taken from an owner.
    pub(super) fn cancel_if_requested(&self, row: RowId, sink: SinkNo) {
        if let Some(seq) = self.backlog.seq_of(row)
            && self.take_cancellation(seq, sink)
        {
            self.cancel_row(row, seq, sink);
        }
    }

    /// Returns false if neither the scheduler nor a group has the row.
    fn cancel_row(&self, row: RowId, seq: Seq, sink: SinkNo) -> bool {
        let mut is_taken = !self
            .scheduler
            .borrow_mut()
            .remove(&[(row, sink)])
            .is_empty();
        if let Some(sequenced) = self.sequence(sink) {
            sequenced.change(|sequence| is_taken |= sequence.withdraw(seq));
        }
        if !is_taken {
            return false;
        }
        drop(self.take_waiter(Some(seq), sink));
        self.cancellations
            .borrow_mut()
            .note_unapplied(RowKey { seq, sink });
        self.store_dead_letter(row, sink, self.attempts_of(row), CANCELLED);
        self.wake();
        true
    }
}
