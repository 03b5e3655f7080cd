//! Applies the *pace* of each sink to its lane on this shard. The pace is the configured `rate`, and
//! the limits that the node sets after *refusals*, which are failures that may mean overload, such as
//! 429, 503 and timeouts.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get
//! its row IDs, but never its seq.
//!
//! The sink's [`Pacer`](crate::dispatch::pace::Pacer) decides for all shards when an
//! attempt may start, and learns from each result. A delivery asks it last, after it has reserved
//! its place in every limit on concurrent attempts.
//!
//! `concurrency: auto` is separate from the pacer. It is a limit on attempts in flight that follows
//! the response time. The scheduler's `windows` count the attempts of all shards, and an *awaited*
//! row is one whose provider's request waits for it.
//!
//! Invariant: a delivery that must wait for the pace keeps none of those places, because other sinks
//! could use them. Its lane gets no turn until a timer fires or one of its attempts ends.
//!
//! A *ramp* starts a sink at a low rate that each success raises, so that a backlog does not hit
//! the consumer at full speed. Runs on the shard's core.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ankusa_wal::SinkNo;

use super::lanes::LaneState;
use super::{BreakerState, RowId, Scheduler, Start};
use crate::ReplayId;
use crate::dispatch::outcome::{ForPace, ForSink};
use crate::dispatch::pace::growth::{Bottleneck, Growth, Observation};
use crate::dispatch::pace::sink_pace::SinkPace;
use crate::dispatch::pace::{
    AutoShare, Diagnosis, Ended, Meter, Permit, Rate, Record, Refusal, Request, Response, Sample,
    ShardId,
};
use crate::dispatch::queue::demand::Demand;
use crate::dispatch::queue::ready;

/// Limit on the refused rows that a lane remembers. Others are treated as if refused for the first
/// time.
const RECORDS_MAX: usize = 4096;
/// A smaller backlog is released without a ramp.
pub(crate) const RAMP_BACKLOG_MIN: u32 = 4;
/// A replay starts no ramp for a lane that already makes this many deliveries per second, because
/// that would slow down its normal traffic.
const RAMP_BUSY_RATE: f64 = 20.0;

/// A lane counts as stalled if it has had ready rows for this long, and has started none of them in
/// that time. It exceeds the default timeout of an attempt.
const STALL_MS: u64 = 40_000;

/// Which rows of a lane wait for the pacer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Waiting {
    #[default]
    None,
    Retries,
    All,
}

/// The pacing settings and state of one lane.
#[derive(Debug, Default)]
pub(crate) struct LanePace {
    /// Whether the pace follows the consumer's refusals.
    is_adaptive: bool,
    /// Set with `concurrency: auto`.
    pub(crate) auto: Option<Arc<AutoShare>>,
    rate: Option<Rate>,
    pub(crate) waiting: Waiting,
    /// The lane's earliest entry in the scheduler's timers.
    timer_ms: Option<u64>,
    /// The rows that the consumer has refused for overload, by row ID.
    records: BTreeMap<u32, Record>,
    /// The recent deliveries and, in `arrivals`, the recent new hooks.
    meter: Meter,
    arrivals: Meter,
    growth: Growth,
    /// The replay whose row was seen last. Only the first row of a replay starts a ramp.
    last_replay: Option<ReplayId>,
    /// Set for a *pull sink*, whose consumers fetch its hooks: the number of messages for which its
    /// consumers are waiting.
    pub(super) demand: Option<Arc<Demand>>,
}

impl LanePace {
    /// Whether the consumer has refused the row. Such a row is queued as a retry, even if the
    /// refusal did not count as an attempt.
    pub(super) fn was_refused(&self, row: RowId) -> bool {
        self.records.contains_key(&row.0)
    }

    /// Forgets a row that has left the lane.
    pub(super) fn forget(&mut self, row: RowId) {
        self.records.remove(&row.0);
    }

    /// For an attempt that has timed out: whether other deliveries have succeeded around that time,
    /// but slowly. That suggests a queue at the consumer.
    pub(super) fn is_slow_beside(&self, start: &Start, now_ms: u64) -> bool {
        self.meter
            .is_slow_beside(now_ms.saturating_sub(start.started_ms), now_ms)
    }

    pub(super) fn timer_fired(&mut self, now_ms: u64) {
        if self.timer_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            self.waiting = Waiting::None;
        }
    }
}

/// What the pacer concluded from an attempt. The `diagnosis` says whether a refusal is taken for
/// overload, in which case it uses no attempt, and whether the breaker must not open yet.
#[derive(Clone, Copy, Default)]
pub(super) struct Finding {
    pub(super) diagnosis: Diagnosis,
    /// The hook's refusals, including this one.
    pub(super) record: Record,
}

pub(super) fn new_shard_id() -> ShardId {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Scheduler {
    /// Sets whether the sink's pace adapts, and its configured attempts per second with their
    /// *burst*, the number that may start at once.
    pub(crate) fn set_pacing(&mut self, sink: SinkNo, is_adaptive: bool, rate: Option<(f64, u32)>) {
        let lane = self.lanes.get_mut(sink);
        if lane.pace.is_adaptive && !is_adaptive {
            lane.gate.health.pacer.reset(self.now_ms);
            lane.pace.records.clear();
        }
        lane.pace.is_adaptive = is_adaptive;
        lane.pace.rate = rate.map(|(per_second, burst)| Rate { per_second, burst });
        lane.pace.waiting = Waiting::None;
    }

    /// Sets whether the sink has `concurrency: auto`. Its configured concurrency is then only the first
    /// limit. Sinks with the same scheme, host and port can have one limit together, and `shared` then
    /// counts this sink's attempts toward it. The attempts in flight move from the old limit to the new
    /// one.
    pub(crate) fn set_auto_concurrency(
        &mut self,
        sink: SinkNo,
        is_auto: bool,
        shared: Option<Arc<AutoShare>>,
    ) {
        let lane = self.lanes.get_mut(sink);
        if let Some(old) = lane.pace.auto.take() {
            old.finish(lane.inflight.rows);
        }
        if is_auto {
            let new = shared.unwrap_or_else(|| lane.gate.health.pacer.own_limit());
            new.start(lane.inflight.rows);
            lane.pace.auto = Some(new);
        }
    }

    /// The highest value of `concurrency: auto`. One consumer that stops answering must not hold
    /// all attempts of the node.
    pub(super) fn auto_limit_max(&self) -> u32 {
        self.limits.inflight_max / 4
    }

    /// Whether the sink has `ordered: true`.
    pub(crate) fn is_ordered(&self, sink: SinkNo) -> bool {
        self.lanes.get(sink).is_some_and(|lane| lane.is_ordered)
    }

    /// Starts the sink's deliveries at a low rate.
    pub(crate) fn ramp(&mut self, sink: SinkNo, now_ms: u64) {
        let lane = self.lanes.get_mut(sink);
        if lane.pace.is_adaptive {
            lane.gate.health.pacer.ramp(now_ms);
        }
    }

    /// As [`Scheduler::ramp`], if the lane is about to release a backlog.
    pub(crate) fn ramp_backlog(&mut self, sink: SinkNo, now_ms: u64) {
        if self.sink_load(sink).0 >= RAMP_BACKLOG_MIN {
            self.ramp(sink, now_ms);
        }
    }

    /// Ramps up at the first row of a replay, unless the sink is busy or already paced.
    pub(crate) fn ramp_replay(&mut self, sink: SinkNo, replay: ReplayId, now_ms: u64) {
        let lane = self.lanes.get_mut(sink);
        if lane.pace.last_replay.replace(replay) != Some(replay)
            && lane.pace.meter.per_second(now_ms) < RAMP_BUSY_RATE
            && !lane.gate.health.pacer.is_active()
        {
            self.ramp(sink, now_ms);
        }
    }

    /// Forgets what was learned about the consumer. If the sink was being slowed, it starts again
    /// with a ramp.
    pub(super) fn restart_pacing(&mut self, sink: SinkNo, now_ms: u64) {
        let lane = self.lanes.get_mut(sink);
        lane.pace.waiting = Waiting::None;
        if let Some(auto) = &lane.pace.auto {
            auto.restart();
        }
        if lane.gate.health.pacer.is_active() {
            lane.gate.health.pacer.reset(now_ms);
            self.ramp(sink, now_ms);
        }
    }

    /// Whether a timer was added since the last call. [`Scheduler::next_wake_ms`] may then be earlier.
    pub(crate) fn take_new_timer(&mut self) -> bool {
        std::mem::take(&mut self.has_new_timer)
    }

    /// Asks the pacer whether a delivery may start. If not, the lane waits.
    pub(super) fn admit(&mut self, sink: SinkNo, queue: usize) -> Option<Permit> {
        let is_retry = ready::is_retry(queue);
        let lane = self.lanes.get_mut(sink);
        let is_adapting = lane.pace.is_adaptive && lane.gate.health.pacer.is_active();
        if !is_adapting && lane.pace.rate.is_none() {
            return Some(Permit::default());
        }
        let reserved = self.windows.as_ref().map_or(0, |w| w.node_inflight(sink));
        let request = Request {
            shard: self.shard_id,
            is_retry,
            is_probe: ready::is_awaited(queue) || lane.gate.state() == BreakerState::HalfOpen,
            level: reserved.max(lane.inflight.rows + 1),
            rate: lane.pace.rate,
        };
        let wait = match lane.gate.health.pacer.admit(request, self.now_ms) {
            Ok(permit) => return Some(permit),
            Err(wait) => wait,
        };
        lane.pace.waiting = match wait.is_for_retries {
            true => Waiting::Retries,
            false => Waiting::All,
        };
        if lane.pace.timer_ms.is_none_or(|at_ms| wait.until_ms < at_ms) {
            lane.pace.timer_ms = Some(wait.until_ms);
            self.reopenings.push(Reverse((wait.until_ms, sink.0)));
            self.has_new_timer = true;
        }
        if let Some(windows) = &mut self.windows {
            windows.each(sink, is_retry, |lease| lease.cancel());
        }
        None
    }

    /// Reports an attempt to the pacer and to `concurrency: auto`. Call it while the attempt still
    /// counts as in flight, because both learn from the number in flight, the *level*.
    pub(super) fn report(&mut self, start: &Start, result: ForSink, now_ms: u64) -> Finding {
        let auto_max = self.auto_limit_max();
        let lane = self.lanes.get_mut(start.sink);
        let (pace, pacer) = (&mut lane.pace, &lane.gate.health.pacer);
        pacer.set_lacks_token(result.pace == ForPace::NoToken);
        let response = match result.pace {
            ForPace::Delivered | ForPace::Answered => Response::Accepted,
            ForPace::Failed(load) => {
                Refusal::of(load, result.pause_ms).map_or(Response::Other, Response::Refused)
            }
            ForPace::Nothing | ForPace::NoToken => Response::Other,
        };
        let is_delivered = matches!(result.pace, ForPace::Delivered);
        let took_ms = now_ms.saturating_sub(start.started_ms);
        if is_delivered {
            pace.meter.count(took_ms, now_ms);
        }
        let level = || {
            let windows = self.windows.as_ref();
            let inflight = windows.map_or(0, |windows| windows.node_inflight(start.sink));
            inflight.max(lane.inflight.rows)
        };
        let mut finding = Finding::default();
        // A hook that keeps failing is probably bad itself, and the hooks that a breaker tries during
        // its first open period go to a sink that is known to fail. Neither says anything about the
        // consumer's load.
        let shows_load = start.attempt <= 2 && start.ticket.held_until_ms.is_none();
        let has_failed = matches!(result.pace, ForPace::Failed(_)) && shows_load;
        if let Some(auto) = &pace.auto
            && (has_failed || is_delivered)
            && let LaneState::Live(config) = lane.state
        {
            let sample = Sample {
                took_ms: (!has_failed).then_some(took_ms),
                level: level().max(auto.level()),
                has_backlog: lane.ready.count() > 0,
                initial: config.concurrency,
                max: auto_max.max(config.concurrency),
            };
            finding.diagnosis.defers_breaker = auto.sample(sample, now_ms);
        }
        if !pace.is_adaptive {
            return finding;
        }
        if let Response::Accepted = response {
            pacer.note_accepted(now_ms);
        }
        let is_refused = matches!(response, Response::Refused(_));
        if !is_refused && !pacer.is_active() {
            return finding;
        }
        let ended = Ended {
            permit: start.permit,
            response,
            has_rate: pace.rate.is_some(),
            is_broker: lane.retry_options.is_broker,
            took_ms,
            others: level() - 1,
            quiet_ms: pacer.quiet_ms(now_ms),
        };
        finding.record = pace.records.get(&start.row.0).copied().unwrap_or_default();
        let defers_breaker = finding.diagnosis.defers_breaker;
        finding.diagnosis = pacer.finish(ended, &mut finding.record, now_ms);
        finding.diagnosis.defers_breaker |= defers_breaker;
        if is_refused && (pace.records.len() < RECORDS_MAX || pace.was_refused(start.row)) {
            pace.records.insert(start.row.0, finding.record);
        }
        pace.waiting = Waiting::None;
        finding
    }

    /// Counts a delivery that was not in flight here: a consumer of a pull sink has confirmed a hook
    /// that it had fetched.
    pub(crate) fn count_delivery(&mut self, sink: SinkNo, now_ms: u64) {
        self.lanes.get_mut(sink).pace.meter.count(0, now_ms);
    }

    pub(crate) fn count_arrival(&mut self, sink: SinkNo, now_ms: u64) {
        self.lanes.get_mut(sink).pace.arrivals.count(0, now_ms);
    }

    /// Takes a sample of the sink's backlog, to notice if it keeps growing. `followers` is the
    /// number of rows that wait in its ordered groups.
    pub(crate) fn observe_backlog(
        &mut self,
        sink: SinkNo,
        pace: SinkPace,
        followers: u64,
        now_ms: u64,
    ) {
        let is_at_auto_max = pace.is_auto && pace.in_flight >= self.auto_limit_max();
        let seen = Observation {
            pace,
            followers,
            exhausted: is_at_auto_max
                .then_some(Bottleneck::Inflight)
                .or_else(|| self.exhausted_budget(sink)),
        };
        self.lanes.get_mut(sink).pace.growth.observe(seen, now_ms);
    }

    /// This shard's view of the sink's pace. `None` if the sink is not configured.
    pub(crate) fn pace(&self, sink: SinkNo, now_ms: u64) -> Option<SinkPace> {
        let lane = self.lanes.get(sink)?;
        let LaneState::Live(config) = lane.state else {
            return None;
        };
        let gate = &lane.gate;
        let in_flight = self.windows.as_ref().map_or(0, |w| w.node_inflight(sink));
        let is_blocked = (lane.ready.count() > 0 && lane.pace.waiting == Waiting::None)
            || (lane.is_ordered && lane.inflight.rows > 0);
        Some(SinkPace {
            has_old_backlog: is_blocked && now_ms >= lane.waiting_since_ms + STALL_MS,
            is_moving: now_ms < lane.started_ms + STALL_MS,
            rate: lane.pace.rate.map(|rate| rate.per_second),
            concurrency: lane.concurrency(config),
            is_auto: lane.pace.auto.is_some(),
            adaptive: gate.health.pacer.adaptive(now_ms),
            is_stopped: config.paused || gate.state() != BreakerState::Closed,
            pause_ms: gate.health.paused_until_ms().saturating_sub(now_ms),
            lacks_token: gate.health.pacer.lacks_token(),
            delivered_per_second: lane.pace.meter.per_second(now_ms),
            arrivals_per_second: lane.pace.arrivals.per_second(now_ms),
            due: lane.ready.count().into(),
            in_flight: in_flight.max(lane.inflight.rows),
            per_slot: lane.pace.meter.per_slot(),
            bottleneck: lane
                .pace
                .growth
                .bottleneck(now_ms)
                .filter(|_| !config.paused),
        })
    }
}
