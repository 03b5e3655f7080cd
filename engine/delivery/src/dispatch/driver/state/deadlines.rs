//! Enforces the timeouts of a shard's attempts, with one periodic sweep instead of a timer for
//! each.
//!
//! An attempt that has to wait takes a *slot*, an entry of the table here, and writes its deadline
//! there. The sweep marks the slots whose deadline has passed, and wakes their attempts. A timeout
//! can therefore be late by one sweep interval, but is never early.
//!
//! Invariant: a slot is freed when its wait ends, even if the future is dropped. A free slot has
//! the deadline `u64::MAX`, so no sweep marks it.
//!
//! Runs on the shard's core.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, Waker};

#[derive(Default)]
struct Slot {
    at_ms: u64,
    is_over: bool,
    waker: Option<Waker>,
}

/// The deadlines of one shard's attempts.
#[derive(Default)]
pub(crate) struct Deadlines {
    slots: RefCell<Vec<Slot>>,
    /// The slots that no attempt uses.
    free: RefCell<Vec<usize>>,
}

/// Identifies a running attempt by its slot and its deadline. A later attempt in the same slot has
/// another deadline.
pub(crate) struct Running {
    slot: usize,
    at_ms: u64,
}

impl Deadlines {
    /// The attempts that are waiting for a read or a response now.
    pub(crate) fn running(&self) -> Vec<Running> {
        let slots = self.slots.borrow();
        let all = (0..slots.len()).map(|slot| Running {
            slot,
            at_ms: slots[slot].at_ms,
        });
        all.filter(|attempt| attempt.at_ms != u64::MAX).collect()
    }

    pub(crate) fn is_running(&self, attempt: &Running) -> bool {
        self.slots.borrow()[attempt.slot].at_ms == attempt.at_ms
    }

    /// Runs `work` to completion. Returns `None` if a sweep at or after `at_ms` comes first. The caller
    /// pins the future, because moving a large future into this function would copy it.
    pub(crate) fn bound<T>(
        &self,
        at_ms: u64,
        mut work: Pin<&mut impl Future<Output = T>>,
    ) -> impl Future<Output = Option<T>> {
        let mut place = None;
        poll_fn(move |cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Some(done));
            }
            let place = place.get_or_insert_with(|| Place {
                deadlines: self,
                slot: self.take(at_ms),
            });
            let slot = &mut self.slots.borrow_mut()[place.slot];
            if slot.is_over {
                return Poll::Ready(None);
            }
            match &mut slot.waker {
                Some(waker) => waker.clone_from(cx.waker()),
                None => slot.waker = Some(cx.waker().clone()),
            }
            Poll::Pending
        })
    }

    /// Expires and wakes every attempt whose deadline has passed.
    pub(crate) fn sweep(&self, now_ms: u64) {
        for slot in self.slots.borrow_mut().iter_mut() {
            if slot.at_ms <= now_ms {
                slot.is_over = true;
                if let Some(waker) = slot.waker.take() {
                    waker.wake();
                }
            }
        }
    }

    fn take(&self, at_ms: u64) -> usize {
        let mut slots = self.slots.borrow_mut();
        let at = self.free.borrow_mut().pop().unwrap_or_else(|| {
            slots.push(Slot::default());
            slots.len() - 1
        });
        slots[at] = Slot {
            at_ms,
            is_over: false,
            waker: None,
        };
        at
    }
}

/// Frees its slot when it is dropped.
struct Place<'a> {
    deadlines: &'a Deadlines,
    slot: usize,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.deadlines.slots.borrow_mut()[self.slot] = Slot {
            at_ms: u64::MAX,
            is_over: false,
            waker: None,
        };
        self.deadlines.free.borrow_mut().push(self.slot);
    }
}
