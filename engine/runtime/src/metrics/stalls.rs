//! Detects stalls of a core from the delays of a periodic task.
//!
//! Pure; the caller passes the time.

use std::cell::Cell;
use std::time::Duration;

/// Measures the gaps between the ticks of a periodic task.
#[derive(Debug)]
pub struct StallMeter {
    interval_us: u64,
    tolerance_us: u64,
    last_us: Cell<Option<u64>>,
}

impl StallMeter {
    /// Creates a meter for ticks `interval` apart. A tick that is late by more than `tolerance` is a stall.
    pub fn new(interval: Duration, tolerance: Duration) -> StallMeter {
        StallMeter {
            interval_us: interval.as_micros() as u64,
            tolerance_us: tolerance.as_micros() as u64,
            last_us: Cell::new(None),
        }
    }

    /// Records a tick at `now_us`. If the core has stalled since the previous tick, returns how many microseconds
    /// this one is late.
    pub fn beat(&self, now_us: u64) -> Option<u64> {
        let last_us = self.last_us.replace(Some(now_us))?;
        let late_us = now_us.saturating_sub(last_us + self.interval_us);
        (late_us > self.tolerance_us).then_some(late_us)
    }
}
