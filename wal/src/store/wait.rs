//! Waits for the progress of a store's writes without polling.
//!
//! Runs on the shard's core.

use std::time::Duration;

use futures_lite::FutureExt;

use super::Store;
use crate::disk::Disk;

impl<D: Disk> Store<D> {
    /// Waits until `is_reached` returns true. Returns false if it is still false after `timeout`.
    ///
    /// The condition is checked whenever a group is submitted, becomes durable or is rolled back, and when a
    /// fence ends. A change at any other time is noticed only at the next of these events, or at the timeout.
    ///
    /// Cancel safe. Any number of tasks may wait at once.
    pub async fn wait_until(&self, timeout: Duration, is_reached: impl Fn() -> bool) -> bool {
        let inner = &self.inner;
        let reached = inner.progress.until(|| is_reached().then_some(true));
        let timed_out = async {
            inner.host.sleep(timeout).await;
            is_reached()
        };
        reached.or(timed_out).await
    }
}
