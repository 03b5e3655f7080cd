//! Delays that double after each failure. Pure.

/// The delays between retries. It has no state and no jitter: the caller counts the failures.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The delay after the first failure.
    pub first_ms: u64,
    /// The longest delay, at which the doubling stops.
    pub max_ms: u64,
}

impl Backoff {
    /// The delay after failure number `failures`, counted from 1.
    pub fn delay_ms(self, failures: u32) -> u64 {
        let factor = 1u64.checked_shl(failures.saturating_sub(1));
        (self.first_ms.saturating_mul(factor.unwrap_or(u64::MAX))).min(self.max_ms)
    }
}
