//! Whether the *dispatcher*, the part of a shard that delivers its hooks, has started or is
//! stopping, and whether its task has work.
//!
//! Invariants:
//!
//! - Stopping is final. A dispatcher that is told to start afterwards does not run.
//! - No wake-up is lost. One that arrives while the task works stays set until the task begins its next
//!   *pass*, one round of its loop, so the task does not go to sleep in between.
//!
//! Every hook reads this state, so it uses plain cells. Runs on the shard's core.

use std::cell::Cell;
use std::task::Waker;

#[derive(Default)]
pub(crate) struct RunState {
    is_started: Cell<bool>,
    is_stopping: Cell<bool>,
    is_woken: Cell<bool>,
    /// The waker of the dispatcher's task, while it sleeps.
    waker: Cell<Option<Waker>>,
}

impl RunState {
    /// Returns false if the dispatcher was started before.
    pub(crate) fn start(&self) -> bool {
        !self.is_started.replace(true)
    }

    pub(crate) fn stop(&self) {
        self.is_stopping.set(true);
    }

    /// Stays true after [`RunState::stop`].
    pub(crate) fn is_started(&self) -> bool {
        self.is_started.get()
    }

    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Makes the dispatcher's task run another pass.
    #[inline]
    pub(crate) fn wake(&self) {
        if !self.is_woken.replace(true)
            && let Some(waker) = self.waker.take()
        {
            waker.wake();
        }
    }

    /// The task calls this before it looks for work. Returns false if it must end instead.
    pub(crate) fn begin_pass(&self) -> bool {
        self.is_woken.set(false);
        !self.is_stopping()
    }

    /// Whether there was a wake-up since [`RunState::begin_pass`].
    pub(crate) fn is_woken(&self) -> bool {
        self.is_woken.get()
    }

    /// Makes the next wake-up wake `waker`. The task must have checked [`RunState::is_woken`] first.
    pub(crate) fn sleep(&self, waker: &Waker) {
        debug_assert!(!self.is_woken(), "the task would sleep through a wake-up");
        self.waker.set(Some(waker.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_after_the_stop_runs_no_pass() {
        let state = RunState::default();
        state.stop();
        state.start();
        assert!(!state.begin_pass());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "sleep through a wake-up")]
    fn the_task_must_not_sleep_after_a_wake_up() {
        let state = RunState::default();
        state.begin_pass();
        state.wake();
        state.sleep(Waker::noop());
    }
}
