//! Measures the recent deliveries of one lane: their rate and their mean duration. A *lane* is the
//! queue of one sink on one shard.
//!
//! The lane uses a second meter for the rate of its new hooks. The values are estimates for `status`
//! and for the gauges. They also decide whether a replay starts at a low rate, which it must not in a
//! lane that is busy with normal traffic. There is no I/O and no clock.
//!
//! Each shard has its own state, and uses it only on its core.

/// Deliveries are counted in periods of this length. The rate covers the current period and the one
/// before it.
const PERIOD_MS: u64 = 5_000;
/// The number of deliveries that the mean duration covers.
const SAMPLES_MAX: u8 = 64;

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// The beginning of the current period.
    since_ms: u64,
    count: u32,
    /// The deliveries of the previous period, unless the lane was idle.
    previous: Option<u32>,
    /// The moving average of their duration.
    mean_ms: f32,
    samples: u8,
}

impl Meter {
    pub(crate) fn count(&mut self, took_ms: u64, now_ms: u64) {
        self.samples = (self.samples + 1).min(SAMPLES_MAX);
        self.mean_ms += (took_ms as f32 - self.mean_ms) / f32::from(self.samples);
        let age_ms = now_ms.saturating_sub(self.since_ms);
        if self.count == 0 || age_ms >= 2 * PERIOD_MS {
            (self.since_ms, self.count, self.previous) = (now_ms, 0, None);
        } else if age_ms >= PERIOD_MS {
            self.since_ms += PERIOD_MS;
            self.previous = Some(std::mem::take(&mut self.count));
        }
        self.count = self.count.saturating_add(1);
    }

    /// For an attempt that has timed out after `took_ms`: whether other deliveries have succeeded
    /// during it or shortly before, and take at least a quarter of that time. That suggests a queue
    /// at the consumer, and not an outage.
    pub(crate) fn is_slow_beside(&self, took_ms: u64, now_ms: u64) -> bool {
        self.since_ms + 2 * PERIOD_MS + took_ms > now_ms && 4.0 * self.mean_ms >= took_ms as f32
    }

    /// The deliveries per second of one connection that is always busy.
    pub(crate) fn per_slot(&self) -> Option<f64> {
        (self.mean_ms >= 0.1).then(|| 1000.0 / f64::from(self.mean_ms))
    }

    pub(crate) fn per_second(&self, now_ms: u64) -> f64 {
        let age_ms = now_ms.saturating_sub(self.since_ms);
        let (count, span_ms) = match self.previous {
            _ if age_ms >= 2 * PERIOD_MS => return 0.0,
            Some(previous) => (self.count.saturating_add(previous), age_ms + PERIOD_MS),
            None => (self.count, age_ms.max(1_000)),
        };
        f64::from(count) * 1000.0 / span_ms as f64
    }
}
