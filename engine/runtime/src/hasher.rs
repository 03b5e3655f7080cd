//! Hashes the bodies of one turn together, in vector lanes.
//!
//! A task joins the open batch and waits. The batch is hashed when it is full, when no other task of the
//! class is ready, or when their time slice ends, so no task waits for work that has not arrived. The tasks
//! continue in the order in which they joined, and before all other ready tasks.
//!
//! A task without enough company does not join, and hashes with aws-lc. Each core has one hasher.

use std::cell::{OnceCell, RefCell};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use ankusa_sha256::{Batch, Method};
pub use ankusa_sha256::{Digest, Input};
use smallvec::SmallVec;

/// With the value `off`, aws-lc hashes every message. The benchmarks use this to measure what the kernels gain.
pub const KERNELS_VARIABLE: &str = "ANKUSA_SHA_KERNELS";

/// The method for the hashers of this process, if they are to use a kernel.
pub fn choose_method() -> Option<Method> {
    match std::env::var_os(KERNELS_VARIABLE) {
        Some(setting) if setting == "off" => None,
        _ => Method::fastest(),
    }
}

/// What a hasher needs from the executor.
pub trait Turn {
    /// How many other tasks would run before the work of [`Turn::after_ready`].
    fn ready_tasks(&self) -> usize;

    /// Runs `work` when no task of the running class is ready, or when their time slice ends.
    fn after_ready(&self, work: Box<dyn FnOnce()>);

    /// Makes these tasks the next to run, in this order.
    fn wake_first(&self, wakers: Vec<Waker>);
}

pub struct Hasher {
    method: Method,
    turn: Rc<dyn Turn>,
    batch: RefCell<Batch>,
    /// The tasks that wait for `batch`.
    open: RefCell<Option<Rc<Waiters>>>,
}

#[derive(Default)]
struct Waiters {
    wakers: RefCell<Vec<Waker>>,
    digests: OnceCell<Vec<Digest>>,
}

/// The results for one task, in the order of its inputs.
pub type Digests = SmallVec<Digest, 2>;

impl Hasher {
    pub fn new(method: Method, turn: Rc<dyn Turn>) -> Rc<Hasher> {
        Rc::new(Hasher {
            method,
            turn,
            batch: RefCell::default(),
            open: RefCell::default(),
        })
    }

    /// Adds the inputs of one task to the open batch. If the result is `None`, the task must hash them itself.
    pub fn join<'a>(self: &Rc<Self>, inputs: impl Iterator<Item = Input<'a>> + Clone) -> Joined {
        let is_open = self.open.borrow().is_some();
        let others = self.turn.ready_tasks();
        if !is_open && others == 0 {
            return Joined::ALONE;
        }
        let sizes = inputs.clone().map(|input| input.padded_bytes());
        let Some(longest) = sizes.clone().max() else {
            return Joined::ALONE;
        };
        let count = sizes.clone().count();
        let bytes = sizes.sum::<usize>();
        let fits =
            longest <= self.method.message_bytes_max() && bytes <= self.method.batch_bytes_max();
        if !is_open {
            if !fits || !self.method.gains((others + 1) * count, longest) {
                return Joined::ALONE;
            }
            let own = Rc::clone(self);
            self.turn.after_ready(Box::new(move || own.finish()));
        }
        if !fits {
            // It still waits, or it would overtake the hooks that arrived before it.
            return self.wait_for(0..0);
        }
        if self.batch.borrow().padded_bytes() + bytes > self.method.batch_bytes_max() {
            self.finish();
        }
        let mut batch = self.batch.borrow_mut();
        let first = batch.count();
        for input in inputs {
            batch.push(input);
        }
        self.wait_for(first..batch.count())
    }

    fn wait_for(&self, places: Range<usize>) -> Joined {
        Joined {
            waiters: Some(Rc::clone(self.open.borrow_mut().get_or_insert_default())),
            places,
            waker_at: None,
        }
    }

    /// Hashes the open batch, and wakes its tasks.
    fn finish(&self) {
        let Some(waiters) = self.open.take() else {
            return;
        };
        let digests = self.batch.borrow_mut().finish(&self.method);
        let was_unset = waiters.digests.set(digests).is_ok();
        debug_assert!(was_unset, "a batch is hashed once");
        self.turn.wake_first(waiters.wakers.take());
    }
}

/// Like [`Hasher::join`], on a core that may have no hasher.
pub fn join<'a>(
    hasher: Option<&Rc<Hasher>>,
    inputs: impl Iterator<Item = Input<'a>> + Clone,
) -> Joined {
    hasher.map_or(Joined::ALONE, |hasher| hasher.join(inputs))
}

/// Like [`join`], for the HMAC-SHA256 of one message with each secret.
pub fn join_hmacs<'a>(
    hasher: Option<&Rc<Hasher>>,
    secrets: impl Iterator<Item = &'a [u8]> + Clone,
    parts: &'a [&'a [u8]],
) -> Joined {
    let inputs = secrets.map(|secret| Input {
        secret: Some(secret),
        parts,
    });
    join(hasher, inputs)
}

/// Like [`join`], for the SHA-256 of one message.
pub fn join_sha256(hasher: Option<&Rc<Hasher>>, message: &[u8]) -> Joined {
    let input = Input {
        secret: None,
        parts: &[message],
    };
    join(hasher, std::iter::once(input))
}

/// A task's place in a batch. Dropping it has no effect on the other tasks.
#[must_use]
pub struct Joined {
    waiters: Option<Rc<Waiters>>,
    places: Range<usize>,
    waker_at: Option<usize>,
}

impl Joined {
    const ALONE: Joined = Joined {
        waiters: None,
        places: 0..0,
        waker_at: None,
    };
}

impl Future for Joined {
    type Output = Option<Digests>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Digests>> {
        let own = self.get_mut();
        let Some(waiters) = &own.waiters else {
            return Poll::Ready(None);
        };
        if let Some(digests) = waiters.digests.get() {
            let digests = &digests[own.places.clone()];
            return Poll::Ready((!digests.is_empty()).then(|| Digests::from(digests)));
        }
        let mut wakers = waiters.wakers.borrow_mut();
        match own.waker_at {
            Some(at) => wakers[at].clone_from(cx.waker()),
            None => {
                own.waker_at = Some(wakers.len());
                wakers.push(cx.waker().clone());
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests;
