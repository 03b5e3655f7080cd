//! Limits the rate and the time of a backup's copies. Blocking.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_recovery::backup::Meter;
use ankusa_wal::relocate::Pace;

use crate::cores::backups::Shared;
use crate::platform::system::{System, lock};

/// How long a slow store may keep the WAL from reusing a shard's segments. Pauses for the rate limit
/// do not count. The next run reuses the objects that were completed.
pub(super) const PIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How far a copy may run ahead of its rate. Commits wait behind the reads of a burst.
const BURST_US: u64 = 2_000;

/// Limits the copy rate until the node shuts down, and enforces [`PIN_TIMEOUT`]. Clones share the rate.
#[derive(Clone)]
pub(super) struct Throttle {
    pace: Arc<Mutex<Pace>>,
    began: Instant,
    pub(super) pin_deadline: Instant,
    shared: Arc<Shared>,
    pub(super) system: System,
}

impl Throttle {
    pub(super) fn new(system: &System, bytes_per_s: u64, shared: &Arc<Shared>) -> Throttle {
        Throttle {
            pace: Arc::new(Mutex::new(Pace::new(bytes_per_s).with_burst(BURST_US))),
            system: system.clone(),
            began: system.now(),
            pin_deadline: system.now() + PIN_TIMEOUT,
            shared: Arc::clone(shared),
        }
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.system.now() >= self.pin_deadline
    }
}

impl Meter for Throttle {
    fn spend(&mut self, bytes: u64) -> bool {
        self.shared.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        let now_us = (self.system.now() - self.began).as_micros() as u64;
        let mut left = Duration::from_micros(lock(&self.pace).spend(now_us, bytes));
        self.pin_deadline += left;
        while !left.is_zero() && !self.shared.is_hurried.load(Ordering::SeqCst) {
            let pause = left.min(Duration::from_millis(50));
            self.system.sleep(pause);
            left -= pause;
        }
        !self.is_overdue() && !self.shared.is_given_up.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_stops_at_the_pin_deadline_and_rate_limit_pauses_extend_it() {
        let shared = Arc::new(Shared::default());
        shared.is_hurried.store(true, Ordering::SeqCst);
        let system = System::REAL;
        let mut throttle = Throttle::new(&system, 1 << 20, &shared);
        throttle.pin_deadline = Instant::now();
        assert!(!throttle.spend(0));
        assert!(throttle.spend(1 << 32));
    }
}
