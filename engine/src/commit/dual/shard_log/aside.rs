//! Hooks of the store that the log lacks and of which nothing but the seq is kept here: those that it
//! refuses for good, and those that could not be read to be fed.
//!
//! They hold no place under the ceilings, so that they keep neither a boot nor new hooks waiting. The
//! watermark names them as exceptions, and the hooks stay in the store. The refused ones are fed again
//! now and then ([`super::super::feeder::feed_aside`]). Runs on the shard core.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use ankusa_wal::Seq;

use super::super::marks::NAMED_MAX;
use super::super::pending::{Done, Entry, REFUSED_AGAIN_US};
use super::{Halves, Held, ShardLog};

/// What is set aside.
#[derive(Debug)]
pub(super) struct Aside {
    /// Refused for good.
    refused: RefCell<BTreeMap<Seq, Refused>>,
    /// Never confirmed and not to be read here.
    unreadable: RefCell<BTreeSet<Seq>>,
    /// When the refused ones are fed again, and from which seq on.
    again_us: Cell<u64>,
    again_from: Cell<Seq>,
}

/// One that was refused for good.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refused {
    /// When it was first carried, or fed.
    pub(super) since_us: u64,
    /// The claim that this node still holds for the hook.
    held: Option<Held>,
}

/// What became of a hook that was fed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commit::dual) enum Fed {
    /// Nothing yet.
    Open,
    /// It needs the log no more.
    Done,
    /// The log refuses it for good: it was set aside.
    Refused,
}

impl Default for Aside {
    fn default() -> Aside {
        Aside {
            refused: RefCell::default(),
            unreadable: RefCell::default(),
            again_us: Cell::new(0),
            again_from: Cell::new(Seq(0)),
        }
    }
}

impl Aside {
    pub(super) fn refused(&self) -> usize {
        self.refused.borrow().len()
    }

    pub(super) fn unreadable(&self) -> usize {
        self.unreadable.borrow().len()
    }

    /// When the first of the refused ones was fed, about: seqs are fed in their order, mostly.
    pub(super) fn since_us(&self) -> Option<u64> {
        let refused = self.refused.borrow();
        refused
            .first_key_value()
            .map(|(_, refused)| refused.since_us)
    }

    /// With those that are stuck: the lowest seqs to be named beside a watermark, ascending.
    pub(super) fn named_with(&self, stuck: impl Iterator<Item = Seq>) -> Vec<Seq> {
        let (refused, unreadable) = (self.refused.borrow(), self.unreadable.borrow());
        let aside = refused.keys().copied().take(NAMED_MAX);
        let aside = aside.chain(unreadable.iter().copied().take(NAMED_MAX));
        let mut named: Vec<Seq> = stuck.take(NAMED_MAX).chain(aside).collect();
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

    /// It is somebody else's again, or needs the log no more.
    pub(super) fn forget(&self, seq: Seq) -> Option<Refused> {
        self.unreadable.borrow_mut().remove(&seq);
        self.refused.borrow_mut().remove(&seq)
    }
}

impl ShardLog {
    /// How a hook that is set aside stands; none of any other.
    pub fn aside(&self, seq: Seq) -> Option<Halves> {
        let since_us = self.aside.refused.borrow().get(&seq)?.since_us;
        Some(Halves {
            seq,
            state: Done::HalfLocal.word(),
            stuck: true,
            age_ms: self.now_us().saturating_sub(since_us) / 1000,
        })
    }

    /// Whether the log has not got a hook that is set aside, for whichever reason.
    pub fn lacks(&self, seq: Seq) -> bool {
        let is_refused = self.aside.refused.borrow().contains_key(&seq);
        is_refused || self.aside.unreadable.borrow().contains(&seq)
    }

    /// A hook that the log just refused for good gives its place back once it is stuck: else
    /// the refused ones would have all the room, and each new hook a 503. Only
    /// as many as the watermark can name, or it stands still, and every delivered hook stays in the store.
    pub(super) fn make_room(&self, seq: Seq) {
        let is_stuck = self.pending.borrow().get(seq).is_some_and(Entry::is_stuck);
        if is_stuck && self.aside.refused() < NAMED_MAX / 2 {
            self.fed(seq);
        }
    }

    /// The log has it after all, said late.
    pub(super) fn confirmed_aside(&self, seq: Seq) -> bool {
        let Some(refused) = self.aside.forget(seq) else {
            return false;
        };
        self.promote(refused.held);
        true
    }

    /// What became of a hook that was fed. One that the log refuses for good gives its place back.
    pub(in crate::commit::dual) fn fed(&self, seq: Seq) -> Fed {
        let mut pending = self.pending.borrow_mut();
        if let Some(entry) = pending.set_aside(seq) {
            drop(pending);
            self.free_place(&entry);
            if !entry.is_stuck() {
                self.release_fleet(entry.claim().as_slice());
            }
            self.aside.add(seq, &entry, self.now_us());
            return Fed::Refused;
        }
        match pending.get(seq) {
            Some(_) => Fed::Open,
            None if self.aside.refused.borrow().contains_key(&seq) => Fed::Refused,
            None => Fed::Done,
        }
    }

    pub(in crate::commit::dual) fn note_unreadable(&self, seq: Seq) {
        self.note_gone(seq);
        self.aside.unreadable.borrow_mut().insert(seq);
    }

    /// Stops tracking a hook that can no longer be read from the store. It will never be published,
    /// so its key is freed for the provider's retry.
    pub(in crate::commit::dual) fn note_gone(&self, seq: Seq) {
        if let Some(held) = self.aside.forget(seq).and_then(|refused| refused.held) {
            let now_s = (self.core.host().steady_ms() / 1000) as u32;
            self.core.claims().give_up(held.claim, now_s);
        }
    }

    /// Whether it is time to feed the refused ones again. Not before everything was fed once.
    pub(in crate::commit::dual) fn is_aside_due(&self) -> bool {
        let is_any = !self.aside.refused.borrow().is_empty();
        is_any && self.watermark_on.get() && self.now_us() >= self.aside.again_us.get()
    }

    /// Where feeding them again begins: a turn does not always get to the last.
    pub(in crate::commit::dual) fn aside_from(&self) -> Seq {
        self.aside.again_from.get()
    }

    /// The first refused one at or above a seq.
    pub(in crate::commit::dual) fn next_aside(&self, from: Seq) -> Option<Seq> {
        let refused = self.aside.refused.borrow();
        refused.range(from..).next().map(|(seq, _)| *seq)
    }

    /// Enough were fed for now; the next turn begins there.
    pub(in crate::commit::dual) fn rest_aside(&self, from: Seq) {
        self.aside.again_from.set(from);
        self.aside.again_us.set(self.now_us() + REFUSED_AGAIN_US);
    }
}
