//! The number of deliveries for which the consumers of a pull sink are ready. The schedulers start no
//! more, so a queue without consumers holds no delivery slots. All shards share it.

use std::sync::{Arc, Mutex};

use crate::platform::budget::Signal;
use crate::platform::system::lock;

#[derive(Debug, Default)]
pub(crate) struct Demand {
    state: Mutex<State>,
    /// The leases that receives have begun in this process. The sink's limit applies to them.
    pub(crate) received: Tokens,
    /// The leases that were resumed after a restart or an expiry.
    pub(crate) resumed: Tokens,
}

/// Counts the tokens that have not been dropped.
#[derive(Debug, Default)]
pub(crate) struct Tokens(Arc<()>);

impl Tokens {
    pub(crate) fn token(&self) -> Arc<()> {
        Arc::clone(&self.0)
    }

    pub(crate) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

#[derive(Debug, Default)]
struct State {
    limit: u32,
    /// The shards that have a due row which the limit holds back.
    blocked: Vec<Arc<Signal>>,
    may_have_rows: bool,
    /// The highest age of a hook when it entered the queue.
    arrival_age_ms: u64,
}

impl Demand {
    pub(crate) fn leased(&self) -> usize {
        self.received.count() + self.resumed.count()
    }

    /// Whether a delivery may start. If not, `signal` is raised when that may have changed.
    pub(crate) fn admits(&self, in_flight: impl FnOnce() -> u32, signal: &Arc<Signal>) -> bool {
        let mut state = lock(&self.state);
        let has_room = in_flight() < state.limit;
        if !has_room && !state.blocked.iter().any(|other| Arc::ptr_eq(other, signal)) {
            state.blocked.push(Arc::clone(signal));
        }
        state.may_have_rows |= !has_room;
        has_room
    }

    /// Call it after a delivery has left the sink's window.
    pub(crate) fn finished(&self, in_flight: u32) {
        lock(&self.state).wake_if_above(in_flight);
    }

    pub(crate) fn set_limit(&self, limit: u32) {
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
    pub(crate) fn take_arrival_age_ms(&self) -> u64 {
        std::mem::take(&mut lock(&self.state).arrival_age_ms)
    }

    pub(crate) fn found_no_rows(&self) {
        let mut state = lock(&self.state);
        state.may_have_rows = !state.blocked.is_empty();
    }
}

impl State {
    fn wake_if_above(&mut self, count: u32) {
        if self.limit > count {
            self.blocked.drain(..).for_each(|signal| signal.raise());
        }
    }
}
