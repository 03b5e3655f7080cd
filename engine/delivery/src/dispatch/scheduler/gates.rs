//! Keeps the scheduler in step with the lanes' gates, and lets a sink's waiting rows be retried at
//! once.
//!
//! A *gate* is one shard's copy of a sink's health, with the shard's own breaker.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard. A
//! *slice* is the limited amount of work that a task does before it lets other tasks run.
//!
//! A lane's [`Gate`] has its breaker and its `Retry-After` pause. Attempts, the passing of time and
//! other shards all change it.
//!
//! Invariant: the result of an attempt, a timer and the news from other shards reach a gate only
//! through [`Scheduler::change_gate`]. That sets the timer for the end of a wait, and puts the lane
//! back among those that take turns to start rows. A lane would otherwise stay stopped. Runs on the
//! shard's core.

use std::cmp::Reverse;
use std::sync::Arc;

use ankusa_wal::SinkNo;

use super::lanes::LaneState;
use super::{BreakerPolicy, BreakerState, RowId, Rows, Scheduler, Wheel};
use crate::dispatch::health::added_tries;
use crate::dispatch::health::gate::Gate;
use crate::dispatch::health::results::Symptoms;
use crate::dispatch::health::shared::SinkHealth;

/// The rows that [`Scheduler::make_due`] has yet to move. Rows wait for their due time in a timer
/// wheel, which cannot be searched by sink, so the scheduler starts a new wheel, and empties the old
/// one a slice at a time.
#[derive(Default)]
pub(super) struct Expedited {
    /// Replaced wheels that still have rows.
    pub(super) wheels: Vec<Wheel>,
    /// The sinks whose rows become ready. The rows of other sinks move to the current wheel.
    sinks: Vec<SinkNo>,
}

impl Scheduler {
    /// Makes the sink's lane follow `health`, the sink's failures, breaker state and pause, which
    /// all shards share.
    pub(crate) fn share_health(&mut self, sink: SinkNo, health: Arc<SinkHealth>) {
        if !Arc::ptr_eq(self.health(sink), &health) {
            self.attach(sink, health);
        }
    }

    /// Resets the lane of a removed sink, so that another sink can take its number. Returns false if
    /// the sink is still configured, or has rows that are ready or in flight.
    pub(crate) fn forget_sink(&mut self, sink: SinkNo) -> bool {
        if self.sink(sink) == LaneState::Gone && self.sink_load(sink) == (0, 0) {
            self.attach(sink, Arc::default());
            self.lanes.get_mut(sink).pace = Default::default();
            self.set_sink(sink, LaneState::Unknown);
            if let Some(windows) = &mut self.windows {
                windows.forget(sink);
            }
        }
        self.sink(sink) == LaneState::Unknown
    }

    pub(crate) fn health(&mut self, sink: SinkNo) -> &Arc<SinkHealth> {
        &self.lanes.get_mut(sink).gate.health
    }

    /// What `status` reports about the sink. `None` if this shard has not used the sink, and so
    /// does not share its state.
    pub(crate) fn symptoms(&self, sink: SinkNo) -> Option<Symptoms> {
        let lane = self.lanes.get(sink)?;
        matches!(lane.state, LaneState::Live(_)).then(|| lane.gate.health.results.symptoms())
    }

    /// Closes the sink's breaker, ends its `Retry-After` pause, and makes the rows that wait for
    /// their next attempt due. [`Scheduler::advance`] moves the rows.
    pub(crate) fn retry_now(&mut self, sink: SinkNo, now_ms: u64) {
        let health = Arc::clone(self.health(sink));
        health.reset();
        self.restart_pacing(sink, now_ms);
        self.attach(sink, health);
        self.make_due(sink, now_ms);
    }

    /// Makes the sink's rows that wait for their next attempt due.
    pub(crate) fn make_due(&mut self, sink: SinkNo, now_ms: u64) {
        if self.wheel.count() > 0 {
            let old = std::mem::replace(&mut self.wheel, Wheel::new(now_ms));
            self.wheel.id = old.id;
            self.expedited.wheels.push(old);
            // A waiting row records its wheel by this ID, so the new wheel needs one that no other has.
            while self
                .expedited
                .wheels
                .iter()
                .any(|old| old.id == self.wheel.id)
            {
                self.wheel.id = self.wheel.id.wrapping_add(1);
            }
        }
        if !self.expedited.wheels.is_empty() && !self.expedited.sinks.contains(&sink) {
            self.expedited.sinks.push(sink);
        }
    }

    /// The end of the sink's `Retry-After` pause, if one is in force.
    pub(crate) fn paused_until_ms(&self, sink: SinkNo) -> Option<u64> {
        self.lanes.get(sink)?.gate.paused_until_ms()
    }

    /// Whether any breaker is not closed. Another shard may close it without notice, so the caller
    /// must then call [`Scheduler::sync_open_breakers`] periodically.
    pub(crate) fn has_open_breakers(&self) -> bool {
        !self.open_breakers.is_empty()
    }

    pub(crate) fn sync_open_breakers(&mut self, now_ms: u64) {
        for sink in self.open_breakers.clone() {
            self.sync(sink, now_ms);
        }
    }

    /// Applies what other shards recorded about the sink; true if there was anything.
    pub(crate) fn sync(&mut self, sink: SinkNo, now_ms: u64) -> bool {
        let is_outdated = self.lanes.get_mut(sink).gate.is_outdated();
        if is_outdated {
            self.change_gate(sink, now_ms, |_, _| {});
        }
        is_outdated
    }

    /// Applies `change` to the sink's gate, brings the gate up to date with the shared state and the
    /// time, and updates what depends on it.
    pub(super) fn change_gate(
        &mut self,
        sink: SinkNo,
        now_ms: u64,
        change: impl FnOnce(&mut Gate, &BreakerPolicy),
    ) {
        self.now_ms = now_ms;
        let lane = self.lanes.get_mut(sink);
        // *Added tries* are hooks that the breaker sends during its first open period, to notice the
        // end of a short outage.
        let adds_tries =
            lane.retry_options.adds_tries && added_tries::suit(lane.retry().attempts_max);
        let gate = &mut lane.gate;
        let (state, wake_ms, closings) = (gate.state(), gate.wake_ms(), gate.closings());
        let policy = lane.retry_options.breaker(self.limits.breaker);
        change(gate, &policy);
        gate.sync(&policy, adds_tries, now_ms);
        // The breaker has closed. If a few bad hooks open it again, it must not hold back these rows
        // a second time.
        if gate.closings() != closings {
            lane.ready.mark_overdue();
        }
        if let Some(at_ms) = gate.wake_ms().filter(|at_ms| Some(*at_ms) != wake_ms) {
            self.reopenings.push(Reverse((at_ms, sink.0)));
        }
        if gate.state() != state {
            self.breaker_transitions += 1;
            if state == BreakerState::Closed {
                self.open_breakers.push(sink);
            } else if gate.state() == BreakerState::Closed {
                self.open_breakers.retain(|open| *open != sink);
                // A consumer that was down gets its backlog slowly, by a *ramp*: a low rate that
                // each success raises. One that has only rejected hooks was up all the time.
                if !gate.health.results.was_last_failure_rejection() {
                    self.ramp(sink, now_ms);
                }
            }
        }
        self.lanes.refresh(sink);
    }

    /// Moves at most `budget` rows out of the replaced wheels; true when there may be more.
    pub(super) fn expedite(&mut self, now_ms: u64, rows: &impl Rows, budget: u32) -> bool {
        for _ in 0..budget {
            let Some(old) = self.expedited.wheels.last_mut() else {
                self.expedited.sinks.clear();
                return false;
            };
            let due_ms = old.next_due_ms().unwrap_or(now_ms);
            let Some(row) = old.pop_due(&mut self.links, due_ms) else {
                self.expedited.wheels.pop();
                continue;
            };
            if let Some(facts) = rows.facts(RowId(row))
                && (self.expedited.sinks.contains(&facts.sink)
                    || !self.wheel.insert(&mut self.links, row, due_ms, now_ms))
            {
                self.make_ready(RowId(row), facts, rows);
            }
        }
        true
    }

    /// Resets the lane's gate, and connects it to `health`.
    fn attach(&mut self, sink: SinkNo, health: Arc<SinkHealth>) {
        self.change_gate(sink, self.now_ms, |gate, _| gate.attach(health));
        // No delivery has shown that the sink works, so the breaker may again hold back the rows that
        // have waited through an earlier open period.
        self.lanes.get_mut(sink).ready.clear_overdue();
    }
}
