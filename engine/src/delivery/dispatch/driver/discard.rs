//! Ends waiting deliveries without an attempt. Runs on the shard's core.

use super::*;

impl<B: Backlog + 'static> Dispatch<B> {
    /// Discards the sink's deliveries of these hooks, and returns their number. It leaves those that are in
    /// flight or not yet scheduled, and those for which the store's queue has no room.
    pub(crate) fn discard(&self, sink: SinkNo, seqs: &[Seq]) -> usize {
        let (inner, mut count) = (&self.inner, 0);
        let due = |seq: &Seq| {
            let row = inner.backlog.with_state(|state| state.row_of(*seq, sink))?;
            Some((*seq, row, inner.backlog.facts(row)?.attempts))
        };
        let due = Vec::from_iter(seqs.iter().filter_map(due));
        let rows = Vec::from_iter(due.iter().map(|(_, row, _)| (*row, sink)));
        let removed = inner.scheduler.borrow_mut().remove(&rows);
        let removed = BTreeSet::from_iter(removed.iter().map(|row| row.0));
        // Newest first, so that no row becomes the first of its ordered group before its own turn here.
        for (seq, row, attempts) in due.into_iter().rev() {
            let waits_in_group = matches!(self.group_wait(seq, sink), Some("earlier_hook"));
            if !removed.contains(&row.0) && !waits_in_group {
                continue;
            }
            if !inner.backlog.has_room() {
                inner.requeued.borrow_mut().push_back((seq, sink));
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
