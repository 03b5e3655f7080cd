//! Whether the hooks of a source have had their dedupe key, since its settings were loaded.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use crate::counts::Failures;

/// Fewer hooks without a key may be the pings with which a sender is set up.
const MISSING_MIN: u64 = 20;
/// Once the key has been found, a shorter run may be a burst of an event type that never has one.
const RUN_MIN: u64 = 200;

#[derive(Debug, Default)]
pub struct KeyCounts {
    was_found: AtomicBool,
    /// The different hooks without a key since the last one with a key.
    run: AtomicU64,
    /// Those that have made a run long enough to report.
    missing: Failures,
    last_fingerprint: AtomicU32,
    /// The mismatches that got 503, with the hook that has the key of the latest.
    pub refused_mismatches: Failures<ankusa_wal::HookId>,
    /// The mismatches that no sink wanted, and that are therefore no dead letters.
    pub unwanted_mismatches: Failures<ankusa_wal::HookId>,
}

impl KeyCounts {
    /// Whether a hook with a key would change nothing. The cores then only read the counts.
    pub fn is_healthy(&self) -> bool {
        self.was_found.load(Relaxed) && self.run.load(Relaxed) == 0
    }

    pub fn note_found(&self) {
        self.was_found.store(true, Relaxed);
        self.run.store(0, Relaxed);
    }

    /// A body that repeats, as a ping does, counts once.
    pub fn note_missing(&self, fingerprint: u32, now_ms: u64, reason: &dyn std::error::Error) {
        if self.last_fingerprint.swap(fingerprint, Relaxed) != fingerprint
            && self.run.fetch_add(1, Relaxed) + 1 >= self.run_min()
        {
            self.missing.add(now_ms, reason);
        }
    }

    fn run_min(&self) -> u64 {
        match self.was_found.load(Relaxed) {
            true => RUN_MIN,
            false => MISSING_MIN,
        }
    }

    /// The current run of hooks without a key, if it is long and its latest hook arrived after `since_ms`.
    pub fn long_run(&self, since_ms: u64) -> Option<KeylessRun> {
        let hooks = self.run.load(Relaxed);
        let (_, reason) = self.missing.since(since_ms)?;
        (hooks >= self.run_min()).then(|| KeylessRun {
            hooks,
            follows_a_key: self.was_found.load(Relaxed),
            reason,
        })
    }
}

/// Consecutive hooks without a key.
pub struct KeylessRun {
    pub hooks: u64,
    pub follows_a_key: bool,
    /// Why the latest had no key.
    pub reason: String,
}
