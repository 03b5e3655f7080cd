//! The queue of *internal groups*. These are commit groups whose records the caller encodes itself, such as the
//! hooks that recovery reads from the intake log.
//!
//! The shard's commit task writes them, as it does the hooks of requests, so that one task orders both kinds and
//! reports their outcomes. When both kinds are waiting they alternate, so that neither starves.
//!
//! A group is encoded only when its turn comes. The caller can therefore check whether a record is already stored
//! and write it with no yield in between. Runs on the shard's core.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use ankusa_wal::{Disk, GroupBuilder, Lsn, Outcome, Seq};

use super::timing::Internal;

pub(super) type Encode<D> = Box<dyn FnOnce(&mut GroupBuilder<D>)>;

/// An internal group that has not been encoded yet.
pub(super) struct Waiting<D: Disk> {
    /// A group with hooks is held back while the remaining space in the WAL is needed for delivery results,
    /// because only those can free space.
    has_hooks: bool,
    bytes: usize,
    first_bytes: usize,
    encode: Encode<D>,
    completion: Rc<Completion>,
}

struct InFlightGroup {
    lsn: Lsn,
    hooks: Vec<Seq>,
    completion: Rc<Completion>,
}

#[derive(Default)]
struct Completion {
    outcome: Cell<Option<Outcome>>,
    waker: RefCell<Option<Waker>>,
}

impl Completion {
    fn complete(&self, outcome: Outcome) {
        self.outcome.set(Some(outcome));
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}

/// Resolves to the outcome of an internal group.
///
/// # Cancel safety
/// Dropping the future does not cancel the write.
pub struct Written(Rc<Completion>);

impl Future for Written {
    type Output = Outcome;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        match self.0.outcome.get() {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                *self.0.waker.borrow_mut() = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// The internal groups that are queued or in flight. The number of callers bounds them, because
/// each caller awaits one group before it submits the next.
pub(super) struct InternalGroups<D: Disk> {
    waiting: VecDeque<Waiting<D>>,
    in_flight: VecDeque<InFlightGroup>,
    /// The last group that began was an internal one.
    was_last: bool,
    are_hooks_held: bool,
}

impl<D: Disk> Default for InternalGroups<D> {
    fn default() -> Self {
        InternalGroups {
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            was_last: false,
            are_hooks_held: false,
        }
    }
}

impl<D: Disk> InternalGroups<D> {
    pub(super) fn push(
        &mut self,
        has_hooks: bool,
        bytes: usize,
        first_bytes: usize,
        encode: Encode<D>,
    ) -> Written {
        let completion = Rc::new(Completion::default());
        self.waiting.push_back(Waiting {
            has_hooks,
            bytes,
            first_bytes,
            encode,
            completion: Rc::clone(&completion),
        });
        Written(completion)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn turn(&self) -> Internal {
        match self.next() {
            None => Internal::None,
            Some(_) if self.was_last => Internal::AfterOthers,
            Some(_) => Internal::HasTurn,
        }
    }

    /// The planned size of the first queued internal group that has hooks.
    pub(super) fn hooks_bytes(&self) -> Option<usize> {
        let mut hooks = self.waiting.iter().filter(|w| w.has_hooks);
        hooks.next().map(|w| w.bytes)
    }

    /// Sets whether internal groups with hooks are held back, so that other groups pass them.
    pub(super) fn hold_hooks(&mut self, are_held: bool) {
        self.are_hooks_held = are_held;
    }

    /// The index of the first queued group that is not held back.
    fn next(&self) -> Option<usize> {
        let is_held = |w: &Waiting<D>| w.has_hooks && self.are_hooks_held;
        self.waiting.iter().position(|w| !is_held(w))
    }

    /// Records that the hooks of requests have had their turn, so that an internal group may go next.
    pub(super) fn queue_had_turn(&mut self) {
        self.was_last = false;
    }

    /// The planned size of the next group, and the size of its first record.
    pub(super) fn next_bytes(&self) -> Option<(usize, usize)> {
        let next = self.waiting.get(self.next()?);
        next.map(|w| (w.bytes, w.first_bytes))
    }

    pub(super) fn take(&mut self) -> Option<Waiting<D>> {
        self.was_last = true;
        self.waiting.remove(self.next()?)
    }

    pub(super) fn started(&mut self, lsn: Lsn, ticket: Ticket) {
        self.in_flight.push_back(InFlightGroup {
            lsn,
            hooks: ticket.hooks,
            completion: ticket.completion,
        });
    }

    /// Handles the outcome of group `lsn`, and returns false if it is not an internal group. If it
    /// is durable, calls `durable` for each of its hooks.
    pub(super) fn settled(
        &mut self,
        lsn: Lsn,
        outcome: Outcome,
        durable: &mut dyn FnMut(Seq),
    ) -> bool {
        if self.in_flight.front().is_none_or(|first| first.lsn != lsn) {
            return false;
        }
        if let Some(done) = self.in_flight.pop_front() {
            if outcome == Outcome::Durable {
                done.hooks.into_iter().for_each(durable);
            }
            done.completion.complete(outcome);
        }
        true
    }

    /// Fails all queued groups because the store is fenced or closed. None of them was applied.
    pub(super) fn refuse_waiting(&mut self) {
        for waiting in self.waiting.drain(..) {
            waiting.completion.complete(Outcome::Fenced);
        }
    }

    /// Fails the queued groups that have hooks. Used during shutdown if there is no space for them.
    pub(super) fn refuse_hooks(&mut self) {
        self.waiting.retain(|waiting| {
            if waiting.has_hooks {
                waiting.completion.complete(Outcome::Fenced);
            }
            !waiting.has_hooks
        });
    }
}

/// The hooks of an encoded group, and the handle that notifies its caller.
pub(super) struct Ticket {
    hooks: Vec<Seq>,
    completion: Rc<Completion>,
}

impl Ticket {
    /// Reports an empty group as durable without a write.
    pub(super) fn complete_empty(self) {
        self.completion.complete(Outcome::Durable);
    }
}

impl<D: Disk> Waiting<D> {
    /// Runs the caller's closure. It reads the store's state, so the commit task must not hold a `RefCell` borrow
    /// meanwhile.
    pub(super) fn encode(self, builder: &mut GroupBuilder<D>) -> Ticket {
        (self.encode)(builder);
        Ticket {
            hooks: builder.hooks(0).map(|(seq, _)| seq).collect(),
            completion: self.completion,
        }
    }
}
