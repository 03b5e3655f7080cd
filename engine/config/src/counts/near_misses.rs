//! Counts the requests to an unverified source that only its `methods` or `sub_paths` have refused.
//!
//! Without a credential, nothing tells such a request from a scanner's. `status` therefore reports them only at a
//! source that has accepted no hook.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::counts::Failures;

/// Fewer refusals may be a person who opens the URL in a browser.
const REFUSALS_MIN: u64 = 10;

/// The setting that has refused a request.
#[derive(Clone, Copy, Debug)]
pub enum NearMiss {
    Method,
    SubPath,
    MethodAndSubPath,
}

/// The counts since the settings were loaded. They are not part of the settings, so all values are equal.
#[derive(Debug, Default)]
pub struct NearMisses {
    refusals: Failures<Option<NearMiss>>,
    /// The hooks of `ankusa send`, which do not show that the sender gets through.
    test_hooks: AtomicU64,
}

impl NearMisses {
    pub fn note(&self, now_ms: u64, cause: NearMiss) {
        self.refusals.add_example(now_ms, Some(cause));
    }

    pub fn note_test_hook(&self) {
        self.test_hooks.fetch_add(1, Relaxed);
    }

    pub fn test_hooks(&self) -> u64 {
        self.test_hooks.load(Relaxed)
    }

    /// The number of refusals and the cause of the latest, if there are many and it came after `since_ms`.
    pub fn many_since(&self, since_ms: u64) -> Option<(u64, NearMiss)> {
        let (count, cause) = self.refusals.since(since_ms)?;
        (count >= REFUSALS_MIN).then_some((count, cause?))
    }
}
