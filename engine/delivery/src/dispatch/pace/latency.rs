//! Detects a queue at the consumer from the duration of successful attempts.
//!
//! A consumer that queues requests refuses none until they all time out. The *pacer*, which slows down
//! an overloaded sink, must therefore lower its *window*, the limit on attempts in flight, while they
//! still succeed. The *level* of an attempt is the number in flight when it starts.
//!
//! The length of the sink's timeout is known here only after an attempt has run into it, so nothing
//! is detected before that. There is no I/O and no clock.
//!
//! The state belongs to the sink's pacer, which all cores share behind a lock.

/// The weight of the newest success in a mean.
const WEIGHT: f64 = 0.3;

#[derive(Debug, Default)]
pub(super) struct Latency {
    /// The duration of the last attempt that timed out.
    pub(super) timeout_ms: Option<u64>,
    /// The moving average of the duration of successes.
    pub(super) mean_ms: f64,
    /// The same for their level.
    mean_level: f64,
    fastest_ms: Option<u64>,
    /// The mean duration with a window of 1. That much is not caused by the node's own requests
    /// queueing.
    alone_ms: f64,
}

impl Latency {
    pub(super) fn accepted(&mut self, level: u32, window: Option<u32>, took_ms: u64) {
        let weight = if self.fastest_ms.is_some() {
            WEIGHT
        } else {
            1.0
        };
        self.fastest_ms = Some(self.fastest_ms.unwrap_or(u64::MAX).min(took_ms));
        self.mean_level += weight * (f64::from(level) - self.mean_level);
        self.mean_ms += weight * (took_ms as f64 - self.mean_ms);
        if window == Some(1) && self.mean_level < 1.1 {
            self.alone_ms = self.mean_ms;
        }
    }

    /// Whether requests wait in a queue, and take more than this share of the timeout. A queue is
    /// assumed if they take three times as long as the fastest success, and 1.5 times as long as a
    /// request that runs alone.
    pub(super) fn is_queueing(&self, share: f64) -> bool {
        (self.timeout_ms.zip(self.fastest_ms)).is_some_and(|(timeout_ms, fastest_ms)| {
            let unqueued_ms = (3.0 * fastest_ms as f64).max(1.5 * self.alone_ms);
            self.mean_ms > unqueued_ms.max(share * timeout_ms as f64)
        })
    }

    /// Whether more attempts are in flight than the `rate` and the usual duration explain, to a
    /// consumer that has timed out before. Some are then probably hanging, which their timeouts
    /// would show only much later.
    pub(super) fn may_hang(&self, level: u32, rate: f64) -> bool {
        let expected = rate * self.mean_ms / 1000.0;
        self.timeout_ms.is_some() && f64::from(level) >= 1.5 * expected + 2.0
    }

    /// The window at which a request takes half of the timeout. Behind a queue, the duration is
    /// proportional to the level.
    pub(super) fn safe_window(&self) -> u32 {
        (self.mean_level * self.timeout_ms.unwrap_or(0) as f64 / (2.0 * self.mean_ms)) as u32
    }
}
