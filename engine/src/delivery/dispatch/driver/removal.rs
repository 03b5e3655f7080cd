//! Lets a removed sink take the hooks that were being committed when it was removed.
//!
//! Those hooks were routed by the old configuration, and would become dead letters on every removal
//! under traffic. A sink that is paused, failing or behind is removed at once.

use super::*;

/// How long a removed sink still takes hooks.
pub(super) const GRACE_MS: u64 = 5_000;
/// A sink counts as failing for this long after a failed attempt.
const FAILING_MS: u64 = 60_000;

impl<B: Backlog + 'static> Dispatch<B> {
    /// Whether the sink would finish its hooks if it were removed now. Those that wait for a rate, a retry or their
    /// group could outlast [`GRACE_MS`].
    pub(crate) fn keeps_up(&self, sink: SinkNo) -> bool {
        let (_, in_flight) = self.sink_load(sink);
        let waiting = self
            .inner
            .backlog
            .with_state(|state| Some(state.sink_counts(sink).waiting));
        self.inner.keeps_up(sink)
            && waiting.is_none_or(|waiting| waiting <= 2 * u64::from(in_flight))
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    pub(super) fn is_leaving(&self, sink: SinkNo) -> bool {
        self.leaving.borrow().contains_key(&sink)
    }

    pub(super) fn end_grace(&self, sink: SinkNo) {
        self.leaving.borrow_mut().insert(sink, 0);
        self.configure_sink(sink);
        self.wake();
    }

    /// Whether the lane of a sink that is no longer configured keeps its settings for now.
    pub(super) fn defers_removal(&self, sink: SinkNo) -> bool {
        if let Some(end_ms) = self.leaving.borrow().get(&sink) {
            return self.now_ms() < *end_ms;
        }
        if !self.keeps_up(sink) {
            return false;
        }
        let end_ms = self.now_ms() + GRACE_MS;
        self.leaving.borrow_mut().insert(sink, end_ms);
        let this = Weak::clone(&self.this);
        let grace = self.host.sleep(Duration::from_millis(GRACE_MS + 1));
        let remove = async move {
            grace.await;
            if let Some(inner) = this.upgrade().filter(|inner| inner.is_leaving(sink)) {
                inner.configure_sink(sink);
                inner.wake();
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(remove));
        true
    }

    /// Whether all of the sink's hooks can be delivered at once, as far as is known.
    fn keeps_up(&self, sink: SinkNo) -> bool {
        let scheduler = self.scheduler.borrow();
        let LaneState::Live(lane) = scheduler.sink(sink) else {
            return false;
        };
        let stored = self
            .backlog
            .with_state(|state| Some(state.sink_counts(sink).waiting));
        let waiting = stored.unwrap_or_else(|| scheduler.sink_load(sink).0.into());
        let is_recent =
            |failure: &LastFailure| self.host.wall_ms().saturating_sub(failure.at_ms) < FAILING_MS;
        !lane.paused
            && scheduler.demand(sink).is_none()
            && scheduler.breaker(sink) == BreakerState::Closed
            && waiting <= u64::from(lane.concurrency)
            && !self.failures.borrow().get(&sink).is_some_and(is_recent)
    }
}
