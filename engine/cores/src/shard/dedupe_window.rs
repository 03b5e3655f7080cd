//! Reports how long keys are really kept: the TTL, or less once `dedupe.max_keys` forces evictions.
//!
//! Runs on a shard core, in the periodic task that updates its gauges.

use std::cell::Cell;
use std::time::Duration;

use ankusa_commit::claims::ClaimRouter;
use ankusa_config::Config;
use ankusa_runtime::metrics::{CoreMetrics, Metric};
use ankusa_wal::HookId;

const WARN_INTERVAL: Duration = Duration::from_secs(600);

/// Exports the dedupe window of one core, and warns while keys are being evicted.
#[derive(Default)]
pub struct WindowMonitor {
    last_evicted: Cell<Option<HookId>>,
}

impl WindowMonitor {
    pub fn sample(
        &self,
        router: &ClaimRouter,
        config: &Config,
        now_ms: u64,
        metrics: &CoreMetrics,
    ) {
        let ttl_seconds = u64::from(config.longest_ttl_seconds());
        let (oldest, evicted) = router.oldest_and_evicted();
        let window_seconds = window_s(evicted, ttl_seconds, now_ms);
        metrics.set(Metric::DedupeWindow, window_seconds);
        metrics.set(
            Metric::DedupeOldestKeyAge,
            oldest.map_or(0, |id| age_s(id, now_ms)),
        );
        if self.last_evicted.replace(evicted) != evicted {
            ankusa_limits::log_limited!(
                warn,
                WARN_INTERVAL,
                window_seconds,
                ttl_seconds,
                "dedupe keys are evicted before their TTL, so this node may accept a late retry as \
                 a new hook; raise dedupe.max_keys or lower ttl_seconds"
            );
        }
    }
}

/// Returns for how many seconds keys are really kept: the age of `evicted`, the newest evicted key's hook, and at
/// most the TTL. Every younger key is still in the table.
pub fn window_s(evicted: Option<HookId>, ttl_s: u64, now_ms: u64) -> u64 {
    evicted.map_or(ttl_s, |id| age_s(id, now_ms).min(ttl_s))
}

/// The age of a hook. Its ID is a UUIDv7, whose first 48 bits are the time of receipt.
fn age_s(id: HookId, now_ms: u64) -> u64 {
    now_ms.saturating_sub((u128::from_be_bytes(id.0) >> 80) as u64) / 1000
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ankusa_commit::claims::KeyHash;
    use ankusa_runtime::metrics::{MetricsConfig, Registry};

    use super::*;

    #[test]
    fn the_window_is_the_smaller_of_the_ttl_and_max_keys_over_the_rate() {
        let config = ankusa_config::testing::for_test(
            "sources: { a: { verify: { type: none }, dedupe: github, sinks: [ { type: log } ] } }",
        );
        let registry = Registry::new(MetricsConfig::default());
        let metrics = registry.core(0).unwrap();
        let router = ClaimRouter::new(0, 1, 10, 0, Box::new(|_, _| {}));
        let add = |second: u8| {
            let id = HookId(((u128::from(second) * 1000) << 80).to_be_bytes());
            router.restore(KeyHash([second; 16]), id, 259_200, second.into());
        };
        let check = |now_s: u64, line: &str| {
            WindowMonitor::default().sample(&router, &config, now_s * 1000, &metrics);
            assert!(registry.render().lines().any(|l| l == line), "{line}");
        };
        (1..=10).for_each(add);
        check(10, "ankusa_dedupe_window_seconds{core=\"0\"} 259200");
        (11..=30).for_each(add);
        check(30, "ankusa_dedupe_window_seconds{core=\"0\"} 10");
        check(30, "ankusa_dedupe_oldest_key_age_seconds 9");
        check(300_000, "ankusa_dedupe_window_seconds{core=\"0\"} 259200");
    }
}
