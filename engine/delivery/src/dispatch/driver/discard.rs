//! Ends waiting deliveries of a *pull sink*, whose consumers fetch its hooks, when they have stopped
//! doing so. The caller chooses the hooks that are older than the sink's `discard_after_ms`.
//!
//! A *row* is the delivery of one hook to one sink. The *store's queue* has the records that wait for a
//! commit group, and that the index does not show yet.
//!
//! A discarded row is finished without an attempt, and leaves no dead letter. Its end is a record in
//! the store's queue, so it needs room there. A row is discarded only if it waits in the scheduler, or
//! behind an earlier hook of its group. Runs on the shard's core.

use std::collections::BTreeSet;

use ankusa_wal::state::RowId;
use ankusa_wal::{Seq, SinkNo};

use super::Dispatch;
use crate::dispatch::queue::row_key::RowKey;
use crate::dispatch::store::backlog::Backlog;
use crate::end::End;

struct Candidate {
    seq: Seq,
    row: RowId,
    attempts: u32,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Discards the sink's deliveries of these hooks, and returns their number. It leaves those that are in
    /// flight or not yet scheduled, and those for which the store's queue has no room.
    pub fn discard(&self, sink: SinkNo, seqs: &[Seq]) -> usize {
        let inner = &self.inner;
        let candidate = |&seq: &Seq| {
            let row = inner.backlog.with_state(|state| state.row_of(seq, sink))?;
            let attempts = inner.backlog.facts(row)?.attempts;
            Some(Candidate { seq, row, attempts })
        };
        let candidates = Vec::from_iter(seqs.iter().filter_map(candidate));
        let rows = Vec::from_iter(candidates.iter().map(|candidate| (candidate.row, sink)));
        let removed = BTreeSet::from_iter(inner.scheduler.borrow_mut().remove(&rows));
        let mut count = 0;
        // The newest goes first. Ending the first row of an ordered group would let the next one be
        // scheduled, and this loop would then find it neither in `removed` nor waiting in the group.
        for Candidate { seq, row, attempts } in candidates.into_iter().rev() {
            let waits_in_group = matches!(self.group_wait(seq, sink), Some("earlier_hook"));
            if !removed.contains(&row) && !waits_in_group {
                continue;
            }
            if !inner.backlog.has_room() {
                inner.unscheduled.borrow_mut().requeue(RowKey { seq, sink });
                continue;
            }
            inner.end_row(
                row,
                sink,
                attempts,
                End::Discarded,
                None,
                inner.host.wall_ms(),
            );
            count += 1;
        }
        inner.wake();
        count
    }
}
