//! Counts the unfinished deliveries of each sink. Derived from the rows and never stored.

use super::rows::{RowFields, RowTag};
use super::{State, tally};
use crate::format::mismatch;
use crate::ids::SinkNo;

const REPEATED_FAILURES_MIN: u16 = 3;

/// The unfinished deliveries of one sink in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SinkCounts {
    /// Deliveries that are due now or later, including those in progress.
    pub waiting: u64,
    /// Dead letters that the sink was owed.
    pub failed: u64,
    /// Dead letters that keep a [mismatch](crate::format::mismatch).
    pub mismatches: u64,
}

impl SinkCounts {
    /// The dead letters of both kinds.
    pub fn dead_letters(self) -> u64 {
        self.failed + self.mismatches
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct SinkRows {
    unfinished: SinkCounts,
    /// See [`repeatedly_failed`].
    repeatedly_failed: u64,
    /// The rows of live hooks, including finished rows.
    pub(super) rows: u64,
}

impl State {
    /// The unfinished deliveries of `sink`. Takes constant time.
    pub fn sink_counts(&self, sink: SinkNo) -> SinkCounts {
        self.by_sink
            .get(usize::from(sink.0))
            .map(|sink| sink.unfinished)
            .unwrap_or_default()
    }

    pub(super) fn count_for_sink(&mut self, row: RowFields, change: i64) {
        let index = usize::from(row.sink.0);
        if self.by_sink.len() <= index {
            self.by_sink.resize(index + 1, SinkRows::default());
        }
        let sink = &mut self.by_sink[index];
        sink.rows = sink.rows.saturating_add_signed(change);
        if row.attempts >= REPEATED_FAILURES_MIN && row.tag == RowTag::Due {
            sink.repeatedly_failed = sink.repeatedly_failed.saturating_add_signed(change);
        }
        let count = match row.tag {
            RowTag::Due => &mut sink.unfinished.waiting,
            RowTag::Dead if row.dead_reason() == mismatch::DEAD_REASON => {
                self.count_mismatch(row.slot, change);
                &mut self.by_sink[index].unfinished.mismatches
            }
            RowTag::Dead => &mut sink.unfinished.failed,
            RowTag::Finished => return,
        };
        *count = count.saturating_add_signed(change);
        let counter = if row.tag == RowTag::Due {
            tally::WAITING
        } else {
            tally::DEAD
        };
        self.tally
            .count_live(self.hooks.at(row.slot).id, row.sink, counter, change);
    }

    /// The number of waiting deliveries of `sink` that have failed at least three times. Takes constant time.
    pub fn repeatedly_failed(&self, sink: SinkNo) -> u64 {
        let rows = self.by_sink.get(usize::from(sink.0));
        rows.map_or(0, |rows| rows.repeatedly_failed)
    }
}
