//! Ends the waits that an outage has caused, once the sink is back. `outage` has the rules.

use ankusa_wal::SinkNo;

use super::{BreakerState, Outcome, Place, RowId, Rows, Scheduler, Verdict};
use crate::delivery::dispatch::{Probe, ProbeResult};

impl Scheduler {
    /// Records a finished attempt. `before` is the state of the breaker before it was finished. Returns true if
    /// the caller must start a task that watches the outage.
    pub(crate) fn note_attempt(
        &mut self,
        row: RowId,
        sink: SinkNo,
        outcome: Outcome,
        verdict: Verdict,
        before: BreakerState,
    ) -> bool {
        if matches!(outcome, Outcome::NotMade { .. }) {
            return false;
        }
        let lane = self.lanes.get_mut(sink);
        let is_retried = matches!(verdict, Verdict::RetryIn { .. });
        lane.outage.note_attempt(row, outcome, is_retried);
        if let Some((probe, cause)) =
            Probe::after(outcome, &lane.persistence).zip(outcome.failure())
        {
            let has_opened = before == BreakerState::Closed && lane.gate.state() != before;
            lane.outage
                .note_failure(is_retried.then_some(row), cause, probe, has_opened);
        }
        lane.outage.needs_task() && !std::mem::replace(&mut lane.outage.has_task, true)
    }

    /// Returns false if the task must end.
    pub(crate) fn keeps_watching(&mut self, sink: SinkNo) -> bool {
        let outage = &mut self.lanes.get_mut(sink).outage;
        outage.has_task = outage.needs_task();
        outage.has_task
    }

    /// Makes the rows due whose attempts are used up, if a delivery has succeeded on any shard. Returns whether
    /// there were any.
    pub(crate) fn release_suspended(
        &mut self,
        sink: SinkNo,
        now_ms: u64,
        rows: &impl Rows,
    ) -> bool {
        let lane = self.lanes.get_mut(sink);
        if lane.outage.suspended.is_empty()
            || lane
                .gate
                .health
                .results
                .outage_ms(lane.retry().max_ms, now_ms)
                .is_some()
        {
            return false;
        }
        for row in std::mem::take(&mut lane.outage.suspended) {
            if self.is_delayed(row, sink, rows) {
                self.end_delay(row, sink, now_ms, rows);
            }
        }
        true
    }

    pub(crate) fn begin_probe(&mut self, sink: SinkNo, rows: &impl Rows) -> Option<Probe> {
        let lane = self.lanes.get_mut(sink);
        if !lane.persistence.is_probed {
            lane.outage.stop_probes();
        }
        let is_open = lane.gate.state() != BreakerState::Closed;
        let probe = lane
            .outage
            .begin_probe(is_open, |row| is_due(row, sink, rows));
        probe.filter(|_| !lane.is_held())
    }

    /// If the sink is back, makes its rows due, lets the breaker of every shard try one, and returns true. Only
    /// a delivery closes the breaker.
    pub(crate) fn end_probe(
        &mut self,
        sink: SinkNo,
        result: ProbeResult,
        now_ms: u64,
        rows: &impl Rows,
    ) -> bool {
        let lane = self.lanes.get_mut(sink);
        let Some(recovery) = lane.outage.end_probe(result) else {
            return false;
        };
        lane.outage.prune(|row| is_due(row, sink, rows));
        lane.gate.health.note_reconnect();
        let is_adopted = lane.persistence.handler.is_adopted;
        // The pacer takes a proxy's 503 for overload, and has spaced the attempts.
        if is_adopted && recovery.is_untried && lane.gate.health.pacer.is_active() {
            self.ramp(sink, now_ms);
        }
        self.sync(sink, now_ms);
        for row in recovery.rows {
            if self.is_delayed(row, sink, rows)
                && (!is_adopted || self.lanes.get_mut(sink).outage.allow_early(row))
            {
                self.end_delay(row, sink, now_ms, rows);
            }
        }
        true
    }

    fn is_delayed(&self, row: RowId, sink: SinkNo, rows: &impl Rows) -> bool {
        is_due(row, sink, rows)
            && self
                .links
                .find(row.0)
                .is_some_and(|at| matches!(at.place, Place::Timer { .. }))
    }

    fn end_delay(&mut self, row: RowId, sink: SinkNo, now_ms: u64, rows: &impl Rows) {
        self.remove(&[(row, sink)]);
        self.add(row, 0, now_ms, rows);
    }
}

fn is_due(row: RowId, sink: SinkNo, rows: &impl Rows) -> bool {
    rows.facts(row).is_some_and(|facts| facts.sink == sink)
}
