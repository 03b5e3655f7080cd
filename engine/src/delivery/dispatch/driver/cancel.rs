//! Turns waiting deliveries into dead letters at an operator's request. Runs on the shard's core.

use ankusa_wal::state::RowState;

use super::*;
use crate::delivery::dispatch::retry::dead_code::CANCELLED;

/// What has become of a delivery that was to be cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cancelled {
    /// Its dead letter is in the store's queue.
    Now,
    /// It is in flight or leased, and becomes a dead letter unless that attempt succeeds.
    AfterAttempt,
    /// Nothing was changed: it is not scheduled yet, its outcome is not applied yet, or the store's queue is full.
    NotYet,
    /// It no longer waits.
    AlreadyEnded,
}

#[derive(Default)]
pub(super) struct Cancellations {
    /// The rows that must not be retried. The limits on attempts and leases bound their number.
    pub(super) running: BTreeSet<(Seq, SinkNo)>,
    /// The rows that the store may still show as due. Their groups must neither schedule them nor let them
    /// supersede others. The store's queue bounds their number.
    pub(super) unapplied: BTreeSet<(Seq, SinkNo)>,
}

impl<B: Backlog + 'static> Dispatch<B> {
    pub(crate) fn cancel(&self, seq: Seq, sink: SinkNo) -> Cancelled {
        let inner = &self.inner;
        let Some((row, RowState::Due { .. })) = inner.row_state(seq, sink) else {
            return Cancelled::AlreadyEnded;
        };
        let is_leased = inner.leases.borrow().get(sink, row, seq).is_some();
        if is_leased || inner.scheduler.borrow().is_in_flight(row) {
            inner.cancellations.borrow_mut().running.insert((seq, sink));
            return Cancelled::AfterAttempt;
        }
        match inner.backlog.has_room() && inner.cancel_row(row, seq, sink) {
            true => Cancelled::Now,
            false => Cancelled::NotYet,
        }
    }

    /// Forgets the cancellations that the store has applied, and returns whether that was all of them.
    pub(crate) fn are_cancellations_applied(&self, state: &ankusa_wal::State) -> bool {
        let unapplied = &mut self.inner.cancellations.borrow_mut().unapplied;
        unapplied.retain(|(seq, sink)| {
            let row = state.row_of(*seq, *sink);
            row.is_some_and(|row| matches!(state.row(row).state, RowState::Due { .. }))
        });
        unapplied.is_empty()
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Whether an operator has cancelled a row during the attempt that now ends.
    pub(super) fn take_cancellation(&self, seq: Seq, sink: SinkNo) -> bool {
        let running = &mut self.cancellations.borrow_mut().running;
        !running.is_empty() && running.remove(&(seq, sink))
    }

    /// Call it when a row has been scheduled again after an attempt.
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
            .unapplied
            .insert((seq, sink));
        self.metrics.dead_lettered(self.label(sink));
        let attempts = self.attempts_of(row);
        self.write(
            row,
            sink,
            attempts,
            DeliveryState::Dead,
            self.host.wall_ms(),
            CANCELLED,
        );
        self.wake();
        true
    }
}
