//! The pair of token buckets behind a rate limit: one for hooks and one for bytes. Times are monotonic
//! nanoseconds.
//!
//! A request must get its tokens from both buckets, or it takes none. The cores share the buckets without a lock.

use ankusa_config::rate_limits::RateLimit;
use ankusa_limits::budget::Amount;
use ankusa_runtime::{Rate, TokenBucket};

/// A rate of hooks and a rate of bytes. At least one is set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rates([Option<Rate>; 2]);

impl Rates {
    pub(super) fn of(limit: &RateLimit) -> Option<Rates> {
        let bytes_per_second = limit.bytes_per_second.map(|bytes| bytes as f64);
        let rate = |(per_second, burst): (f64, u64)| Rate {
            token_ns: 1e9 / per_second,
            burst,
        };
        let hooks = limit.rate.zip(limit.burst).map(rate);
        let bytes = bytes_per_second.zip(limit.burst_bytes).map(rate);
        hooks.or(bytes).map(|_| Rates([hooks, bytes]))
    }
}

/// The state for one [`Rates`]. The default is full.
#[derive(Debug, Default)]
pub(super) struct Bucket([TokenBucket; 2]);

impl Bucket {
    /// Takes all of `amount`, or returns the nanoseconds until it fits. A body that exceeds the
    /// burst is taken from a full bucket, and later requests wait correspondingly longer.
    pub(super) fn take(&self, rates: Rates, amount: Amount, now_ns: u64) -> Result<(), u64> {
        self.take_one(rates, 0, amount.count, now_ns)?;
        self.take_one(rates, 1, amount.bytes, now_ns)
            .inspect_err(|_| self.refund(rates, Amount::new(amount.count, 0)))
    }

    pub(super) fn refund(&self, rates: Rates, amount: Amount) {
        for (at, units) in [amount.count, amount.bytes].into_iter().enumerate() {
            if let Some(rate) = rates.0[at] {
                self.0[at].refund(rate, units);
            }
        }
    }

    pub(super) fn full_at_ns(&self) -> u64 {
        self.0[0].full_at_ns().max(self.0[1].full_at_ns())
    }

    pub(super) fn fill(&self) {
        self.0.iter().for_each(TokenBucket::fill);
    }

    fn take_one(&self, rates: Rates, at: usize, units: u64, now_ns: u64) -> Result<(), u64> {
        match rates.0[at] {
            Some(rate) if units > 0 => self.0[at].take(rate, units, now_ns),
            _ => Ok(()),
        }
    }
}
