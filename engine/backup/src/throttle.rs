//! Limits the rate at which a backup copies, and the time for which it may pin a shard's segments.
//!
//! The rate limit is `backup.bytes_per_s`, and is lifted when the node shuts down. The WAL cannot reuse *pinned*
//! segments, so a copy to a slow store is aborted after [`PIN_TIMEOUT`]. Blocking; runs on the backup threads.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_recovery::backup::Meter;
use ankusa_ring::lock;
use ankusa_runtime::system::System;
use ankusa_wal::relocate::Pace;

use crate::Shared;

/// How long a slow store may keep the WAL from reusing a shard's segments. Pauses for the rate limit
/// do not count. The next run reuses the objects that were completed.
pub(super) const PIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How far a copy may run ahead of its rate. This is short, because commits to the WAL wait for the disk while a burst
/// is being read.
const BURST_US: u64 = 2_000;

/// The rate limit divided by this value, rounded up, is the number of files that a shard may copy at once. The value
/// equals the default limit. At that rate, a second file would only take bandwidth from other connections, and cause
/// bursts that delay commits.
const FILE_BYTES_PER_S: u64 = 64 << 20;

/// Limits the copy rate until the node shuts down, and enforces [`PIN_TIMEOUT`]. Clones share both.
#[derive(Clone)]
pub(super) struct Throttle {
    rate: Arc<Mutex<Rate>>,
    pin: Arc<Mutex<PinTime>>,
    began: Instant,
    shared: Arc<Shared>,
    pub(super) system: System,
}

struct Rate {
    bytes_per_s: u64,
    pace: Pace,
}

impl Rate {
    fn new(bytes_per_s: u64) -> Rate {
        let pace = Pace::new(bytes_per_s).with_burst(BURST_US);
        Rate { bytes_per_s, pace }
    }
}

struct PinTime {
    deadline: Instant,
    paused_until: Instant,
}

impl PinTime {
    fn start(now: Instant) -> Arc<Mutex<PinTime>> {
        Arc::new(Mutex::new(PinTime {
            deadline: now + PIN_TIMEOUT,
            paused_until: now,
        }))
    }

    /// Extends the deadline by a pause for the rate limit. Time in which several threads pause counts once.
    fn pause(&mut self, now: Instant, pause: Duration) {
        self.deadline += (now + pause).saturating_duration_since(self.paused_until.max(now));
        self.paused_until = self.paused_until.max(now + pause);
    }
}

impl Throttle {
    pub(super) fn new(system: &System, shared: &Arc<Shared>) -> Throttle {
        Throttle {
            rate: Arc::new(Mutex::new(Rate::new(
                shared.bytes_per_s.load(Ordering::Relaxed),
            ))),
            pin: PinTime::start(system.now()),
            system: system.clone(),
            began: system.now(),
            shared: Arc::clone(shared),
        }
    }

    /// Starts a new `PIN_TIMEOUT` for one shard. Clones that are made after this call share its deadline.
    pub(super) fn begin_shard(&mut self) {
        self.pin = PinTime::start(self.system.now());
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.system.now() >= lock(&self.pin).deadline
    }

    /// How many files the current limit lets a shard copy at once, up to `files_max`.
    pub(super) fn allow_files(&self, files_max: usize) -> usize {
        let bytes_per_s = self.shared.bytes_per_s.load(Ordering::Relaxed);
        let files = files_max.min(bytes_per_s.div_ceil(FILE_BYTES_PER_S) as usize);
        self.shared.most_files.fetch_max(files, Ordering::SeqCst);
        files
    }

    /// Charges `bytes` to the rate limit, and returns how long the caller must pause. The pause extends the
    /// deadline.
    fn pause_for(&self, bytes: u64) -> Duration {
        let now = self.system.now();
        let bytes_per_s = self.shared.bytes_per_s.load(Ordering::Relaxed);
        let mut rate = lock(&self.rate);
        if rate.bytes_per_s != bytes_per_s {
            *rate = Rate::new(bytes_per_s);
        }
        let pause = Duration::from_micros(
            rate.pace
                .spend((now - self.began).as_micros() as u64, bytes),
        );
        lock(&self.pin).pause(now, pause);
        pause
    }
}

impl Meter for Throttle {
    fn spend(&mut self, bytes: u64) -> bool {
        self.shared.copied_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut left = self.pause_for(bytes);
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

    fn throttle(bytes_per_s: u64) -> Throttle {
        let shared = Shared {
            bytes_per_s: bytes_per_s.into(),
            is_hurried: true.into(),
            ..Shared::default()
        };
        Throttle::new(&System::REAL, &Arc::new(shared))
    }

    #[test]
    fn copy_stops_at_the_pin_deadline_and_rate_limit_pauses_extend_it() {
        let mut throttle = throttle(1 << 20);
        lock(&throttle.pin).deadline = Instant::now();
        assert!(!throttle.spend(0));
        assert!(throttle.spend(1 << 32));
    }

    #[test]
    fn only_a_limit_above_the_default_allows_several_files() {
        for (mebibytes, files) in [(1, 1), (64, 1), (65, 2), (256, 4), (1 << 20, 5)] {
            let throttle = throttle(mebibytes << 20);
            assert_eq!(throttle.allow_files(5), files);
            assert_eq!(throttle.allow_files(1), 1);
            assert_eq!(throttle.shared.most_files.load(Ordering::SeqCst), files);
        }
    }

    #[test]
    fn a_new_limit_applies_to_a_running_copy() {
        let throttle = throttle(1 << 20);
        assert!(throttle.pause_for(1 << 30) > Duration::from_secs(1000));
        throttle
            .shared
            .bytes_per_s
            .store(1 << 30, Ordering::Relaxed);
        assert!(throttle.pause_for(1 << 30) <= Duration::from_secs(1));
    }
}
