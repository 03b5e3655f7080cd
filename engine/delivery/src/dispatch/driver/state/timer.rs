//! A timer for a task that is often woken before its time.
//!
//! Setting a timer for each wait would cost time for each hook. This one keeps running across
//! waits, and is set again only for an earlier time. It can therefore fire earlier than the current
//! wait has asked for, but never later. Runs on the shard's core.

use std::time::Duration;

use ankusa_wal::Host;
use ankusa_wal::host::LocalFuture;

struct Running {
    at_ms: u64,
    sleep: LocalFuture<()>,
}

#[derive(Default)]
pub(crate) struct Timer {
    running: Option<Running>,
}

impl Timer {
    /// Completes at the monotonic time `wake_at_ms`, or at an earlier time that a previous call has set.
    /// With neither, it never completes.
    pub(crate) async fn until(&mut self, host: &dyn Host, wake_at_ms: Option<u64>) {
        if let Some(at_ms) = wake_at_ms
            && self
                .running
                .as_ref()
                .is_none_or(|running| running.at_ms > at_ms)
        {
            let left_ms = at_ms.saturating_sub(host.mono_us() / 1_000).max(1);
            let sleep = host.sleep(Duration::from_millis(left_ms));
            self.running = Some(Running { at_ms, sleep });
        }
        match &mut self.running {
            Some(running) => running.sleep.as_mut().await,
            None => std::future::pending().await,
        }
        self.running = None;
    }
}
