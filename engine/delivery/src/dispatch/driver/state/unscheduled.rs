//! The rows that are due in the store, but that the dispatcher has not scheduled yet.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A *slice* is the limited amount of work that a
//! task does before it lets other tasks run. The *store's queue* has the records that wait for a commit
//! group, and that the index does not show yet.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get its row IDs, but
//! never its seq.
//!
//! The commit task and the replay jobs only *report* a hook or a row, that is, add it here, which is
//! cheap. The dispatcher's task later takes the rows out, a slice at a time. It takes one item per
//! call, because scheduling a row can configure its sink, and that can add rows here.
//!
//! Invariant: the *startup scan*, which finds the due rows that were in the store already, skips every
//! hook that was reported since the scan began. Otherwise this could happen:
//!
//! 1. Recovery stores hook 7 and reports it, before the scan has reached it.
//! 2. The dispatcher delivers the hook, and puts the result into the store's queue.
//! 3. The scan reaches hook 7. The result is not applied yet, so the hook looks due, and it is
//!    delivered again.
//!
//! Runs on the shard's core.

use std::collections::VecDeque;

use ankusa_wal::state::SeqSet;
use ankusa_wal::{Seq, SinkNo};

use super::batching::Batching;
use crate::dispatch::queue::row_key::RowKey;

/// How the dispatcher has learned of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// This process has just accepted its hook, or released it from quarantine.
    New,
    /// A replay, a rescue or the recovery has just stored its hook.
    Copied,
    /// It was in the store already.
    Stored,
}

/// A hook all of whose due rows must be scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedHook {
    pub(crate) seq: Seq,
    pub(crate) arrival: Arrival,
}

/// The reported hooks from `first` to `last`, inclusive. It is never empty.
struct SeqRange {
    first: Seq,
    last: Seq,
    arrival: Arrival,
}

impl SeqRange {
    fn of_one(seq: Seq, arrival: Arrival) -> SeqRange {
        SeqRange {
            first: seq,
            last: seq,
            arrival,
        }
    }

    /// Whether these hooks may be scheduled now. New hooks wait a few milliseconds, so that they start
    /// together as a *batch*. Others do not wait.
    fn is_due(&self, is_batch_due: bool) -> bool {
        is_batch_due || self.arrival != Arrival::New
    }
}

/// The rows that were waiting in their groups when a reload changed or removed the sink's `debounce` or `ordered`.
struct UngroupedRows {
    sink: SinkNo,
    /// The iterator also frees the memory of the groups, piece by piece. It yields `None` for a step
    /// that has done only that.
    seqs: Box<dyn Iterator<Item = Option<Seq>>>,
}

/// The startup scan, while it runs.
struct Scan {
    /// The scan covers the hooks below this seq.
    end: Seq,
    /// The hooks below `end` that were reported since the scan began.
    skips: SeqSet,
}

#[derive(Default)]
pub(crate) struct Unscheduled {
    /// Whole hooks, in the order of their reports. Adjacent ranges are merged, so the queue stays short
    /// even if it is not drained for a long time.
    reported: VecDeque<SeqRange>,
    batching: Batching,
    /// Single rows, which are scheduled without the other rows of their hook.
    requeued: VecDeque<RowKey>,
    ungrouped: VecDeque<UngroupedRows>,
    scan: Option<Scan>,
}

impl Unscheduled {
    /// Begins the scan of the hooks below `end`. It will find the hooks that were reported so far, so
    /// those reports are dropped.
    pub(crate) fn begin_scan(&mut self, end: Seq) {
        assert!(
            self.scan.is_none(),
            "a second scan would drop the reports of hooks that the first one skips"
        );
        self.reported.clear();
        let skips = SeqSet::new();
        self.scan = Some(Scan { end, skips });
    }

    pub(crate) fn end_scan(&mut self) {
        self.scan = None;
    }

    pub(crate) fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    /// Whether the scan must leave this hook out, because it was reported.
    pub(crate) fn is_skipped_by_scan(&self, seq: Seq) -> bool {
        self.scan
            .as_ref()
            .is_some_and(|scan| scan.skips.contains(seq))
    }

    /// Adds a hook that this process has just accepted. If its request `is_awaited`, that is, waits for
    /// the delivery, the batch starts at once. Returns whether the dispatcher must be woken.
    #[inline]
    pub(crate) fn report_new(&mut self, seq: Seq, is_awaited: bool) -> bool {
        self.report(seq, Arrival::New);
        if is_awaited {
            self.batching.fill();
        }
        self.batching.add()
    }

    /// Adds a hook that a replay, a rescue or the recovery has stored.
    pub(crate) fn report_copied(&mut self, seq: Seq) {
        self.report(seq, Arrival::Copied);
    }

    #[inline]
    fn report(&mut self, seq: Seq, arrival: Arrival) {
        if let Some(scan) = &mut self.scan
            && seq < scan.end
        {
            scan.skips.insert(seq);
        }
        match self.reported.back_mut() {
            Some(range) if range.last.next() == seq && range.arrival == arrival => range.last = seq,
            _ => self.reported.push_back(SeqRange::of_one(seq, arrival)),
        }
    }

    /// Adds a hook again. The scheduler may have ignored its first report, because the attempt of an erased hook with
    /// the same row ID was still in flight. The header of `driver::finish` has an example.
    pub(crate) fn report_again(&mut self, seq: Seq) {
        self.reported
            .push_back(SeqRange::of_one(seq, Arrival::Copied));
    }

    /// Makes the new hooks start without waiting for further ones.
    pub(crate) fn fill_batch(&mut self) {
        self.batching.fill();
    }

    /// When the new hooks start, if there are any.
    pub(crate) fn batch_due_ms(&self) -> Option<u64> {
        self.batching.due_ms()
    }

    /// Ends the batch of new hooks if it is due. Pass the result to [`Unscheduled::pop_hook`].
    pub(crate) fn take_batch_if_due(&mut self, now_ms: u64) -> bool {
        self.batching.take_if_due(now_ms)
    }

    /// Takes the hook that was reported first, unless it is new and must wait for its batch.
    #[inline]
    pub(crate) fn pop_hook(&mut self, is_batch_due: bool) -> Option<ReportedHook> {
        let range = self.reported.front_mut()?;
        if !range.is_due(is_batch_due) {
            return None;
        }
        let hook = ReportedHook {
            seq: range.first,
            arrival: range.arrival,
        };
        range.first = range.first.next();
        if range.first > range.last {
            self.reported.pop_front();
        }
        Some(hook)
    }

    /// Adds a single row.
    pub(crate) fn requeue(&mut self, row: RowKey) {
        self.requeued.push_back(row);
    }

    /// Takes the single row that was added first.
    pub(crate) fn pop_row(&mut self) -> Option<RowKey> {
        self.requeued.pop_front()
    }

    /// Adds the rows of a sink whose groups a reload has dissolved.
    pub(crate) fn add_ungrouped(
        &mut self,
        sink: SinkNo,
        seqs: impl Iterator<Item = Option<Seq>> + 'static,
    ) {
        let seqs = Box::new(seqs);
        self.ungrouped.push_back(UngroupedRows { sink, seqs });
    }

    /// Passes up to `count` ungrouped rows on to [`Unscheduled::pop_row`]. Returns true if more may remain.
    pub(crate) fn requeue_ungrouped(&mut self, count: u32) -> bool {
        for _ in 0..count {
            let Some(rows) = self.ungrouped.front_mut() else {
                return false;
            };
            let sink = rows.sink;
            match rows.seqs.next() {
                Some(seq) => self.requeued.extend(seq.map(|seq| RowKey { seq, sink })),
                None => drop(self.ungrouped.pop_front()),
            }
        }
        true
    }

    pub(crate) fn has_ungrouped(&self) -> bool {
        !self.ungrouped.is_empty()
    }

    /// Whether [`Unscheduled::pop_hook`] or [`Unscheduled::pop_row`] would return something.
    pub(crate) fn has_due(&self, is_batch_due: bool) -> bool {
        self.reported
            .front()
            .is_some_and(|range| range.is_due(is_batch_due))
            || !self.requeued.is_empty()
    }

    /// Whether a single row, or a hook below `end`, waits here.
    pub(crate) fn has_row_or_hook_below(&self, end: Seq) -> bool {
        !self.requeued.is_empty() || self.reported.iter().any(|range| range.first < end)
    }

    pub(crate) fn has_hook(&self, seq: Seq) -> bool {
        self.reported
            .iter()
            .any(|range| (range.first..=range.last).contains(&seq))
    }

    /// The waiting hook that was reported last.
    pub(crate) fn last_hook(&self) -> Option<Seq> {
        self.reported.back().map(|range| range.last)
    }

    /// The first of the waiting hooks that are [`Arrival::New`].
    pub(crate) fn first_new_hook(&self) -> Option<Seq> {
        let range = self
            .reported
            .iter()
            .find(|range| range.arrival == Arrival::New)?;
        Some(range.first)
    }

    /// Whether the row may be here, or may still be found by the scan.
    pub(crate) fn may_contain(&self, row: RowKey) -> bool {
        self.is_scanning()
            || self.has_hook(row.seq)
            || self.ungrouped.iter().any(|rows| rows.sink == row.sink)
            || self.requeued.contains(&row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pop_all(unscheduled: &mut Unscheduled, is_batch_due: bool) -> Vec<u64> {
        let hooks = std::iter::from_fn(|| unscheduled.pop_hook(is_batch_due));
        hooks.map(|hook| hook.seq.0).collect()
    }

    #[test]
    fn each_stored_hook_is_either_scanned_or_reported() {
        let mut unscheduled = Unscheduled::default();
        unscheduled.report_copied(Seq(1));
        unscheduled.begin_scan(Seq(5));
        unscheduled.report_copied(Seq(2));
        unscheduled.report_new(Seq(4), false);
        let scanned = (1..5).filter(|seq| !unscheduled.is_skipped_by_scan(Seq(*seq)));
        assert_eq!(Vec::from_iter(scanned), [1, 3]);
        assert_eq!(pop_all(&mut unscheduled, true), [2, 4]);
    }

    #[test]
    #[should_panic(expected = "a second scan would drop the reports")]
    fn a_second_scan_is_refused() {
        let mut unscheduled = Unscheduled::default();
        unscheduled.begin_scan(Seq(5));
        unscheduled.begin_scan(Seq(5));
    }

    #[test]
    fn hooks_keep_their_order_and_only_new_ones_wait_for_the_batch() {
        let mut unscheduled = Unscheduled::default();
        unscheduled.report_copied(Seq(1));
        unscheduled.report_copied(Seq(2));
        unscheduled.report_new(Seq(3), false);
        unscheduled.report_new(Seq(4), false);
        unscheduled.report_copied(Seq(5));
        assert_eq!(pop_all(&mut unscheduled, false), [1, 2]);
        assert!(!unscheduled.has_due(false));
        assert_eq!(pop_all(&mut unscheduled, true), [3, 4, 5]);
    }
}
