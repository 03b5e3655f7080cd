//! Limits the CPU time that unverified clients can take from others by opening many connections.
//!
//! A core runs its ready tasks one after another, so a thousand busy connections would get a thousand time slices for
//! each one of a provider. If a client has not recently had a request verified, its connections beyond the first few
//! therefore wait in a queue for a *turn*, the right to read a limited amount. The core never sleeps while one waits,
//! so they lose only the time that others use.
//!
//! Each core has its own queue, and only that core uses it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use super::ResourceUse;

/// How many connections a client may have on all cores before its new ones must queue.
pub(super) const FREE_CONNECTIONS: u64 = 4;
/// How many queued connections get a turn in one *pass*, in which the core runs each of its ready tasks once.
const PASS_CONNECTIONS: usize = 4;
/// With more queued connections, a core slows its accepts to one per pass.
const LONG_QUEUE: usize = 32;
/// What a connection may read before it queues again.
const TURN_BYTES: u64 = 16 << 10;
/// A shorter read counts as this much, because a few bytes can start a TLS handshake, which takes much CPU time.
const READ_BYTES_MIN: u64 = 4 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Turn {
    /// The connection does not queue.
    #[default]
    Free,
    Queued,
    Reading {
        bytes_left: u64,
    },
}

impl Turn {
    pub(super) const ENDED: Turn = Turn::Reading { bytes_left: 0 };

    #[inline]
    pub(super) fn after_read(self, bytes: u64) -> Turn {
        match self {
            Turn::Reading { bytes_left } => Turn::Reading {
                bytes_left: bytes_left.saturating_sub(bytes.max(READ_BYTES_MIN)),
            },
            Turn::Free | Turn::Queued => self,
        }
    }
}

/// The queue of one core. It has at most one entry per connection.
#[derive(Default)]
pub(super) struct Turns {
    queue: RefCell<VecDeque<Weak<ResourceUse>>>,
    runner: Cell<Option<Waker>>,
}

impl Turns {
    pub(super) fn enqueue(&self, hold: &Rc<ResourceUse>) {
        if hold.is_client_verified() {
            return hold.turn.set(Turn::Free);
        }
        hold.turn.set(Turn::Queued);
        self.queue.borrow_mut().push_back(Rc::downgrade(hold));
        self.runner.take().into_iter().for_each(Waker::wake);
    }

    pub(super) fn is_long(&self) -> bool {
        self.queue.borrow().len() > LONG_QUEUE
    }

    /// Starts the turns of one pass.
    pub(super) fn pass(&self) {
        let mut queue = self.queue.borrow_mut();
        let open = std::iter::from_fn(|| queue.pop_front()).filter_map(|hold| hold.upgrade());
        for hold in open.take(PASS_CONNECTIONS) {
            hold.turn.set(Turn::Reading {
                bytes_left: TURN_BYTES,
            });
            hold.note_progress();
            hold.wake();
        }
    }

    pub(super) async fn run(&self) {
        poll_fn(|cx| {
            self.pass();
            match self.queue.borrow().is_empty() {
                true => self.runner.set(Some(cx.waker().clone())),
                false => cx.waker().wake_by_ref(),
            }
            Poll::<()>::Pending
        })
        .await;
    }
}
