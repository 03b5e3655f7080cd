//! Token buckets that all cores share, implemented with the generic cell rate algorithm (GCRA).
//!
//! The state of a bucket is the time at which it is full again. A request is one compare-and-swap,
//! so the rate does not depend on which cores receive the traffic. Times are monotonic nanoseconds.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::config::rate_limits::RateLimit;
use crate::platform::budget::Amount;

/// About 146 years. Durations are clamped to it, so that their sums do not overflow.
const DURATION_NS_MAX: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Rate {
    unit_ns: f64,
    burst: u64,
}

impl Rate {
    /// The time that refills `units`.
    fn refill_ns(self, units: u64) -> u64 {
        ((units as f64 * self.unit_ns) as u64).min(DURATION_NS_MAX)
    }
}

/// A rate of hooks and a rate of bytes. At least one is set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Rates([Option<Rate>; 2]);

impl Rates {
    pub(super) fn of(limit: &RateLimit) -> Option<Rates> {
        let bytes_per_second = limit.bytes_per_second.map(|bytes| bytes as f64);
        let rate = |(per_second, burst): (f64, u64)| Rate {
            unit_ns: 1e9 / per_second,
            burst,
        };
        let hooks = limit.rate.zip(limit.burst).map(rate);
        let bytes = bytes_per_second.zip(limit.burst_bytes).map(rate);
        hooks.or(bytes).map(|_| Rates([hooks, bytes]))
    }
}

/// The state for one [`Rates`]. The default is full.
#[derive(Debug, Default)]
pub(super) struct Bucket([AtomicU64; 2]);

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
            let cost_ns = rates.0[at].map_or(0, |rate| rate.refill_ns(units));
            let _ = self.0[at].fetch_update(Relaxed, Relaxed, |ns| ns.checked_sub(cost_ns));
        }
    }

    pub(super) fn full_at_ns(&self) -> u64 {
        self.0[0].load(Relaxed).max(self.0[1].load(Relaxed))
    }

    pub(super) fn fill(&self) {
        self.0.iter().for_each(|full_at| full_at.store(0, Relaxed));
    }

    fn take_one(&self, rates: Rates, at: usize, units: u64, now_ns: u64) -> Result<(), u64> {
        let Some(rate) = rates.0[at].filter(|_| units > 0) else {
            return Ok(());
        };
        let latest_ns = now_ns + rate.refill_ns(rate.burst.saturating_sub(units));
        let cost_ns = rate.refill_ns(units);
        let take = |full_at: u64| (full_at <= latest_ns).then(|| full_at.max(now_ns) + cost_ns);
        match self.0[at].fetch_update(Relaxed, Relaxed, take) {
            Ok(_) => Ok(()),
            Err(full_at) => Err(full_at - latest_ns),
        }
    }
}
