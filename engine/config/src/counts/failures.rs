//! Counts the failures of one setting, and keeps the latest as an example.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

/// The failures since the settings were loaded, for `status`.
#[derive(Debug, Default)]
pub struct Failures<T = String> {
    count: AtomicU64,
    latest: Mutex<Option<(u64, T)>>,
}

impl Failures {
    pub fn add(&self, now_ms: u64, error: &dyn std::error::Error) {
        self.add_example(now_ms, error.to_string());
    }
}

impl<T: Clone> Failures<T> {
    pub fn add_example(&self, now_ms: u64, example: T) {
        self.count.fetch_add(1, Relaxed);
        // An example may be left out, so no core waits for the lock.
        if let Ok(mut latest) = self.latest.try_lock() {
            *latest = Some((now_ms, example));
        }
    }

    /// Continues with the failures under earlier settings.
    pub fn inherit(&self, old: &Self) {
        let latest = ankusa_ring::lock(&old.latest).clone();
        *ankusa_ring::lock(&self.latest) = latest;
        self.count.store(old.count.load(Relaxed), Relaxed);
    }

    /// The count and the latest error, if that occurred after `since_ms`.
    pub fn since(&self, since_ms: u64) -> Option<(u64, T)> {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, error) = latest.as_ref().filter(|(at_ms, _)| *at_ms > since_ms)?;
        Some((self.count.load(Relaxed), error.clone()))
    }
}
