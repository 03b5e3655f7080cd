//! A token bucket that threads can share, implemented with the generic cell rate algorithm (GCRA).
//!
//! The state of a bucket is the time at which it is full again. Taking tokens is one compare-and-swap, so the
//! rate does not depend on which cores receive the traffic. Times are monotonic nanoseconds.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// About 146 years. Durations are clamped to it, so that their sums do not overflow.
const DURATION_NS_MAX: u64 = 1 << 62;

/// The refill rate and the size of a bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rate {
    /// The time that refills one token.
    pub token_ns: f64,
    /// The tokens in a full bucket.
    pub burst: u64,
}

impl Rate {
    /// The time that refills `tokens`.
    fn refill_ns(self, tokens: u64) -> u64 {
        ((tokens as f64 * self.token_ns) as u64).min(DURATION_NS_MAX)
    }

    /// The latest time of being full at which a bucket has `tokens` at `now_ns`.
    fn latest_ns(self, tokens: u64, now_ns: u64) -> u64 {
        now_ns + self.refill_ns(self.burst.saturating_sub(tokens))
    }
}

/// The state of a bucket. The default is full.
#[derive(Debug, Default)]
pub struct TokenBucket(AtomicU64);

impl TokenBucket {
    /// Takes `tokens`, or returns the nanoseconds until it has them. More tokens than the burst are taken
    /// from a full bucket, and later calls wait correspondingly longer.
    pub fn take(&self, rate: Rate, tokens: u64, now_ns: u64) -> Result<(), u64> {
        let (latest_ns, cost_ns) = (rate.latest_ns(tokens, now_ns), rate.refill_ns(tokens));
        let take = |full_at: u64| (full_at <= latest_ns).then(|| full_at.max(now_ns) + cost_ns);
        match self.0.try_update(Relaxed, Relaxed, take) {
            Ok(_) => Ok(()),
            Err(full_at) => Err(full_at - latest_ns),
        }
    }

    /// The nanoseconds until the bucket has `tokens`.
    pub fn wait_ns(&self, rate: Rate, tokens: u64, now_ns: u64) -> u64 {
        self.full_at_ns()
            .saturating_sub(rate.latest_ns(tokens, now_ns))
    }

    /// Returns tokens that were taken.
    pub fn refund(&self, rate: Rate, tokens: u64) {
        let cost_ns = rate.refill_ns(tokens);
        let _ = self
            .0
            .try_update(Relaxed, Relaxed, |ns| ns.checked_sub(cost_ns));
    }

    /// Makes the bucket at worst empty at `rate`. Tokens taken at a slower rate would delay it for longer.
    pub fn clamp(&self, rate: Rate, now_ns: u64) {
        self.0.fetch_min(rate.latest_ns(0, now_ns), Relaxed);
    }

    pub fn full_at_ns(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub fn fill(&self) {
        self.0.store(0, Relaxed);
    }
}
