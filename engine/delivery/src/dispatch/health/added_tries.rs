//! Times the *added tries*: the hooks that a breaker tries during its first open period.
//!
//! Most outages are deploys of a few seconds, but by default a breaker first opens for 30 seconds. It
//! therefore also tries a hook after 1, 3, 7 and 15 seconds, and a success closes it.
//!
//! Invariant: a failed try changes neither the breaker's own periods nor the hook's attempts. No
//! outage therefore stops a sink for longer, or makes a dead letter sooner, than it would without
//! these tries.
//!
//! It does no I/O and reads no clock.
//!
//! Each shard has its own state, and uses it only on its core.

/// The wait before the first try.
pub(crate) const FIRST_TRY_MS: u64 = 1_000;

/// How many tries fit into the first open period.
const TRIES_MAX: u32 = 4;

/// Whether a sink with this `max_attempts` gets added tries. One hook can get all the tries, and an
/// operator who allows so few attempts wants to limit how often a hook runs.
pub(crate) fn suit(attempts_max: u32) -> bool {
    attempts_max > TRIES_MAX
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AddedTries {
    /// The end of the first open period.
    pub(super) until_ms: u64,
    /// The wait after the next failure.
    wait_ms: u64,
}

impl AddedTries {
    pub(super) fn until(until_ms: u64) -> AddedTries {
        AddedTries {
            until_ms,
            wait_ms: FIRST_TRY_MS,
        }
    }

    /// When the next hook is tried after a failure. Each call doubles the wait.
    pub(super) fn next_ms(&mut self, failed_ms: u64) -> u64 {
        let next_ms = failed_ms.saturating_add(self.wait_ms);
        self.wait_ms = self.wait_ms.saturating_mul(2);
        next_ms.min(self.until_ms)
    }
}
