//! Divides one limit of `concurrency: auto` among the sinks with the same *origin*: scheme, host
//! and port. That limit is on the attempts in flight, and `AutoLimit` searches for it from the
//! response times.
//!
//! Such sinks usually reach the same workers, so separate limits would add up to an overload. An
//! [`OriginLimit`] has the common limit, and each sink counts its attempts through an
//! [`AutoShare`].
//!
//! Invariant: every sink may have at least one attempt in flight, so a sink whose URL path hangs
//! cannot stop the other sinks of the origin.
//!
//! All cores share these counters. A shard checks the limit and counts its attempt in two steps, so
//! shards that start attempts at the same moment can briefly exceed it.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

use ankusa_ring::lock;

use super::auto::{AutoLimit, Sample};

/// The lowest *cap*, which is a temporary limit while decisions are slow. With a cap of 1, one attempt
/// that hangs would stop the backlog.
const CAP_MIN: u32 = 2;
/// How long a cap lasts after the last slow decision.
const CAP_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct OriginLimit {
    search: Mutex<AutoLimit>,
    /// The result of `search`, or 0 before the first sample.
    limit: AtomicU32,
    /// The *cap* is a lower limit that applies while decisions, such as card authorizations, are
    /// slow. They may be waiting behind the backlog's attempts in the consumer's own queue. 0 means
    /// no cap.
    cap: AtomicU32,
    cap_until_ms: AtomicU64,
    inflight: AtomicU32,
    /// The sinks with attempts in flight.
    busy_sinks: AtomicU32,
}

/// One sink's part of an [`OriginLimit`], for all shards. The default has a limit of its own.
#[derive(Debug, Default)]
pub(crate) struct AutoShare {
    origin: Arc<OriginLimit>,
    inflight: AtomicU32,
}

impl AutoShare {
    pub(crate) fn of(origin: Arc<OriginLimit>) -> AutoShare {
        AutoShare {
            origin,
            inflight: AtomicU32::new(0),
        }
    }

    /// The limit for all sinks of the origin together. `None` before the first result.
    pub(crate) fn origin_limit(&self) -> Option<u32> {
        let limits = [&self.origin.limit, &self.origin.cap].map(|limit| limit.load(Relaxed));
        limits.into_iter().filter(|limit| *limit > 0).min()
    }

    pub(crate) fn cap(&self, limit: u32, now_ms: u64) {
        self.origin.cap_until_ms.store(now_ms + CAP_MS, Relaxed);
        self.origin.cap.store(limit.max(CAP_MIN), Relaxed);
    }

    /// Raises the cap by one, if there is a cap.
    pub(crate) fn raise_cap(&self) {
        let raise = |cap: u32| (cap > 0).then(|| cap.saturating_add(1));
        let _ = self.origin.cap.try_update(Relaxed, Relaxed, raise);
    }

    /// The attempts in flight to the origin.
    pub(crate) fn level(&self) -> u32 {
        self.origin.inflight.load(Relaxed)
    }

    /// How many attempts this sink may have in flight: what the other sinks leave of `limit`. If
    /// that is less than an equal share, the total may exceed `limit` by an eighth. The other sinks
    /// then find no room when their attempts end, and so give way.
    pub(crate) fn allowance(&self, limit: u32) -> u32 {
        let others = self.level().saturating_sub(self.inflight.load(Relaxed));
        let equal_share = limit / self.origin.busy_sinks.load(Relaxed).max(1);
        let with_excess = (limit + limit.div_ceil(8)).saturating_sub(others);
        limit
            .saturating_sub(others)
            .max(with_excess.min(equal_share))
            .max(1)
    }

    pub(crate) fn start(&self, attempts: u32) {
        self.origin.inflight.fetch_add(attempts, Relaxed);
        if attempts > 0 && self.inflight.fetch_add(attempts, Relaxed) == 0 {
            self.origin.busy_sinks.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn finish(&self, attempts: u32) {
        let before = self.origin.inflight.fetch_sub(attempts, Relaxed);
        assert!(before >= attempts, "more ended than started");
        if attempts > 0 && self.inflight.fetch_sub(attempts, Relaxed) == attempts {
            self.origin.busy_sinks.fetch_sub(1, Relaxed);
        }
    }

    /// Records a result. Returns whether it is a failure that a rise of the limit may have caused, which must
    /// not open the breaker, because the node itself has overloaded the consumer.
    pub(crate) fn sample(&self, sample: Sample, now_ms: u64) -> bool {
        let mut search = lock(&self.origin.search);
        if now_ms >= self.origin.cap_until_ms.load(Relaxed) {
            self.origin.cap.store(0, Relaxed);
        }
        let is_excused = sample.took_ms.is_none() && search.may_overload(sample.level);
        self.origin
            .limit
            .store(search.update(sample, now_ms), Relaxed);
        is_excused
    }

    /// Forgets the search and the cap, so that the sinks start again from their initial limit.
    pub(crate) fn restart(&self) {
        let mut search = lock(&self.origin.search);
        *search = AutoLimit::default();
        self.origin.limit.store(0, Relaxed);
        self.origin.cap.store(0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cap_lowers_the_limit_until_decisions_are_fast_or_absent() {
        let share = AutoShare::default();
        let limit_at = |now_ms| {
            let sample = Sample {
                took_ms: Some(1_000),
                level: 8,
                has_backlog: true,
                initial: 8,
                max: 100,
            };
            share.sample(sample, now_ms);
            share.origin_limit()
        };
        share.raise_cap();
        assert_eq!(limit_at(0), Some(8));
        share.cap(0, 0);
        assert_eq!(limit_at(1), Some(CAP_MIN));
        share.raise_cap();
        assert_eq!(limit_at(2), Some(CAP_MIN + 1));
        assert_eq!(limit_at(CAP_MS), Some(8));
    }

    #[test]
    fn a_second_sink_can_start_at_once_and_reaches_an_equal_share() {
        let origin = Arc::default();
        let [first, second] = [(); 2].map(|()| AutoShare::of(Arc::clone(&origin)));
        let fill = |sink: &AutoShare| {
            while sink.inflight.load(Relaxed) < sink.allowance(32) {
                sink.start(1);
            }
            sink.inflight.load(Relaxed)
        };
        assert_eq!([fill(&first), fill(&second)], [32, 4]);
        for _ in 0..32 {
            first.finish(1);
            assert!(fill(&first) + fill(&second) <= 36);
        }
        assert_eq!([fill(&first), fill(&second)], [16, 16]);
        first.finish(16);
        assert_eq!(fill(&second), 32);
    }
}
