//! Detects stalls of a core from the delays of a periodic task.
//!
//! Pure; the caller passes the time.

use std::cell::Cell;
use std::time::Duration;

/// Measures the gaps between the ticks of a periodic task.
#[derive(Debug)]
pub struct StallMeter {
    longest_us: u64,
    last_us: Cell<Option<u64>>,
}

impl StallMeter {
    /// Creates a meter for ticks `interval` apart. A tick that is late by more than `tolerance` is a stall.
    pub fn new(interval: Duration, tolerance: Duration) -> StallMeter {
        StallMeter {
            longest_us: (interval + tolerance).as_micros() as u64,
            last_us: Cell::new(None),
        }
    }

    /// Records a tick at `now_us`. Returns true if the core stalled since the previous tick.
    pub fn beat(&self, now_us: u64) -> bool {
        self.last_us
            .replace(Some(now_us))
            .is_some_and(|last_us| now_us.saturating_sub(last_us) > self.longest_us)
    }
}
