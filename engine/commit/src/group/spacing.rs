//! Keeps a minimum interval between small groups of hooks, so that they share a sync.
//!
//! An intake log in a bucket writes about ten times per second, and a hook waits for it anyway. Syncing the disk
//! for each hook meanwhile would only wear it. The first group after a pause never waits. Runs in the commit task,
//! on the shard's core.

use std::task::Context;
use std::time::Duration;

use ankusa_wal::Host;
use ankusa_wal::host::LocalFuture;

const INTERVAL_US: u64 = 5_000;

#[derive(Default)]
pub(super) struct Spacing {
    next_group_us: u64,
    timer: Option<LocalFuture<()>>,
}

impl Spacing {
    pub(super) fn group_begun(&mut self, now_us: u64) {
        self.next_group_us = now_us + INTERVAL_US;
        self.timer = None;
    }

    /// Whether the interval since the previous group is still running. If so, the task is woken at its end.
    pub(super) fn must_wait(&mut self, host: &dyn Host, cx: &mut Context<'_>) -> bool {
        let left_us = self.next_group_us.saturating_sub(host.mono_us());
        debug_assert!(left_us <= INTERVAL_US, "the clock is monotonic");
        let start = || host.sleep(Duration::from_micros(left_us));
        if left_us > 0
            && self
                .timer
                .get_or_insert_with(start)
                .as_mut()
                .poll(cx)
                .is_pending()
        {
            return true;
        }
        *self = Spacing::default();
        false
    }
}
