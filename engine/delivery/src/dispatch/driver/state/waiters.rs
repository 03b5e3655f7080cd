//! The requests of providers that wait for the result of a delivery.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! Normally a request is answered as soon as its hook is committed. A decision, or a request to a
//! sink with `reply_timeout_ms`, waits for the first attempt instead, so that it can get the
//! consumer's response, the *reply*.
//!
//! Invariant: a request gets only the response of the sink that it waits for, although its hook may
//! have other sinks. Every method that is used for an attempt therefore takes the sink.
//!
//! The server's limits on connections and streams bound the number of requests. Runs on the shard's core.

use std::collections::BTreeMap;

use ankusa_wal::state::RowId;
use ankusa_wal::{HookId, SinkNo};
use futures_channel::oneshot;

use crate::reply::{Reply, ReplyTerms};

/// One waiting request. Dropping it tells the request that no attempt will be made in time.
pub(crate) struct Waiter {
    pub(crate) sink: SinkNo,
    /// Set once the scheduler has the row.
    pub(crate) row: Option<RowId>,
    pub(crate) terms: ReplyTerms,
    pub(crate) reply: oneshot::Sender<Reply>,
}

#[derive(Default)]
pub(crate) struct Waiters {
    by_hook: BTreeMap<HookId, Waiter>,
}

impl Waiters {
    pub(crate) fn insert(&mut self, id: HookId, waiter: Waiter) {
        self.by_hook.insert(id, waiter);
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_hook.is_empty()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_hook.len()
    }

    pub(crate) fn contains(&self, id: HookId) -> bool {
        self.by_hook.contains_key(&id)
    }

    /// The deadline and the reply settings of the hook's request, if it waits for this sink.
    pub(crate) fn terms(&self, id: HookId, sink: SinkNo) -> Option<&ReplyTerms> {
        let waiter = self.by_hook.get(&id)?;
        (waiter.sink == sink).then_some(&waiter.terms)
    }

    /// Notes that the scheduler has the row for which a request waits. Returns the deadline and the
    /// settings, as [`Waiters::terms`] does.
    pub(crate) fn note_row(&mut self, id: HookId, sink: SinkNo, row: RowId) -> Option<&ReplyTerms> {
        let waiter = self
            .by_hook
            .get_mut(&id)
            .filter(|waiter| waiter.sink == sink)?;
        waiter.row = Some(row);
        Some(&waiter.terms)
    }

    /// Takes the hook's request, if it waits for this sink.
    pub(crate) fn take(&mut self, id: HookId, sink: SinkNo) -> Option<Waiter> {
        self.terms(id, sink)?;
        self.remove(id)
    }

    /// Takes a request that no longer waits.
    pub(crate) fn remove(&mut self, id: HookId) -> Option<Waiter> {
        self.by_hook.remove(&id)
    }

    /// Drops all requests except those whose row is in flight.
    pub(crate) fn retain_in_flight(&mut self, is_in_flight: impl Fn(RowId) -> bool) {
        self.by_hook
            .retain(|_, waiter| waiter.row.is_some_and(&is_in_flight));
    }
}
