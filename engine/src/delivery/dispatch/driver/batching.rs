//! Starts the deliveries of hooks that arrive in quick succession together. Pure.
//!
//! A batch shares its system calls and wake-ups, and finds its code in the CPU cache. A hook that follows a
//! quiet period does not wait.

use std::cell::Cell;

/// The longest time for which a new hook waits for others.
const WAIT_MS: u64 = 10;
/// A batch of this size starts at once. It stays below the default concurrency of a sink.
const HOOKS_MAX: u32 = 16;
/// For how long no hook waits after one has waited alone, which saved nothing.
const SUSPENSION_MS: u64 = 200;

#[derive(Default)]
pub(super) struct Batching {
    /// The new hooks since the last batch.
    hooks: Cell<u32>,
    has_waited: Cell<bool>,
    next_ms: Cell<u64>,
    suspended_until_ms: Cell<u64>,
}

impl Batching {
    /// Counts a new hook. Returns whether the dispatcher must be woken, to set its timer or to start the batch.
    pub(super) fn add(&self) -> bool {
        self.hooks.update(|hooks| hooks.saturating_add(1));
        !(2..HOOKS_MAX).contains(&self.hooks.get())
    }

    /// Makes the batch start without waiting for further hooks.
    pub(super) fn fill(&self) {
        self.hooks.set(HOOKS_MAX);
    }

    /// When the waiting hooks start, if there are any.
    pub(super) fn due_ms(&self) -> Option<u64> {
        (self.hooks.get() > 0).then(|| self.next_ms.get())
    }

    /// Ends the batch if it is due. Returns false while its hooks must wait.
    pub(super) fn take_if_due(&self, now_ms: u64) -> bool {
        if (1..HOOKS_MAX).contains(&self.hooks.get()) && now_ms < self.next_ms.get() {
            self.has_waited.set(true);
            return false;
        }
        match (self.hooks.take(), self.has_waited.take()) {
            (1, true) => self.suspended_until_ms.set(now_ms + SUSPENSION_MS),
            (1.., _) if now_ms >= self.suspended_until_ms.get() => {
                self.next_ms.set(now_ms + WAIT_MS);
            }
            _ => {}
        }
        true
    }
}
