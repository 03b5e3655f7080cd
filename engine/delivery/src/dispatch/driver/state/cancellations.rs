//! The deliveries that an operator has cancelled, and that are not yet dead letters in the store.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. The *store's queue* has the records that wait for
//! a commit group, and that the index does not show yet.
//!
//! A cancellation takes effect late in two cases. A row that is in flight, or that a consumer has
//! fetched and still holds under a *lease*, must first finish its attempt, which may succeed. And a
//! dead letter waits in the store's queue for a moment, during which the store still shows the row as
//! due.
//!
//! Invariant: while its dead letter is in the store's queue, the row counts as dead. Otherwise its
//! ordered group could schedule it again, or `debounce` could discard other hooks in its favour.
//!
//! Runs on the shard's core.

use std::collections::BTreeSet;

use crate::dispatch::queue::row_key::RowKey;

#[derive(Default)]
pub(crate) struct Cancellations {
    /// The rows that must not be retried if their current attempt fails. The limits on attempts and leases
    /// bound their number.
    after_attempt: BTreeSet<RowKey>,
    /// The rows whose dead letter is in the store's queue. That queue bounds their number.
    unapplied: BTreeSet<RowKey>,
}

impl Cancellations {
    pub(crate) fn request_after_attempt(&mut self, row: RowKey) {
        self.after_attempt.insert(row);
    }

    /// Forgets the request to cancel a row after its attempt, and returns whether there was one.
    #[inline]
    pub(crate) fn take_request(&mut self, row: RowKey) -> bool {
        !self.after_attempt.is_empty() && self.after_attempt.remove(&row)
    }

    pub(crate) fn note_unapplied(&mut self, row: RowKey) {
        self.unapplied.insert(row);
    }

    pub(crate) fn is_unapplied(&self, row: RowKey) -> bool {
        self.unapplied.contains(&row)
    }

    /// Forgets the cancellation of a row that a replay has made due again.
    pub(crate) fn forget_replayed(&mut self, row: RowKey) {
        self.unapplied.remove(&row);
    }

    /// Forgets the rows that the store no longer shows as due. Returns whether none remains.
    pub(crate) fn forget_applied(&mut self, is_due: impl Fn(RowKey) -> bool) -> bool {
        self.unapplied.retain(|row| is_due(*row));
        self.unapplied.is_empty()
    }
}
