//! A signal from one task of a core to another, such as the request to stop.
//!
//! It keeps only one waker, so at most one task may wait for it at a time. It cannot be shared between threads.

use std::cell::{Cell, RefCell};

/// A flag that is set once, and that one task can wait for.
#[derive(Default)]
pub struct Flag {
    set: Cell<bool>,
    waker: RefCell<Option<std::task::Waker>>,
}

impl Flag {
    /// Sets the flag and wakes the waiting task.
    pub fn set(&self) {
        self.set.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Whether the flag has been set.
    pub fn is_set(&self) -> bool {
        self.set.get()
    }

    /// Completes when the flag is set.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait(&self) {
        std::future::poll_fn(|cx| {
            if self.set.get() {
                return std::task::Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            std::task::Poll::Pending
        })
        .await;
    }
}
