//! The *demand* of a pull sink: the number of messages for which its consumers are waiting.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! A *pull sink* is one whose consumers fetch its hooks, which they call *messages*. An attempt for it
//! hands the hook to a consumer whose request to *receive* is waiting. That consumer then has a
//! *lease* on the message: no other gets it until the lease ends. If no consumer were waiting, the
//! attempt would hold its body in memory and a place in the node's limits on concurrent attempts for
//! nothing.
//!
//! Invariant: the shards start a further attempt only while fewer than the demand are in flight. A
//! shard that was held back is signalled when that may have changed.
//!
//! All cores, and the thread that serves the consumers' requests, share one [`Demand`] per sink.

use std::sync::{Arc, Mutex};

use ankusa_limits::budget::Signal;
use ankusa_ring::lock;

#[derive(Debug, Default)]
pub struct Demand {
    state: Mutex<State>,
    /// Counts the leases that a receive has begun in this process. The sink's limit on leases
    /// applies to these.
    pub received: Tokens,
    /// Counts the leases that were *resumed* without a receive: those found in the store after a
    /// restart, and those that a consumer has extended after they expired.
    pub resumed: Tokens,
}

/// A counter of leases. Each lease holds a token, and stops counting when it is dropped.
#[derive(Debug, Default)]
pub struct Tokens(Arc<()>);

impl Tokens {
    pub fn token(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    pub fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

#[derive(Debug, Default)]
struct State {
    /// The demand.
    limit: u32,
    /// The shards that have a due row which `limit` holds back.
    blocked: Vec<Arc<Signal>>,
    /// Whether `limit` has held back a row, so that a receive can expect one soon.
    may_have_rows: bool,
    /// The highest age that a hook had when it entered the queue. A sink that nobody polls discards
    /// the hooks older than its `discard_after_ms`. It must not discard one that was already old on
    /// arrival, such as a replayed hook, before consumers have had time to fetch it.
    arrival_age_ms: u64,
}

impl Demand {
    pub fn leased(&self) -> usize {
        self.received.count() + self.resumed.count()
    }

    /// Whether a delivery may start. If not, `signal` is raised when that may have changed.
    pub fn admits(&self, in_flight: impl FnOnce() -> u32, signal: &Arc<Signal>) -> bool {
        let mut state = lock(&self.state);
        let has_room = in_flight() < state.limit;
        if !has_room && !state.blocked.iter().any(|other| Arc::ptr_eq(other, signal)) {
            state.blocked.push(Arc::clone(signal));
        }
        state.may_have_rows |= !has_room;
        has_room
    }

    /// Call it after an attempt has ended, with the number that are still in flight on all shards.
    pub fn finished(&self, in_flight: u32) {
        lock(&self.state).wake_if_above(in_flight);
    }

    pub fn set_limit(&self, limit: u32) {
        let mut state = lock(&self.state);
        let old = std::mem::replace(&mut state.limit, limit);
        state.wake_if_above(old);
    }

    /// Whether a shard was held back since the last [`Demand::found_no_rows`].
    pub(crate) fn may_have_rows(&self) -> bool {
        lock(&self.state).may_have_rows
    }

    pub(crate) fn note_arrival(&self, age_ms: u64) {
        let mut state = lock(&self.state);
        state.arrival_age_ms = state.arrival_age_ms.max(age_ms);
    }

    /// The highest age with which a hook has entered the queue since the last call.
    pub fn take_arrival_age_ms(&self) -> u64 {
        std::mem::take(&mut lock(&self.state).arrival_age_ms)
    }

    /// Call it after a receive has found nothing.
    pub(crate) fn found_no_rows(&self) {
        let mut state = lock(&self.state);
        state.may_have_rows = !state.blocked.is_empty();
    }
}

impl State {
    /// Signals the blocked shards if the limit is above `count`.
    fn wake_if_above(&mut self, count: u32) {
        if self.limit > count {
            self.blocked.drain(..).for_each(|signal| signal.raise());
        }
    }
}
