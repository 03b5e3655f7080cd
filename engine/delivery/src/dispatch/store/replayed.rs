//! Tracks the rows that a replay made due, so that their deliveries carry the id of the replay job.
//! A row is *due* until it is finished or a dead letter.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! The map is in memory and has a size limit. After a restart, or beyond the limit, a row is still delivered,
//! but without the id. Runs on the shard's core.

use std::cell::RefCell;
use std::collections::HashMap;

use ankusa_wal::{Seq, SinkNo};

use crate::ReplayId;
use crate::dispatch::queue::row_key::RowKey;

/// Limit on the number of tracked rows.
const ROWS_MAX: usize = 1 << 16;

/// The replay id of each replayed row.
#[derive(Debug, Default)]
pub(crate) struct Replayed(RefCell<HashMap<RowKey, ReplayId>>);

impl Replayed {
    /// Records that `replay` made the row due again.
    pub(crate) fn note(&self, seq: Seq, sink: SinkNo, replay: ReplayId) {
        let mut rows = self.0.borrow_mut();
        if rows.len() < ROWS_MAX || rows.contains_key(&RowKey { seq, sink }) {
            rows.insert(RowKey { seq, sink }, replay);
        }
    }

    /// The replay that made the row due again.
    pub(crate) fn of(&self, seq: Seq, sink: SinkNo) -> Option<ReplayId> {
        let rows = self.0.borrow();
        // Every delivery calls this and the map is nearly always empty, so avoid hashing.
        (!rows.is_empty()).then(|| rows.get(&RowKey { seq, sink }).copied())?
    }

    /// Removes a row that is no longer due.
    pub(crate) fn forget(&self, seq: Seq, sink: SinkNo) {
        let mut rows = self.0.borrow_mut();
        if !rows.is_empty() {
            rows.remove(&RowKey { seq, sink });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_beyond_the_bound_are_not_remembered_and_make_room_when_they_end() {
        let replayed = Replayed::default();
        for seq in 0..=ROWS_MAX as u64 {
            replayed.note(Seq(seq), SinkNo(1), ReplayId(7));
        }
        assert_eq!(replayed.of(Seq(0), SinkNo(1)), Some(ReplayId(7)));
        assert_eq!(replayed.of(Seq(0), SinkNo(2)), None);
        assert_eq!(replayed.of(Seq(ROWS_MAX as u64), SinkNo(1)), None);
        replayed.forget(Seq(0), SinkNo(1));
        assert_eq!(replayed.of(Seq(0), SinkNo(1)), None);
        replayed.note(Seq(ROWS_MAX as u64), SinkNo(1), ReplayId(8));
        assert_eq!(
            replayed.of(Seq(ROWS_MAX as u64), SinkNo(1)),
            Some(ReplayId(8))
        );
    }
}
