//! Collects the `ankusa_sink_*` gauges of one core.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! A core can run several shards, and each has its own lane for a sink. For each sample, the core adds
//! its shards to a new [`SinkGauges`], and writes the result. Counts and drain times are summed. Ages
//! and limits take the highest value. Runs on that core.
//!
//! A sink's *pace* is a snapshot of its limits on rate and concurrency, and of its measured rates.
//! Its *drain time* is the estimated time until its ready rows are delivered.

use ankusa_runtime::metrics::{CoreMetrics, Metric, PaceLimit, SourceSinkLabel};
use ankusa_runtime::names::SinkId;
use ankusa_wal::SinkNo;

use super::{Dispatch, Dispatcher};
use crate::dispatch::health::breaker::BreakerState;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;

/// The gauges of one metric label. The number of labels is limited, so many sinks can share the
/// label `other`.
#[derive(Clone, Copy, Default)]
struct Values {
    backlog: u64,
    dead: u64,
    blocked_groups: u64,
    is_paused: bool,
    is_breaker_open: bool,
    /// How long the oldest row that is ready to start has waited. A row that waits for a retry does
    /// not count.
    oldest_due_ms: u64,
    /// The age of the oldest undelivered hook, whatever it waits for.
    oldest_undelivered_ms: u64,
    /// The rate limit in force, in attempts per 1,000 seconds, because a gauge is an integer.
    rate_limit: u64,
    concurrency_limit: u64,
    /// By [`PaceLimit`]: whether deliveries wait for that limit.
    limited_by: [bool; PaceLimit::WORDS.len()],
    /// The drain time.
    drain_ms: u64,
}

/// The gauges of every sink of a core.
#[derive(Default)]
pub struct SinkGauges(foldhash::HashMap<SourceSinkLabel, Values>);

impl SinkGauges {
    /// Adds the sinks of a shard. This is also the periodic sample from which a lane notices that
    /// its backlog grows.
    pub fn add<B: Backlog + 'static>(&mut self, dispatch: &Dispatch<B>, state: &ankusa_wal::State) {
        let inner = &dispatch.inner;
        let mut scheduler = inner.scheduler.borrow_mut();
        let now_ms = inner.host.wall_ms();
        let mono_ms = inner.now_ms();
        let age_ms = |since: Option<u64>| since.map_or(0, |since| now_ms.saturating_sub(since));
        for sink in state.names().iter().map(|name| name.sink) {
            let counts = state.sink_counts(sink);
            // A shard can have tens of thousands of removed or unused sinks, whose gauges are all zero.
            if counts.waiting + counts.dead_letters() == 0
                && !matches!(scheduler.sink(sink), LaneState::Live(_))
            {
                continue;
            }
            let label = inner.label(sink);
            let values = self.0.entry(label).or_default();
            values.backlog += counts.waiting;
            values.dead += counts.dead_letters();
            values.blocked_groups += inner
                .sequence(sink)
                .map_or(0, |sequenced| sequenced.blocked());
            if let LaneState::Live(lane) = scheduler.sink(sink) {
                values.is_paused |= lane.paused;
                // A paused sink gets no attempts, so its breaker cannot close, and is not reported as
                // open.
                values.is_breaker_open |=
                    !lane.paused && scheduler.breaker(sink) != BreakerState::Closed;
            }
            // Thousands of idle sinks can share the label `other`, so their pace is not computed.
            if counts.waiting == 0 && label == SourceSinkLabel::default() {
                continue;
            }
            if let Some(pace) = scheduler.pace(sink, mono_ms) {
                let followers = inner
                    .sequence(sink)
                    .map_or(0, |sequenced| sequenced.followers());
                scheduler.observe_backlog(sink, pace, followers, mono_ms);
                let rate_limit = pace
                    .rate_limit()
                    .map_or(0, |rate| (rate * 1000.0).ceil() as u64);
                values.rate_limit = values.rate_limit.max(rate_limit);
                values.concurrency_limit = values
                    .concurrency_limit
                    .max(pace.concurrency_limit().into());
                values.drain_ms += pace.drain_ms().unwrap_or(0);
                if let Some(limit) = pace.limited_by() {
                    values.limited_by[limit as usize] = true;
                }
            }
            if counts.waiting > 0 {
                let age_ms = age_ms(inner.oldest.borrow().of_sink(sink));
                values.oldest_undelivered_ms = values.oldest_undelivered_ms.max(age_ms);
            }
        }
        for (sink, row) in scheduler.sampled_heads() {
            let values = self.0.entry(inner.label(sink)).or_default();
            let age_ms = age_ms(inner.backlog.due_since_ms(row));
            values.oldest_due_ms = values.oldest_due_ms.max(age_ms);
        }
    }

    /// Writes the gauges to the core's metrics.
    pub fn write(&self, metrics: &CoreMetrics) {
        for label in metrics.registry().source_sinks() {
            let values = self.0.get(&label).copied().unwrap_or_default();
            for (metric, value) in [
                (Metric::SinkBacklog, values.backlog),
                (Metric::SinkDeadLetters, values.dead),
                (Metric::SinkPaused, values.is_paused.into()),
                (Metric::SinkBreakerOpen, values.is_breaker_open.into()),
                (Metric::SinkOldestDueAge, values.oldest_due_ms),
                (
                    Metric::SinkOldestUndeliveredAge,
                    values.oldest_undelivered_ms,
                ),
            ] {
                metrics.set_for_sink(metric, label, value);
            }
            for (metric, value) in [
                (Metric::SinkRateLimit, values.rate_limit),
                (Metric::SinkConcurrencyLimit, values.concurrency_limit),
                (Metric::SinkDrain, values.drain_ms),
                (Metric::SinkBlockedGroups, values.blocked_groups),
            ] {
                metrics.set_for_sink(metric, label, value);
            }
            metrics.set_pace_limits(label, values.limited_by);
        }
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// The metric label of a sink. It is cached until the next reload.
    pub(super) fn label(&self, sink: SinkNo) -> SourceSinkLabel {
        let cached = self.plans.borrow().cached_label(sink);
        cached.unwrap_or_else(|| self.look_up_label(sink))
    }

    #[cold]
    fn look_up_label(&self, sink: SinkNo) -> SourceSinkLabel {
        let name = self.backlog.sink_name(sink);
        let label = name.map(|name| self.metrics.registry().source_sink(&SinkId::of(&name)));
        self.plans.borrow_mut().cache_label(sink, label);
        label.unwrap_or_default()
    }
}
