//! The retry delay and attempt limit of failed deliveries.
//!
//! After the n-th failed attempt, the delay is `min(max, base · 2^(n−1))` times a random factor in
//! [0.5, 1.0]. It is never shorter than the sink's `Retry-After`, which is honoured up to one hour. The
//! functions are pure, so any thread may call them.

pub(crate) use crate::dispatch::outcome::RETRY_AFTER_MS_MAX;
use ankusa_limits::Backoff;

/// Retry settings of one sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Delay after the first failure, milliseconds.
    pub base_ms: u64,
    /// Longest delay, milliseconds.
    pub max_ms: u64,
    /// Attempts before a delivery becomes a dead letter.
    pub attempts_max: u32,
    /// Whether to pick the delay at random between half of its value and its full value.
    pub jitter: bool,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy {
            base_ms: 100,
            max_ms: 300_000,
            attempts_max: 84,
            jitter: true,
        }
    }
}

impl RetryPolicy {
    /// The delay in milliseconds, at least 1, after attempt number `attempt` (counted from 1) has failed.
    /// `random` is 64 random bits.
    pub fn delay_ms(&self, attempt: u32, random: u64) -> u64 {
        let (first_ms, max_ms) = (self.base_ms, self.max_ms);
        let whole = Backoff { first_ms, max_ms }.delay_ms(attempt);
        let delay = if self.jitter {
            let half = whole / 2;
            let span = u128::from(whole - half + 1);
            half + ((u128::from(random) * span) >> 64) as u64
        } else {
            whole
        };
        delay.max(1)
    }

    /// The delay when the sink sent a `Retry-After` of `asked_ms`.
    pub fn delay_with_retry_after_ms(&self, attempt: u32, random: u64, asked_ms: u64) -> u64 {
        self.delay_ms(attempt, random)
            .max(asked_ms.min(RETRY_AFTER_MS_MAX))
    }

    /// Limits the time remaining until a persisted due time. A time beyond both the maximum backoff and the
    /// maximum `Retry-After` was written with a wrong clock, and is replaced by the maximum backoff.
    pub(crate) fn clamp_ms(&self, left_ms: u64) -> u64 {
        if left_ms > self.max_ms.max(RETRY_AFTER_MS_MAX) {
            self.max_ms
        } else {
            left_ms
        }
    }
}
