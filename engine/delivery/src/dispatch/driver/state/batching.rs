//! Decides when new hooks are scheduled, so that hooks which arrive in quick succession start together.
//!
//! The deliveries of a batch share their system calls and wake-ups, and find their code in the CPU
//! cache. A hook that follows a quiet period starts at once. Those that arrive in the next
//! [`WAIT_MS`] wait, and start together. Only the count of the hooks is kept here. It does no I/O
//! and reads no clock.
//!
//! Each shard has its own state, and uses it only on its core.

/// The longest time for which a new hook waits for others.
const WAIT_MS: u64 = 10;
/// A batch of this size starts at once. The size is below the default limit on a sink's concurrent
/// attempts, so that a whole batch can start together.
const HOOKS_MAX: u32 = 16;
/// If a hook has waited and no other has joined it, the wait saved nothing. Batching is then turned off
/// for this long.
const SUSPENSION_MS: u64 = 200;

#[derive(Default)]
pub(super) struct Batching {
    /// The number of new hooks since the last batch.
    hooks: u32,
    /// Whether those hooks have been told to wait.
    has_waited: bool,
    /// The earliest time at which a batch that is not full may start.
    next_ms: u64,
    suspended_until_ms: u64,
}

impl Batching {
    /// Counts a new hook. Returns whether the dispatcher must be woken: for the first hook, to set its
    /// timer, and for a full batch, to start it.
    pub(super) fn add(&mut self) -> bool {
        self.hooks = self.hooks.saturating_add(1);
        !(2..HOOKS_MAX).contains(&self.hooks)
    }

    /// Makes the batch start without waiting for further hooks.
    pub(super) fn fill(&mut self) {
        self.hooks = HOOKS_MAX;
    }

    /// When the waiting hooks start, if there are any.
    pub(super) fn due_ms(&self) -> Option<u64> {
        (self.hooks > 0).then_some(self.next_ms)
    }

    /// Ends the batch if it is due. Returns false while its hooks must wait.
    pub(super) fn take_if_due(&mut self, now_ms: u64) -> bool {
        if (1..HOOKS_MAX).contains(&self.hooks) && now_ms < self.next_ms {
            self.has_waited = true;
            return false;
        }
        let hooks = std::mem::take(&mut self.hooks);
        let has_waited = std::mem::take(&mut self.has_waited);
        if hooks == 1 && has_waited {
            self.suspended_until_ms = now_ms + SUSPENSION_MS;
        } else if hooks > 0 && now_ms >= self.suspended_until_ms {
            self.next_ms = now_ms + WAIT_MS;
        }
        true
    }
}
