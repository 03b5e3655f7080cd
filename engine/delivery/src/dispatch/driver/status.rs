//! Tells operators how a sink is doing: answers the admin API, and logs failures.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! A failing sink can fail thousands of times per second on each core. Each kind of log line is
//! therefore limited per sink, for all cores together. `SinkHealth`, the state that the cores share
//! for a sink, has the times of those lines. Runs on the shard's core.

use ankusa_routing::yield_if_due;
use ankusa_runtime::metrics::minutes::Minute;
use ankusa_wal::state::RowState;
use ankusa_wal::state::tally::{self, Owner};
use ankusa_wal::{Seq, SinkNo};

use super::state::sink_results::LastFailure;
use super::{Dispatch, Dispatcher};
use crate::dispatch::health::breaker::BreakerState;
use crate::dispatch::health::shared::LogEvent;
use crate::dispatch::outcome::AttemptCause;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;
use crate::dispatch::{FAILED_ATTEMPTS, SinkPace, Symptoms};

/// One shard's view of a sink. Times are wall-clock milliseconds.
pub struct SinkStatus {
    pub breaker: BreakerState,
    /// When an open breaker next tries a hook.
    pub next_probe_at_ms: Option<u64>,
    /// The end of the pause that the sink has asked for with `Retry-After`.
    pub retry_after_until_ms: Option<u64>,
    pub last_failure: Option<LastFailure>,
    /// The sink's limits on rate and concurrency, and its measured rates.
    pub pace: Option<SinkPace>,
    /// Signs of trouble that need not open the breaker, such as a high share of rejected hooks.
    pub symptoms: Option<Symptoms>,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Closes the sink's breaker, ends a pause that `Retry-After` has asked for, restarts the pacing, and
    /// makes the waiting deliveries due. That includes the *leased* ones, which a consumer has fetched and
    /// not yet confirmed. Call it on every shard.
    pub fn retry_now(&self, sink: SinkNo) {
        let now_ms = self.inner.now_ms();
        self.inner.scheduler.borrow_mut().retry_now(sink, now_ms);
        self.inner.leases.borrow_mut().cancel(sink);
        self.inner.wake();
    }

    /// Whether the sink has failed, has failed to answer a provider's waiting request, keeps refusing
    /// decisions, or is paused now or in its configuration. It does not build the client of a sink
    /// that has not been used yet.
    pub fn has_failure_or_pause(&self, sink: SinkNo) -> bool {
        let inner = &self.inner;
        inner.results.borrow().last_failure(sink).is_some()
            || inner
                .scheduler
                .borrow()
                .symptoms(sink)
                .is_some_and(|symptoms| {
                    symptoms.missed_replies.is_some() || symptoms.is_refusing_decisions
                })
            || matches!(inner.lane_state(sink), LaneState::Live(lane) if lane.paused)
            || inner
                .plans
                .borrow()
                .plan(sink)
                .is_some_and(|plan| plan.paused)
    }

    /// Whether the row whose retry failed most recently at this sink is still undelivered and no dead
    /// letter.
    pub fn has_failed_retry(&self, sink: SinkNo) -> bool {
        let seq = self.inner.results.borrow().last_failed_retry(sink);
        let row = seq.and_then(|seq| self.inner.row_state(seq, sink));
        matches!(row, Some((_, RowState::Due { .. })))
    }

    /// Whether a replay should wait before it makes a further row of this sink due. That is so while
    /// other rows are ready in the lane, so that a replay does not put a backlog in front of new
    /// hooks. The lane can also be empty while a row waits in its ordered group, or for the retry to
    /// a failing sink. For these cases, the replay says whether its previous row `is_pending`.
    pub fn is_saturated(&self, sink: SinkNo, is_pending: bool) -> bool {
        let scheduler = self.inner.scheduler.borrow();
        scheduler.sink_load(sink).0 > 0
            || (is_pending
                && (scheduler.is_ordered(sink) || scheduler.breaker(sink) != BreakerState::Closed))
    }

    /// Whether a row waits only because its consumer is busy. It does not if the sink is paused or failing, or if its
    /// consumers fetch their hooks. Nor does it if the sink has a backlog besides the `own_rows` that the caller has
    /// queued, because a job that waited for that would hold up its other sinks.
    pub fn is_about_to_start(&self, seq: Seq, sink: SinkNo, own_rows: usize) -> bool {
        const OTHER_ROWS_MAX: usize = 100;
        let scheduler = self.inner.scheduler.borrow();
        let (ready, _) = scheduler.sink_load(sink);
        matches!(scheduler.sink(sink), LaneState::Live(lane) if !lane.paused)
            && ready as usize <= own_rows + OTHER_ROWS_MAX
            && scheduler.breaker(sink) == BreakerState::Closed
            && scheduler.paused_until_ms(sink).is_none()
            && scheduler.demand(sink).is_none()
            && (self.inner.row_state(seq, sink)).is_some_and(|(row, _)| scheduler.is_untried(row))
    }

    /// For the per-minute statistics: the counts since the last call and the current backlog, by
    /// `TENANT/SOURCE/SINK`. Omits idle sinks.
    pub async fn take_activity(&self) -> Vec<(String, Minute)> {
        let inner = &self.inner;
        let mut samples = Vec::new();
        for sink in inner.backlog.sinks() {
            let mut sample = inner.results.borrow_mut().take_activity(sink);
            sample.waiting = inner.undelivered_count(sink).unwrap_or(0);
            let oldest_ms = inner.oldest.borrow().of_sink(sink);
            if let Some(oldest_ms) = oldest_ms.filter(|_| sample.waiting > 0) {
                let age_ms = inner.host.wall_ms().saturating_sub(oldest_ms);
                sample.delay_ms = sample.delay_ms.max(age_ms);
            }
            if sample != Minute::default()
                && let Some(name) = inner.backlog.sink_name(sink)
            {
                let name = [&*name.tenant, &*name.source, &*name.name].join(&b'/');
                samples.push((String::from_utf8_lossy(&name).into_owned(), sample));
            }
            yield_if_due(&*inner.host).await;
        }
        samples
    }

    /// The sink's current status, including what other shards recorded.
    pub fn sink_status(&self, sink: SinkNo) -> SinkStatus {
        let inner = &self.inner;
        let now_ms = inner.now_ms();
        if inner.scheduler.borrow_mut().sync(sink, now_ms) {
            inner.wake();
        }
        let scheduler = inner.scheduler.borrow();
        let wall = |at_ms: u64| inner.host.wall_ms() + at_ms.saturating_sub(now_ms);
        let breaker = scheduler.breaker(sink);
        SinkStatus {
            breaker,
            next_probe_at_ms: match breaker {
                BreakerState::Open { until_ms } => Some(wall(until_ms)),
                _ => None,
            },
            retry_after_until_ms: scheduler.paused_until_ms(sink).map(wall),
            last_failure: inner.results.borrow().last_failure(sink).cloned(),
            pace: scheduler.pace(sink, now_ms),
            symptoms: scheduler.symptoms(sink),
        }
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Makes this the sink's last failure, counts it and logs it.
    pub(super) fn note_failure(
        &self,
        sink: SinkNo,
        cause: AttemptCause,
        error: Option<String>,
        response: Option<String>,
    ) {
        if let Some([tenant, source, sink]) = self.names_to_log(sink, LogEvent::AttemptFailed) {
            tracing::warn!(tenant, source, sink, %cause, error, "delivery attempt failed");
        }
        let at_ms = self.host.wall_ms();
        let failure = LastFailure {
            at_ms,
            cause,
            error,
            response,
        };
        self.results.borrow_mut().note_failure(sink, failure);
        self.backlog.change_state(|state| {
            tally::add(
                state,
                Owner::Sink(sink),
                tally::hour_at(at_ms),
                FAILED_ATTEMPTS,
            )
        });
    }

    pub(super) fn log_pause(&self, no: SinkNo, for_ms: u64) {
        if let Some([tenant, source, sink]) = self.names_to_log(no, LogEvent::Paused) {
            tracing::warn!(
                tenant,
                source,
                sink,
                for_ms,
                "deliveries wait for the sink's Retry-After; `ankusa sink retry` ends the pause, and max_retry_after_ms limits it"
            );
        }
    }

    /// Logs that a breaker opened or closed, rate-limited per sink.
    pub(super) fn log_breaker(&self, no: SinkNo, state: BreakerState, now_ms: u64) {
        if let BreakerState::Open { until_ms } = state
            && let Some([tenant, source, sink]) = self.names_to_log(no, LogEvent::BreakerOpened)
        {
            let failure = self.results.borrow().last_failure(no).cloned();
            let cause = failure.as_ref().map(|failure| failure.cause.to_string());
            let error = failure.and_then(|failure| failure.error);
            let for_ms = until_ms.saturating_sub(now_ms);
            tracing::warn!(
                tenant,
                source,
                sink,
                cause,
                error,
                for_ms,
                "breaker opened: the sink fails; its deliveries wait"
            );
        } else if state == BreakerState::Closed
            && let Some([tenant, source, sink]) = self.names_to_log(no, LogEvent::BreakerClosed)
        {
            tracing::info!(tenant, source, sink, "breaker closed: the sink works again");
        }
    }

    /// The names of the tenant, the source and the sink for a log line. `None` if any core has
    /// logged this event for the sink recently.
    fn names_to_log(&self, sink: SinkNo, event: LogEvent) -> Option<[String; 3]> {
        let mut scheduler = self.scheduler.borrow_mut();
        if !scheduler.health(sink).may_log(event, self.now_ms()) {
            return None;
        }
        let name = self.backlog.sink_name(sink)?;
        let names = [&name.tenant, &name.source, &name.name];
        Some(names.map(|part| String::from_utf8_lossy(part).into_owned()))
    }
}
