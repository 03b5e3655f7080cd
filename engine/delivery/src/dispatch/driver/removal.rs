//! Gives a removed sink a grace period, in which it still gets hooks.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! The rows of a removed sink become dead letters. Without a grace period, every removal under traffic
//! would leave some:
//!
//! 1. A request is routed to the sink, and its commit begins.
//! 2. A reload removes the sink.
//! 3. The hook becomes durable, with a row for a sink that no longer exists.
//!
//! The sink therefore keeps its old settings for [`GRACE_MS`]. A sink that is paused, failing or
//! behind, or whose consumers pull its hooks, may not finish in that time, so it is removed at once.
//! Runs on the shard's core.

use std::rc::Weak;
use std::time::Duration;

use ankusa_wal::{SinkNo, TaskClass};

use super::{Dispatch, Dispatcher};
use crate::dispatch::health::breaker::BreakerState;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;

/// How long a removed sink still gets hooks.
pub(super) const GRACE_MS: u64 = 5_000;
/// A sink counts as failing for this long after a failed attempt.
const FAILING_MS: u64 = 60_000;

impl<B: Backlog + 'static> Dispatch<B> {
    /// Predicts whether the sink would finish its hooks if it were removed now. Hooks that wait for a rate, a
    /// retry or their group could outlast `GRACE_MS`, so at least half of them must be in flight. The
    /// conditions for a grace period must hold too.
    pub fn keeps_up(&self, sink: SinkNo) -> bool {
        let (_, in_flight) = self.sink_load(sink);
        let waiting = self.inner.undelivered_count(sink);
        self.inner.keeps_up(sink)
            && waiting.is_none_or(|waiting| waiting <= 2 * u64::from(in_flight))
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    pub(super) fn is_in_grace(&self, sink: SinkNo) -> bool {
        self.plans.borrow().grace_end_ms(sink).is_some()
    }

    /// Ends the grace period early, and removes the sink.
    pub(super) fn end_grace(&self, sink: SinkNo) {
        self.plans.borrow_mut().set_grace_end(sink, 0);
        self.configure_sink(sink);
        self.wake();
    }

    /// Whether a sink that is no longer configured keeps its settings for now. The first call begins its
    /// grace period, and spawns the task that ends it.
    pub(super) fn defers_removal(&self, sink: SinkNo) -> bool {
        if let Some(end_ms) = self.plans.borrow().grace_end_ms(sink) {
            return self.now_ms() < end_ms;
        }
        if !self.keeps_up(sink) {
            return false;
        }
        let end_ms = self.now_ms() + GRACE_MS;
        self.plans.borrow_mut().set_grace_end(sink, end_ms);
        let this = Weak::clone(&self.this);
        let grace = self.host.sleep(Duration::from_millis(GRACE_MS + 1));
        let remove = async move {
            grace.await;
            if let Some(inner) = this.upgrade().filter(|inner| inner.is_in_grace(sink)) {
                inner.configure_sink(sink);
                inner.wake();
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(remove));
        true
    }

    /// Whether all of the sink's hooks can be sent at once, and are likely to succeed. A sink with a
    /// `demand` is one whose consumers pull its hooks.
    fn keeps_up(&self, sink: SinkNo) -> bool {
        let scheduler = self.scheduler.borrow();
        let LaneState::Live(lane) = scheduler.sink(sink) else {
            return false;
        };
        let stored = self.undelivered_count(sink);
        let waiting = stored.unwrap_or_else(|| scheduler.sink_load(sink).0.into());
        let failed_ms = self
            .results
            .borrow()
            .last_failure(sink)
            .map(|failure| failure.at_ms);
        !lane.paused
            && scheduler.demand(sink).is_none()
            && scheduler.breaker(sink) == BreakerState::Closed
            && waiting <= u64::from(lane.concurrency)
            && failed_ms.is_none_or(|at_ms| self.host.wall_ms().saturating_sub(at_ms) >= FAILING_MS)
    }

    /// The sink's due rows, including those in flight. `None` if the `Backlog` implementation has no
    /// index to count them in.
    pub(super) fn undelivered_count(&self, sink: SinkNo) -> Option<u64> {
        self.backlog
            .with_state(|state| Some(state.sink_counts(sink).waiting))
    }
}
