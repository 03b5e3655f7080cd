//! Tracks the *parked* hooks of a shard. These are in the store but missing from the intake log, because the log
//! rejects them permanently or they could not be read for a republish. Unlike other carried hooks, they are not in
//! the *pending set*, from which missing writes are retried.
//!
//! Their encoded requests are not kept in memory and they do not count against `intake.pending`, the *pending
//! limits*, so they block neither startup nor new hooks. The watermark must list them as exceptions or stay below
//! them, which keeps them in the store. Rejected hooks are retried periodically by
//! [`super::super::feeder::republish_parked`]. Runs on the shard's core.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use ankusa_wal::Seq;

use super::super::marks::NAMED_MAX;
use super::super::pending::{Done, Entry, REFUSED_AGAIN_US};
use super::{CarriedClaim, Halves, ShardLog};

/// The hooks of one shard that are parked.
#[derive(Debug)]
pub(super) struct Parked {
    /// Hooks that the log rejects permanently.
    refused: RefCell<BTreeMap<Seq, Refused>>,
    /// Hooks that are not confirmed and cannot be read from the store.
    unreadable: RefCell<BTreeSet<Seq>>,
    /// When the next retry of the rejected hooks is due, and the seq at which it starts.
    again_us: Cell<u64>,
    again_from: Cell<Seq>,
}

/// A hook that the log rejects permanently.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused {
    /// When the hook began to wait for its second copy, in monotonic microseconds.
    pub(super) since_us: u64,
    /// The claim that this node still holds for the hook.
    held: Option<CarriedClaim>,
}

/// The state of a hook that was read from the store and queued for a republish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dual) enum RepublishState {
    /// It is still in the pending set.
    Open,
    /// It no longer needs publishing.
    Done,
    /// The log rejects it permanently, and it was parked.
    Refused,
}

impl Default for Parked {
    fn default() -> Parked {
        Parked {
            refused: RefCell::default(),
            unreadable: RefCell::default(),
            again_us: Cell::new(0),
            again_from: Cell::new(Seq(0)),
        }
    }
}

impl Parked {
    pub(super) fn refused(&self) -> usize {
        self.refused.borrow().len()
    }

    pub(super) fn unreadable(&self) -> usize {
        self.unreadable.borrow().len()
    }

    /// The start time of the rejected hook with the lowest seq, which is usually the oldest.
    pub(super) fn since_us(&self) -> Option<u64> {
        let refused = self.refused.borrow();
        refused
            .first_key_value()
            .map(|(_, refused)| refused.since_us)
    }

    /// Merges the lowest parked seqs with `stuck`, in ascending order, as watermark exceptions.
    pub(super) fn named_with(&self, stuck: impl Iterator<Item = Seq>) -> Vec<Seq> {
        let (refused, unreadable) = (self.refused.borrow(), self.unreadable.borrow());
        let parked = refused.keys().copied().take(NAMED_MAX);
        let parked = parked.chain(unreadable.iter().copied().take(NAMED_MAX));
        let mut named: Vec<Seq> = stuck.take(NAMED_MAX).chain(parked).collect();
        named.sort_unstable();
        named
    }

    pub(super) fn is_empty(&self) -> bool {
        self.refused.borrow().is_empty() && self.unreadable.borrow().is_empty()
    }

    fn add(&self, seq: Seq, entry: &Entry, now_us: u64) {
        let mut refused = self.refused.borrow_mut();
        if refused.is_empty() {
            self.again_us.set(now_us + REFUSED_AGAIN_US);
        }
        let refusal = Refused {
            since_us: entry.kept.first_us,
            held: entry.claim(),
        };
        refused.insert(seq, refusal);
    }

    /// Removes a hook that is back in the pending set or no longer needs publishing.
    pub(super) fn forget(&self, seq: Seq) -> Option<Refused> {
        self.unreadable.borrow_mut().remove(&seq);
        self.refused.borrow_mut().remove(&seq)
    }
}

impl ShardLog {
    /// The commit state of a rejected hook that is parked, or `None` for any other hook.
    pub fn parked(&self, seq: Seq) -> Option<Halves> {
        let since_us = self.parked.refused.borrow().get(&seq)?.since_us;
        Some(Halves {
            seq,
            state: Done::HalfLocal.word(),
            stuck: true,
            age_ms: self.now_us().saturating_sub(since_us) / 1000,
        })
    }

    /// Whether the hook is parked, as rejected or unreadable, and so is missing from the log.
    pub fn lacks(&self, seq: Seq) -> bool {
        let is_refused = self.parked.refused.borrow().contains_key(&seq);
        is_refused || self.parked.unreadable.borrow().contains(&seq)
    }

    /// Parks a permanently rejected hook if it is stuck. Otherwise rejected hooks could fill
    /// the pending limits, and every new hook would get 503.
    ///
    /// This parks a hook only while the rejected ones take less than half of the watermark's exceptions. If the
    /// exceptions ran out, the watermark would stop, and every later hook would stay in the store after its
    /// delivery.
    pub(super) fn make_room(&self, seq: Seq) {
        let is_stuck = self.pending.borrow().get(seq).is_some_and(Entry::is_stuck);
        if is_stuck && self.parked.refused() < NAMED_MAX / 2 {
            self.republish_state(seq);
        }
    }

    /// Handles a confirmation that arrives after the hook was parked: stops tracking the hook and promotes its
    /// claim. Returns false unless the hook was parked as rejected.
    pub(super) fn confirm_parked(&self, seq: Seq) -> bool {
        let Some(refused) = self.parked.forget(seq) else {
            return false;
        };
        self.promote(refused.held);
        true
    }

    /// The state of a hook that was queued for a republish. If the log rejects it permanently, this
    /// parks it and frees its share of the pending limits.
    pub(in crate::dual) fn republish_state(&self, seq: Seq) -> RepublishState {
        let mut pending = self.pending.borrow_mut();
        if let Some(entry) = pending.park(seq) {
            drop(pending);
            self.free_pending_share(&entry);
            // Free the claim in Redis, so that another node can accept the provider's retry. That of a stuck hook
            // is freed already.
            if !entry.is_stuck() {
                self.release_fleet(entry.claim().as_slice());
            }
            self.parked.add(seq, &entry, self.now_us());
            return RepublishState::Refused;
        }
        match pending.get(seq) {
            Some(_) => RepublishState::Open,
            None if self.parked.refused.borrow().contains_key(&seq) => RepublishState::Refused,
            None => RepublishState::Done,
        }
    }

    /// Stops tracking a hook whose stored bytes cannot be read, and remembers that.
    pub fn note_unreadable(&self, seq: Seq) {
        self.note_gone(seq);
        self.parked.unreadable.borrow_mut().insert(seq);
    }

    /// Stops tracking a hook that is gone from the store or unreadable. If it was parked as rejected, this also
    /// frees its dedupe key, so that the provider's retry can be stored.
    pub(in crate::dual) fn note_gone(&self, seq: Seq) {
        if let Some(held) = self.parked.forget(seq).and_then(|refused| refused.held) {
            let now_s = (self.core.host().steady_ms() / 1000) as u32;
            self.core.claims().give_up(held.claim, now_s);
        }
    }

    /// Whether a retry of the rejected hooks is due. None is due while the stored hooks are still being queued for
    /// a republish, at startup or after the log has lost records.
    pub(in crate::dual) fn is_parked_retry_due(&self) -> bool {
        let is_any = !self.parked.refused.borrow().is_empty();
        is_any && self.watermark_on.get() && self.now_us() >= self.parked.again_us.get()
    }

    /// The seq at which the next retry starts. One round does not always reach the last rejected
    /// hook.
    pub(in crate::dual) fn parked_retry_from(&self) -> Seq {
        self.parked.again_from.get()
    }

    /// The first rejected hook at or above `from`.
    pub(in crate::dual) fn next_parked(&self, from: Seq) -> Option<Seq> {
        let refused = self.parked.refused.borrow();
        refused.range(from..).next().map(|(seq, _)| *seq)
    }

    /// Ends a round of retries and schedules the next, which starts at `from`.
    pub(in crate::dual) fn end_parked_retry(&self, from: Seq) {
        self.parked.again_from.set(from);
        self.parked.again_us.set(self.now_us() + REFUSED_AGAIN_US);
    }
}
