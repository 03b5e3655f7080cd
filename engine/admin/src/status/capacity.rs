//! Reports the limits that the node is about to reach, or that make it keep data for less time than configured. Pure.
//!
//! The store can reach `wal.max_live_hooks`, the dedupe keys can be evicted before their TTL, and the history can reach
//! its size limit before its retention ends.

use ankusa_api::Status;
use ankusa_config::{Config, DedupeScope};
use ankusa_cores::shard::window_s;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::metrics::Metric;
use ankusa_runtime::text::{duration, size};
use ankusa_wal::HookId;

const DAY_MS: u64 = 86_400_000;

/// `amount * numerator / denominator`, without overflow.
fn scale(amount: u64, numerator: u64, denominator: u64) -> u64 {
    (u128::from(amount) * u128::from(numerator) / u128::from(denominator.max(1)))
        .try_into()
        .unwrap_or(u64::MAX)
}

/// What can make the store full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Disk,
    Memory,
    Hooks,
}

/// The limit that a full store has most likely reached. The comparisons are approximate, because the gauges lag, and
/// shards reserve room for hooks in advance.
pub(super) fn nearest_limit(
    config: &Config,
    is_memory_low: bool,
    gauge: impl Fn(Metric) -> u64,
) -> Limit {
    let hooks_max = config.wal.max_live_hooks;
    let is_disk_low = gauge(Metric::StoreFreeBytes) / 2 < gauge(Metric::StoreMinFreeBytes);
    match gauge(Metric::StoreHooks) {
        hooks if hooks >= hooks_max => Limit::Hooks,
        _ if is_disk_low => Limit::Disk,
        _ if is_memory_low => Limit::Memory,
        hooks if hooks >= hooks_max / 2 => Limit::Hooks,
        _ => Limit::Disk,
    }
}

/// Warns once the store holds 80 % of `wal.max_live_hooks`.
pub(super) fn backlog(status: &Status, config: &Config) -> Option<Problem> {
    let (hooks, limit) = (status.store.as_ref()?.hooks, config.wal.max_live_hooks);
    if hooks < limit - limit / 5 {
        return None;
    }
    let counts = status
        .sinks
        .iter()
        .map(|sink| (sink.waiting + sink.dead, sink.names()));
    let largest = counts.max().filter(|(count, _)| *count > 0);
    let largest =
        largest.map(|(count, names)| format!(" Sink {} has {count} of them.", names.full_name()));
    Some(Problem::warning(
        Code::BacklogNearLimit,
        Subject::Node,
        format!(
            "The store holds {hooks} hooks. At wal.max_live_hooks ({limit}), all sources get 503.{}",
            largest.unwrap_or_default()
        ),
        "Fix the sink and replay its dead letters, or raise wal.max_live_hooks and reload. A max_queue for its tenant limits the refusals to that tenant.",
    ))
}

/// Warns if dedupe keys are evicted before their TTL. `evicted` is the newest hook whose key was evicted. There is no
/// warning if the nodes share their keys in Redis, because Redis still has the evicted ones.
pub(super) fn dedupe(evicted: Option<HookId>, config: &Config, now_ms: u64) -> Option<Problem> {
    let (ttl_s, limit) = (config.longest_ttl_seconds().into(), config.dedupe.max_keys);
    let kept_s = window_s(evicted, ttl_s, now_ms);
    (kept_s < ttl_s && config.dedupe.scope == DedupeScope::Node).then(|| {
        let keys = scale(limit, ttl_s, kept_s);
        let memory = config.memory_for_keys(keys);
        let available = config.memory_limit().filter(|limit| limit.bytes < memory);
        let shortage = available.map(|limit| {
            format!(
                ", but {} allows {}, so add memory first",
                limit.origin,
                size(limit.bytes)
            )
        });
        Problem::warning(
            Code::DedupeWindowShort,
            Subject::Node,
            format!(
                "Dedupe keys were evicted at dedupe.max_keys ({limit}). The largest source's retries are recognized for {} instead of {}; a later one is delivered again.",
                duration(kept_s * 1000),
                duration(ttl_s * 1000)
            ),
            format!(
                "At this rate, the TTL needs about {keys} keys and a node with {} of memory{}. Lower the sources' dedupe.ttl_seconds. Raise dedupe.max_keys and restart only if providers can wait longer: every start loads all keys.",
                size(memory),
                shortage.unwrap_or_default()
            ),
        )
    })
}

/// Warns if, at the rate so far, the history would reach its size limit before its retention ends. The check begins
/// once `peak_bytes`, the largest size so far, is half of the limit. The current size is not used for that, because
/// compacting and deleting files makes it fall again.
pub(super) fn history(status: &Status, peak_bytes: u64, config: &Config) -> Option<Problem> {
    let history = status.history.as_ref()?;
    let (used, limit, days) = (
        history.disk_bytes,
        config.history_max_disk_bytes(),
        config.history.retention_days,
    );
    let kept_ms = status.now.saturating_sub(history.kept_since);
    // An eighth of the limit can be reserved for the file that is being written, so the limit must be 8/7 of the data.
    let needed = scale(used + used / 7, days * DAY_MS, kept_ms);
    (peak_bytes >= limit / 2 && needed > limit && kept_ms < days * DAY_MS).then(|| {
        Problem::warning(
            Code::HistoryWindowShort,
            Subject::Node,
            format!(
                "The history covers only the last {} and uses {} of {}. At this rate, events are deleted before history.retention_days ({days}).",
                duration(kept_ms),
                size(used),
                size(limit)
            ),
            format!(
                "Raise history.max_disk_bytes to about {} or lower history.retention_days, and restart.",
                size(needed)
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use ankusa_api::HistoryStatus;

    use super::*;

    #[test]
    fn a_full_store_is_attributed_to_the_limit_that_it_has_reached() {
        let config = ankusa_config::testing::for_test("wal: { max_live_hooks: 10000 }");
        for (hooks, free, is_memory_low, expected) in [
            (10_000, 15, true, Limit::Hooks),
            (9_900, 99, false, Limit::Hooks),
            (9_000, 9, true, Limit::Disk),
            (9_000, 99, true, Limit::Memory),
        ] {
            let gauge = |metric| match metric {
                Metric::StoreHooks => hooks,
                Metric::StoreFreeBytes => free,
                _ => 10,
            };
            assert_eq!(nearest_limit(&config, is_memory_low, gauge), expected);
        }
    }

    #[test]
    fn the_advice_for_more_keys_names_the_memory() {
        let mut config = ankusa_config::testing::for_test(
            "node: { memory_bytes: 1GiB }\nsources: { a: { verify: none, dedupe: github, sinks: [{ type: log }] } }",
        );
        config.fit_memory(None);
        let advice = dedupe(Some(HookId([0; 16])), &config, DAY_MS)
            .map(|problem| problem.advice.to_string());
        assert!(
            advice.is_some_and(|text| text.contains("of memory, but node.memory_bytes allows"))
        );
    }

    #[test]
    fn a_history_is_reported_only_if_its_retention_will_not_fit() {
        let config = ankusa_config::testing::for_test("history: { max_disk_bytes: 800 MiB }");
        let advice = |mebibytes: u64, peak: u64, days| {
            let kept = HistoryStatus {
                disk_bytes: mebibytes << 20,
                ..HistoryStatus::default()
            };
            let status = Status {
                now: days * DAY_MS,
                history: Some(kept),
                ..Status::default()
            };
            history(&status, peak << 20, &config).map(|problem| problem.advice.to_string())
        };
        assert_eq!(
            [
                advice(100, 100, 0),
                advice(450, 450, 5),
                advice(790, 790, 7)
            ],
            [None, None, None]
        );
        assert!(advice(390, 410, 1).is_some() && advice(100, 790, 6).is_none());
        assert!(advice(700, 700, 1).is_some_and(|text| text.contains(&size(5600 << 20))));
    }
}
