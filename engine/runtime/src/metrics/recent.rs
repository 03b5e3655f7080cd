//! Latency percentiles over the last minute. Each core has its own window.

use hdrhistogram::Histogram;

const SLOTS: usize = 6;
const SLOT_US: u64 = 10_000_000;
/// Longer latencies are recorded as this value.
const LATENCY_US_MAX: u64 = 600_000_000;

/// The latencies of the last 50 to 60 seconds, in microseconds, with an error below 1%.
pub struct RecentLatency {
    /// Newest first.
    slots: [Histogram<u64>; SLOTS],
    period: u64,
}

impl Default for RecentLatency {
    fn default() -> Self {
        RecentLatency {
            slots: std::array::from_fn(|_| merge([])),
            period: 0,
        }
    }
}

impl RecentLatency {
    pub const WINDOW_MS: u64 = SLOTS as u64 * SLOT_US / 1000;

    pub fn record(&mut self, micros: u64) {
        self.slots[0].saturating_record(micros);
    }

    /// Drops what has left the window. Call it periodically; `record` reads no clock.
    pub fn advance(&mut self, now_us: u64) {
        let period = now_us / SLOT_US;
        for _ in (self.period..period).take(SLOTS) {
            self.slots.rotate_right(1);
            self.slots[0].reset();
        }
        self.period = period;
    }

    pub fn snapshot(&self) -> Histogram<u64> {
        merge(&self.slots)
    }
}

/// The sum of snapshots.
pub fn merge<'a>(parts: impl IntoIterator<Item = &'a Histogram<u64>>) -> Histogram<u64> {
    let mut sum = Histogram::new_with_max(LATENCY_US_MAX, 2).expect("the bounds are valid");
    for part in parts {
        // Fails only if the bounds differ.
        let _ = sum.add(part);
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_request_leaves_the_window_after_a_minute() {
        let mut recent = RecentLatency::default();
        recent.record(u64::MAX);
        recent.advance(59_000_000);
        recent.record(100);
        assert!(recent.snapshot().max() >= LATENCY_US_MAX);
        recent.advance(60_000_000);
        assert_eq!((recent.snapshot().len(), recent.snapshot().max()), (1, 100));
        recent.advance(u64::MAX);
        assert!(recent.snapshot().is_empty());
    }
}
