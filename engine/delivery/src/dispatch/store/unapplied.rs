//! The attempt counts of rows whose last failure is still in the store's queue.
//!
//! A *row* is the delivery of one hook to one sink. The *store's queue* has the records that wait for a
//! commit group, and that the index does not show yet.
//!
//! A retry can be due before the store has applied the failure that caused it:
//!
//! 1. The first attempt fails, and the record "1 attempt" is queued.
//! 2. The disk is slow, so the store's index still says "0 attempts" when the retry starts.
//! 3. The retry would count as the first attempt again, and the row could exceed `max_attempts`.
//!
//! `StoreBacklog`, through which the scheduler reads rows, therefore takes a row's count from here
//! if there is one. Runs on the shard's core.

use std::collections::VecDeque;

use ankusa_wal::{Delivery, DeliveryState, Seq, SinkNo};

use crate::dispatch::queue::row_key::RowKey;

/// Each entry stands for a queued record, so the store's queue bounds their number.
#[derive(Default)]
pub(crate) struct Unapplied {
    attempts: foldhash::HashMap<RowKey, u16>,
    /// The keys of `attempts`, oldest first.
    order: VecDeque<RowKey>,
}

impl Unapplied {
    pub(crate) fn attempts(&self, seq: Seq, sink: SinkNo) -> Option<u16> {
        self.attempts.get(&RowKey { seq, sink }).copied()
    }

    /// Notes a result that is being queued, and forgets the oldest counts that the store has
    /// applied. `stored` returns the store's count for a row, unless that row is finished or a dead
    /// letter.
    pub(crate) fn note(
        &mut self,
        delivery: &Delivery,
        stored: impl Fn(Seq, SinkNo) -> Option<u16>,
    ) {
        while let Some(&RowKey { seq, sink }) = self.order.front()
            && stored(seq, sink).is_none_or(|count| Some(count) >= self.attempts(seq, sink))
        {
            self.order.pop_front();
            self.attempts.remove(&RowKey { seq, sink });
        }
        let row = RowKey {
            seq: delivery.seq,
            sink: delivery.sink,
        };
        if delivery.state == DeliveryState::Due {
            self.order.extend(
                self.attempts
                    .insert(row, delivery.attempts)
                    .is_none()
                    .then_some(row),
            );
        } else if !self.attempts.is_empty() {
            self.attempts.remove(&row);
        }
    }
}
