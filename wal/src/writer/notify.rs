//! Notifications between the tasks of one core. They use no atomics or locks, and cannot be shared with another
//! thread.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// A signal for one waiting task. A signal sent while no task waits is kept for the next wait.
#[derive(Debug, Default)]
pub(crate) struct Notify {
    signalled: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Notify {
    /// Wakes the waiter.
    pub(crate) fn signal(&self) {
        self.signalled.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Waits for a signal. Cancel safe.
    pub(crate) async fn wait(&self) {
        poll_fn(|cx| {
            if self.signalled.replace(false) {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

/// A condition variable: every change wakes all waiting tasks, and each checks its own condition.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    wakers: RefCell<Vec<Waker>>,
}

impl Progress {
    /// Wakes all waiting tasks.
    pub(crate) fn signal(&self) {
        for waker in self.wakers.take() {
            waker.wake();
        }
    }

    /// Waits until `reached` returns `Some`, and returns that value. Cancel safe.
    pub(crate) async fn until<T>(&self, mut reached: impl FnMut() -> Option<T>) -> T {
        poll_fn(|cx| match reached() {
            Some(value) => Poll::Ready(value),
            None => {
                // A task that times out and waits again during a stall must not grow the list.
                let mut wakers = self.wakers.borrow_mut();
                if !wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
                    wakers.push(cx.waker().clone());
                }
                Poll::Pending
            }
        })
        .await
    }
}
