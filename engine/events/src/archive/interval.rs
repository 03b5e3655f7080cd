//! Decides how long the archive's task on a core waits between two passes over the new hooks. This file does no I/O.
//!
//! A pass copies every hook that has arrived since the previous one, and the encoder then compresses
//! them without a pause. At 50 MB per second, an interval of 50 ms would keep the core busy for about
//! a millisecond, and the encoder's CPU for five. Acknowledgements wait behind both, because the Kafka
//! client or a core may need that CPU. The interval therefore shrinks until a pass fills about one batch.
//!
//! With little traffic the interval stays long, because each pass wakes two threads.

use std::time::Duration;

use super::feeder::BATCH_BYTES;

/// The possible intervals, longest first. Each divides the 100 ms of the core's other periodic tasks,
/// so that they share their wake-ups. With the longest, new hooks are still in the WAL's read cache.
const STEPS_MS: [u64; 4] = [50, 25, 10, 5];

/// The interval before the next pass. The default is the longest.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Interval {
    step: usize,
}

impl Interval {
    /// The interval that follows this one, whose pass has copied `bytes`.
    ///
    /// It grows by only one step at a time. A pass also finds little while the disk or a sender
    /// stalls, and the hooks of that stall arrive just afterwards.
    pub(super) fn after(self, bytes: u64) -> Interval {
        let bytes_per_ms = bytes / STEPS_MS[self.step];
        let fits = |ms: &u64| bytes_per_ms.saturating_mul(*ms) <= BATCH_BYTES as u64;
        let longest_fitting = STEPS_MS.iter().position(fits);
        let wanted = longest_fitting.unwrap_or(STEPS_MS.len() - 1);
        Interval {
            step: wanted.max(self.step.saturating_sub(1)),
        }
    }

    pub(super) fn duration(self) -> Duration {
        Duration::from_millis(STEPS_MS[self.step])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The intervals in milliseconds after passes at these rates, in MB per second.
    fn intervals(rates: &[u64]) -> Vec<u128> {
        let mut interval = Interval::default();
        let pass = |rate: &u64| {
            interval = interval.after(rate * interval.duration().as_micros() as u64);
            interval.duration().as_millis()
        };
        rates.iter().map(pass).collect()
    }

    #[test]
    fn a_steady_rate_gets_the_longest_interval_that_fills_at_most_one_batch() {
        for (rate, ms) in [(0, 50), (5, 50), (6, 25), (11, 10), (27, 5), (1_000, 5)] {
            assert_eq!(intervals(&[rate; 3]), [ms; 3], "{rate} MB/s");
        }
    }

    #[test]
    fn a_stall_lengthens_the_interval_by_one_step_per_pass() {
        assert_eq!(intervals(&[50, 0, 50]), [5, 10, 5]);
        assert_eq!(intervals(&[50, 0, 0, 0, 0]), [5, 10, 25, 50, 50]);
    }
}
