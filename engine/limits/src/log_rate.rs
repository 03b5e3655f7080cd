//! Rate-limited logging: at most one message per interval from each call site.
//!
//! Runs on any thread. A suppressed message costs a clock read and two atomic operations.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The rate limit state of one call site.
#[derive(Debug, Default)]
pub struct Site {
    /// When the site may log again: milliseconds since the first use of any site, plus one.
    next_ms: AtomicU64,
    left_out: AtomicU64,
}

impl Site {
    /// Creates a site that has not logged yet.
    pub const fn new() -> Site {
        Site {
            next_ms: AtomicU64::new(0),
            left_out: AtomicU64::new(0),
        }
    }

    /// Returns `Some` if the site may log now, with the number of messages suppressed since it last did, if
    /// any.
    pub fn admit(&self, interval: Duration) -> Option<Option<u64>> {
        self.admit_at(START.elapsed().as_millis() as u64, interval)
    }

    fn admit_at(&self, now_ms: u64, interval: Duration) -> Option<Option<u64>> {
        let next_ms = self.next_ms.load(Ordering::Relaxed);
        let after_ms = now_ms + 1 + interval.as_millis() as u64;
        let is_due = now_ms + 1 >= next_ms;
        let exchange = || {
            self.next_ms
                .compare_exchange(next_ms, after_ms, Ordering::Relaxed, Ordering::Relaxed)
        };
        if !is_due || exchange().is_err() {
            self.left_out.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let left_out = self.left_out.swap(0, Ordering::Relaxed);
        Some((left_out > 0).then_some(left_out))
    }
}

/// Logs at most once per interval from this call site:
/// `log_limited!(warn, Duration::from_secs(10), field, "message")`. The field `left_out` of the next message
/// counts the suppressed ones.
#[macro_export]
macro_rules! log_limited {
    ($level:ident, $interval:expr, $($arg:tt)+) => {{
        static SITE: $crate::Site = $crate::Site::new();
        if let Some(left_out) = SITE.admit($interval) {
            ::tracing::$level!(left_out, $($arg)+);
        }
    }};
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_logs_once_per_interval_and_counts_the_suppressed_messages() {
        let (site, interval) = (Site::new(), Duration::from_secs(10));
        assert_eq!(site.admit_at(0, interval), Some(None));
        for now_ms in [0, 1, 5_000, 9_999] {
            assert_eq!(site.admit_at(now_ms, interval), None);
        }
        assert_eq!(site.admit_at(10_000, interval), Some(Some(4)));
        assert_eq!(site.admit_at(10_001, interval), None);
        assert_eq!(site.admit_at(30_000, interval), Some(Some(1)));
        assert_eq!(site.admit_at(60_000, interval), Some(None));
    }
}
