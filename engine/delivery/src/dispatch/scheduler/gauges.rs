//! The gauges of dispatch that describe a whole core, such as its waiting rows and dead letters.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! For each sample, the core takes the [`Gauges`] of each of its shards, adds them, and writes the
//! result to its metrics. Counts are summed. Ages and the number of paused sinks take the highest
//! value. Runs on that core.

use ankusa_runtime::metrics::{CoreMetrics, Metric};

use super::Counts;

/// Gauges of dispatch: of one shard, or of all shards of a core together.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauges {
    /// Counts of waiting and in-flight rows.
    pub counts: Counts,
    /// The number of dead letters.
    pub dead_count: u64,
    /// How long the oldest *ready* row has waited. Such a row has no retry delay left, and waits
    /// only for its sink, for example for a limit or an open breaker.
    pub(crate) oldest_due_age_ms: u64,
    /// The age of the oldest undelivered hook, whatever the reason for the delay.
    pub oldest_age_ms: u64,
}

impl Gauges {
    /// Adds another shard of the same core.
    pub fn add(&mut self, other: &Gauges) {
        let (mine, its) = (&mut self.counts, &other.counts);
        mine.ready_count += its.ready_count;
        mine.scheduled_count += its.scheduled_count;
        mine.inflight.rows += its.inflight.rows;
        mine.inflight.bytes += its.inflight.bytes;
        mine.held_count += its.held_count;
        // Every shard has the same paused sinks, so a sum would count each several times.
        mine.paused_sinks_count = mine.paused_sinks_count.max(its.paused_sinks_count);
        mine.open_breakers_count += its.open_breakers_count;
        self.dead_count += other.dead_count;
        self.oldest_due_age_ms = self.oldest_due_age_ms.max(other.oldest_due_age_ms);
        self.oldest_age_ms = self.oldest_age_ms.max(other.oldest_age_ms);
    }

    /// Writes the gauges to the core's metrics.
    pub fn write(&self, metrics: &CoreMetrics) {
        let counts = &self.counts;
        metrics.set(Metric::QueuePending, u64::from(counts.ready_count));
        metrics.set(Metric::QueueScheduled, u64::from(counts.scheduled_count));
        metrics.set(Metric::QueueInflight, u64::from(counts.inflight.rows));
        metrics.set(Metric::QueueInflightBytes, counts.inflight.bytes);
        metrics.set(Metric::QueueDead, self.dead_count);
        metrics.set(
            Metric::DispatchPausedSinks,
            u64::from(counts.paused_sinks_count),
        );
        metrics.set(Metric::DispatchPausedHooks, u64::from(counts.held_count));
        metrics.set(
            Metric::DispatchBreakersOpen,
            u64::from(counts.open_breakers_count),
        );
        metrics.set(Metric::OldestDueAge, self.oldest_due_age_ms);
        metrics.set(Metric::OldestUndeliveredAge, self.oldest_age_ms);
    }
}
