//! Ends the retry delays that an outage has caused, once the sink is back.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard. A
//! *sign of recovery* is a successful *probe*, which is a connection without a request, or a hook that
//! an adopted handler accepts after several have failed.
//!
//! Each lane has an `Outage`, which decides which of its failed rows wait for a sign of recovery,
//! and which rows a sign releases. This file feeds it the results of attempts and probes, and moves
//! the released rows from the timer wheel into the lane.
//!
//! Invariant: at most one task watches a lane for such a sign, and one does so while a row or the
//! breaker waits for it. Runs on the shard's core.

use std::collections::BTreeSet;

use ankusa_wal::SinkNo;

use super::{BreakerState, Place, RowId, Rows, Scheduler};
use crate::dispatch::outcome::{AttemptOutcome, Attempted, Blame, Probe};
use crate::dispatch::retry::decide::is_scarce;
use crate::dispatch::retry::verdict::Verdict;

impl Scheduler {
    /// Records a finished attempt. Returns true if the caller must start a task that watches the outage.
    pub(crate) fn note_attempt(
        &mut self,
        row: RowId,
        sink: SinkNo,
        outcome: AttemptOutcome,
        verdict: Verdict,
    ) -> bool {
        let lane = self.lanes.get_mut(sink);
        let shared = &lane.gate.health.results.failures;
        match Attempted::of(outcome) {
            Attempted::Unsent { .. } => return false,
            Attempted::Delivered => lane.outage.note_success(row, shared),
            Attempted::Failed(failure) => {
                lane.outage
                    .note_failure(row, failure, &lane.retry_options, shared);
                let attempts_max = lane.retry().attempts_max;
                let is_error = failure.meaning.blame == Blame::Error;
                match verdict {
                    // After a 500, the hook itself is probably at fault. In the second half of its
                    // attempts, it therefore keeps its delay, so that it does not use up its last
                    // attempts sooner.
                    Verdict::RetryIn { attempts, .. }
                        if is_error && is_scarce(attempts + 1, attempts_max) =>
                    {
                        lane.outage.keep_delay(row)
                    }
                    Verdict::RetryIn { .. } => {}
                    _ => lane.outage.forget(row),
                }
            }
        }
        lane.outage.needs_task() && !std::mem::replace(&mut lane.outage.has_task, true)
    }

    /// Whether the task that watches the outage is still needed. If not, it must end.
    pub(crate) fn keeps_watching(&mut self, sink: SinkNo, rows: &impl Rows) -> bool {
        let lane = self.lanes.get_mut(sink);
        let is_probed = lane.retry_options.is_probed;
        let is_open = lane.gate.state() != BreakerState::Closed;
        lane.outage.end_if_idle(is_probed && is_open, |row| {
            is_probed && is_due(row, sink, rows)
        });
        lane.outage.has_task = lane.outage.needs_task();
        lane.outage.has_task
    }

    /// Whether the task should try a connection without a request. It does not while the sink is
    /// paused.
    pub(crate) fn needs_probe(&mut self, sink: SinkNo) -> bool {
        let lane = self.lanes.get_mut(sink);
        lane.outage.probe != Probe::No && !lane.is_held()
    }

    /// Records the result of a probe. If it shows the end of an outage, the breaker of every shard
    /// tries a hook at once. The probe itself does not close the breaker.
    pub(crate) fn note_probe(&mut self, sink: SinkNo, has_connected: bool, now_ms: u64) {
        let lane = self.lanes.get_mut(sink);
        if lane.outage.note_probe(has_connected) {
            lane.gate.health.note_reconnect();
            self.sync(sink, now_ms);
        }
    }

    /// Whether an attempt of this shard has ended an outage, so that [`Scheduler::take_recovered`] has rows.
    pub(crate) fn has_recovered(&mut self, sink: SinkNo) -> bool {
        !self.lanes.get_mut(sink).outage.recovered.is_empty()
    }

    /// The rows whose delay must end, because the sink is back. Pass them to [`Scheduler::end_delays`].
    pub(crate) fn take_recovered(
        &mut self,
        sink: SinkNo,
        now_ms: u64,
        rows: &impl Rows,
    ) -> Vec<RowId> {
        self.sync(sink, now_ms);
        let lane = self.lanes.get_mut(sink);
        lane.outage.follow(&lane.gate.health.results.failures);
        let is_failing = lane
            .gate
            .health
            .results
            .outage_ms(lane.retry().max_ms, now_ms)
            .is_some();
        let place = |row: &RowId| {
            let position = self.links.find(row.0)?;
            is_due(*row, sink, rows).then_some(position.place)
        };
        let is_delayed = |row: &RowId| matches!(place(row), Some(Place::Timer { .. }));
        let is_closed = lane.gate.state() == BreakerState::Closed;
        let outage = &mut lane.outage;
        // Some recovered rows are due already, and only the breaker has held them. They are
        // returned too, so that the caller can sort them in among the others.
        let (held, mut recovered): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut outage.recovered)
                .into_iter()
                .partition(|row| is_closed && matches!(place(row), Some(Place::Ready { .. })));
        recovered.retain(is_delayed);
        // A hook that crashes the handler causes an outage each time, so each gets only a few early
        // retries.
        if lane.retry_options.handler.is_adopted && !recovered.is_empty() {
            outage.prune(|row| is_due(row, sink, rows));
            recovered.retain(|row| outage.allow_early(*row));
        }
        // A *suspended* row has used all its attempts, and was kept from becoming a dead letter only by
        // the outage.
        if !is_failing {
            recovered.extend(outage.take_suspended().into_iter().filter(is_delayed));
        }
        held.into_iter().chain(recovered).collect()
    }

    /// Makes the rows ready. A lane normally queues rows by their number of failed attempts, but these
    /// all join one queue, so that they start in this order.
    pub(crate) fn end_delays(&mut self, sink: SinkNo, delayed: &[RowId], rows: &impl Rows) {
        for &row in delayed {
            let removed = self.remove(&[(row, sink)]);
            assert_eq!(removed, [row], "a recovered row is scheduled");
            let bucket = self.bucket(row, sink, rows);
            self.enqueue(row, sink, 1, bucket);
        }
    }
}

fn is_due(row: RowId, sink: SinkNo, rows: &impl Rows) -> bool {
    rows.facts(row).is_some_and(|facts| facts.sink == sink)
}
