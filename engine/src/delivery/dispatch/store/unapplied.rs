//! The attempt counts that wait in the store's queue. A retry can begin before the store has applied the
//! failure that caused it.

use std::collections::VecDeque;

use ankusa_wal::{Delivery, DeliveryState, Seq, SinkNo};

use crate::delivery::dispatch::queue::row_key::RowKey;

/// It has about as many entries as the store's queue, at most.
#[derive(Default)]
pub(crate) struct Unapplied {
    attempts: foldhash::HashMap<RowKey, u16>,
    order: VecDeque<RowKey>,
}

impl Unapplied {
    pub(crate) fn attempts(&self, seq: Seq, sink: SinkNo) -> Option<u16> {
        self.attempts.get(&RowKey { seq, sink }).copied()
    }

    /// Notes a queued outcome, and forgets those that are applied. `stored` returns the count of a due row.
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
