//! Whether the hooks of a source have had their dedupe key, since its settings were loaded.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use crate::config::grouping::Failures;

/// Fewer hooks without a key may be the pings with which a sender is set up.
const MISSING_MIN: u64 = 20;

/// The counts are not part of the settings, so all values are equal.
#[derive(Debug, Default)]
pub(crate) struct KeyCounts {
    was_found: AtomicBool,
    missing: Failures,
    last_fingerprint: AtomicU32,
}

impl PartialEq for KeyCounts {
    fn eq(&self, _: &KeyCounts) -> bool {
        true
    }
}

impl KeyCounts {
    /// From then on, nothing needs to be noted.
    pub(crate) fn was_found(&self) -> bool {
        self.was_found.load(Relaxed)
    }

    pub(crate) fn note_found(&self) {
        self.was_found.store(true, Relaxed);
    }

    /// A body that repeats, as a ping does, counts once.
    pub(crate) fn note_missing(
        &self,
        fingerprint: u32,
        now_ms: u64,
        reason: &dyn std::error::Error,
    ) {
        if self.last_fingerprint.swap(fingerprint, Relaxed) != fingerprint {
            self.missing.add(now_ms, reason);
        }
    }

    /// Why the latest hook had no key, if it arrived after `since_ms` and no hook has had one.
    pub(crate) fn never_found(&self, since_ms: u64) -> Option<String> {
        let (count, reason) = self.missing.since(since_ms)?;
        (count >= MISSING_MIN && !self.was_found()).then_some(reason)
    }
}
