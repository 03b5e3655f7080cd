//! The heartbeats of the cores, for systemd's watchdog. If one core stalls, the watchdog pings stop.
//!
//! Each core's sweep writes its heartbeat, and the main thread reads them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The time of each core's last heartbeat.
#[derive(Clone)]
pub(crate) struct Beats {
    start: Instant,
    /// Milliseconds since `start`. At ten writes a second, false sharing does not matter.
    last_ms: Arc<[AtomicU64]>,
}

impl Beats {
    /// Creates the table. No core has a heartbeat yet.
    pub(crate) fn new(cores: usize) -> Beats {
        Beats {
            start: Instant::now(),
            last_ms: (0..cores).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Records a heartbeat of `core`.
    pub(crate) fn beat(&self, core: usize) {
        let now_ms = self.start.elapsed().as_millis() as u64;
        self.last_ms[core].store(now_ms, Ordering::Relaxed);
    }

    /// Returns a core that has had no heartbeat for longer than `longest`.
    pub(crate) fn stuck(&self, longest: Duration) -> Option<usize> {
        let now_ms = self.start.elapsed().as_millis() as u64;
        self.last_ms.iter().position(|last| {
            let since_ms = now_ms.saturating_sub(last.load(Ordering::Relaxed));
            u128::from(since_ms) > longest.as_millis()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_core_without_a_recent_heartbeat_is_reported() {
        let start = Instant::now().checked_sub(Duration::from_secs(60));
        let beats = Beats {
            start: start.unwrap_or_else(Instant::now),
            ..Beats::new(2)
        };
        beats.beat(0);
        assert_eq!(beats.stuck(Duration::from_secs(30)), Some(1));
        beats.beat(1);
        assert_eq!(beats.stuck(Duration::from_secs(30)), None);
    }
}
