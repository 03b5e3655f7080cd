//! Decides which delivery starts next. It does no I/O and reads no clock.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A *lane* is the queue of one sink on one shard.
//!
//! The scheduler has the rows of one shard that wait only for their time or their turn. Such a row is
//! in one of three places: on the timer wheel until the time of its next attempt, *ready* in its sink's
//! lane, or in flight. The scheduler also applies each sink's breaker, its *pace* (the limits on its
//! rate), and the limits on concurrent attempts. Their state is shared with the other cores. A lane's
//! *gate* is this shard's copy of the breaker and of the `Retry-After` pause, and the *pacer* is the
//! shared part that enforces the pace.
//!
//! The caller supplies monotonic time in milliseconds, and randomness. A row's sink, attempt count
//! and size are looked up through [`Rows`], so a row costs 4 bytes here, and no copy can disagree
//! with the store.
//!
//! Invariants:
//!
//! - A row is in one place at a time, and never in flight twice.
//! - A row that is due in the store leaves the scheduler only with the caller's knowledge: through
//!   `remove`, the end of its attempt, or `Decision::SinkGone`.
//! - A row starts only after the caller has reported it as durable.
//! - A row never starts before its due time, except after `retry_now` or the end of an outage, or if
//!   that time is so far ahead that the clock must have been wrong.
//! - A row never starts while its sink is paused, or while its breaker or its pace blocks it. A row for
//!   which a provider's request waits may pass the breaker and the estimated limits; see `awaited`.
//!
//! The scheduler stores nothing: the caller writes the result of each attempt to the store. Runs on the
//! shard's core.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ankusa_wal::SinkNo;
use ankusa_wal::state::RowId;

use self::lanes::{LaneState, Lanes, Load};
use crate::dispatch::health::breaker::{BreakerPolicy, BreakerState};
use crate::dispatch::health::gate::Ticket;
use crate::dispatch::pace::{Permit, ShardId};
use crate::dispatch::queue::links::{Links, Place};
use crate::dispatch::queue::ready::{QUEUES, UNTRIED, is_awaited, is_retry};
use crate::dispatch::queue::turns::NO_GROUP;
use crate::dispatch::queue::wheel::Wheel;
use crate::dispatch::retry::verdict::RetryOptions;

mod awaited;
mod finish;
mod gates;
pub(super) mod gauges;
pub(super) mod lanes;
pub(crate) mod pacing;
mod reconnect;
mod windows;

pub(crate) use finish::NoRetry;

/// The stored properties of a row that scheduling needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowFacts {
    /// The row's sink.
    pub sink: SinkNo,
    /// Bytes of the hook.
    pub bytes: u32,
    /// Attempts that failed so far.
    pub attempts: u32,
}

/// Looks up rows in the store.
pub trait Rows {
    /// The row's facts; `None` when it is not (or no longer) due for delivery.
    fn facts(&self, row: RowId) -> Option<RowFacts>;

    /// The bucket into which the row's group is hashed. The buckets of a lane take turns.
    fn bucket(&self, _row: RowId) -> u16 {
        NO_GROUP
    }
}

/// The limits on deliveries. A running node calls `share_limits` for each shard, so they apply to all its shards
/// together. Without that call, they apply to one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Limit on rows in flight.
    pub inflight_max: u32,
    /// Limit on bytes in flight. A larger row may be in flight alone.
    pub inflight_bytes_max: u64,
    /// Breaker settings.
    pub breaker: BreakerPolicy,
}

impl Limits {
    /// A core's share of the node's limits. The byte limit has a minimum of 16 MiB, so that one large
    /// hook does not block the others.
    pub fn share(node: Limits, cores: u32) -> Limits {
        let cores = cores.max(1);
        Limits {
            inflight_max: node.inflight_max.div_ceil(cores).max(1),
            inflight_bytes_max: (node.inflight_bytes_max / u64::from(cores))
                .max(node.inflight_bytes_max.min(16 << 20)),
            breaker: node.breaker,
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            inflight_max: 4096,
            inflight_bytes_max: 128 << 20,
            breaker: BreakerPolicy::default(),
        }
    }
}

/// A delivery to make. Pass it to [`Scheduler::finish`] exactly once.
#[derive(Debug, PartialEq, Eq)]
#[must_use = "a started row is in flight until it is finished"]
pub(crate) struct Start {
    /// The row to deliver.
    pub row: RowId,
    /// The row's sink.
    pub sink: SinkNo,
    /// Which attempt this is, from 1.
    pub attempt: u32,
    /// Bytes of the hook.
    pub bytes: u32,
    /// The state of the breaker when the attempt started.
    ticket: Ticket,
    /// The state of the pacer when the attempt started.
    permit: Permit,
    started_ms: u64,
    bucket: u16,
    /// Whether later hooks of its ordered group wait for it. The caller sets this and the following
    /// fields before it ends the attempt.
    pub(crate) has_followers: bool,
    /// The time since the hook arrived.
    pub(crate) age_ms: u64,
    /// The handler has rejected the hook, and has never accepted one of its event type.
    pub(crate) is_unwanted_type: bool,
    /// Set if the delivery gets no retries.
    pub(crate) no_retry: Option<NoRetry>,
}

/// The action that [`Scheduler::next`] requests.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Deliver this row.
    Start(Start),
    /// The row's sink was removed from the configuration. The scheduler has released the row, and the
    /// caller must record it as a dead letter.
    SinkGone(RowId, SinkNo),
}

/// Counts of rows and sinks, for gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Rows that wait only for their turn, including those in `held_count`.
    pub ready_count: u32,
    /// Rows waiting for their due time.
    pub(crate) scheduled_count: u32,
    /// Rows and bytes in flight.
    pub inflight: Load,
    /// Ready rows of sinks that are paused (or not known yet).
    pub(crate) held_count: u32,
    /// Sinks that are paused.
    pub(crate) paused_sinks_count: u32,
    /// Configured, unpaused sinks whose breaker is not closed.
    pub(crate) open_breakers_count: u32,
}

/// The scheduler of one shard.
pub(crate) struct Scheduler {
    limits: Limits,
    /// For each row, the next one in its list, or that it is in flight or not scheduled.
    links: Links,
    wheel: Wheel,
    lanes: Lanes,
    inflight: Load,
    ready_count: u32,
    /// The times at which a lane may start rows again, each with its sink number: the end of a
    /// breaker's open period, of a `Retry-After` pause or of a wait for the pace. An entry that is no
    /// longer needed only makes the scheduler check that lane once more.
    reopenings: BinaryHeap<Reverse<(u64, u16)>>,
    /// [`Scheduler::next`] has added to `reopenings`, so the caller must set its timer again.
    has_new_timer: bool,
    /// Identifies this shard when the shards take turns under a sink's rate limit.
    shard_id: ShardId,
    breaker_transitions: u64,
    /// Sinks whose breaker is not closed.
    open_breakers: Vec<SinkNo>,
    /// Earlier timer wheels, from which rows are being moved because a sink's rows were all made due
    /// at once.
    expedited: gates::Expedited,
    /// The shard's part of the limits that all shards share. `None` if the limits apply to this
    /// shard alone.
    windows: Option<windows::Windows>,
    /// The last time that the caller supplied.
    now_ms: u64,
}

impl Scheduler {
    /// An empty scheduler.
    pub(crate) fn new(limits: Limits, now_ms: u64) -> Scheduler {
        Scheduler {
            limits,
            links: Links::default(),
            wheel: Wheel::new(now_ms),
            lanes: Lanes::default(),
            inflight: Load::default(),
            ready_count: 0,
            reopenings: BinaryHeap::new(),
            has_new_timer: false,
            shard_id: pacing::new_shard_id(),
            breaker_transitions: 0,
            open_breakers: Vec::new(),
            expedited: gates::Expedited::default(),
            windows: None,
            now_ms,
        }
    }

    /// Replaces the limits on deliveries in flight and the breaker settings on a reload.
    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Sets a sink's configuration state. Its rows, breaker and attempts in flight are kept.
    pub(crate) fn set_sink(&mut self, sink: SinkNo, state: LaneState) {
        self.lanes.set_state(sink, state);
    }

    /// The configuration state last set for a sink.
    pub(crate) fn sink(&self, sink: SinkNo) -> LaneState {
        self.lanes
            .get(sink)
            .map_or(LaneState::Unknown, |lane| lane.state)
    }

    /// The number of a sink's rows that are ready, and the number in flight.
    pub(crate) fn sink_load(&self, sink: SinkNo) -> (u32, u32) {
        self.lanes
            .get(sink)
            .map_or((0, 0), |lane| (lane.ready.count(), lane.inflight.rows))
    }

    /// The state of the sink's breaker.
    pub(crate) fn breaker(&self, sink: SinkNo) -> BreakerState {
        self.lanes
            .get(sink)
            .map_or(BreakerState::Closed, |lane| lane.gate.state())
    }

    /// Pauses or resumes a sink; false when it is not configured.
    #[cfg(test)]
    pub(crate) fn set_paused(&mut self, sink: SinkNo, paused: bool) -> bool {
        let LaneState::Live(config) = self.sink(sink) else {
            return false;
        };
        self.lanes.set_state(
            sink,
            LaneState::Live(lanes::LaneConfig { paused, ..config }),
        );
        true
    }

    /// Schedules a durable row that is due in `left_ms` (0 means now). Does nothing and returns false if the
    /// row is already scheduled or needs no delivery.
    pub(crate) fn add(&mut self, row: RowId, left_ms: u64, now_ms: u64, rows: &impl Rows) -> bool {
        if !self.links.is_free(row.0) {
            return false;
        }
        let Some(facts) = rows.facts(row) else {
            return false;
        };
        let lane = self.lanes.get_mut(facts.sink);
        lane.pace.forget(row);
        lane.note_arrival(now_ms);
        let wait_ms = match lane.state {
            LaneState::Gone => 0,
            LaneState::Live(config) => config.retry.clamp_ms(left_ms),
            LaneState::Unknown => lane.retry().clamp_ms(left_ms),
        };
        if !self
            .wheel
            .insert(&mut self.links, row.0, now_ms + wait_ms, now_ms)
        {
            self.make_ready(row, facts, rows);
        }
        true
    }

    /// Takes rows out of their sinks' lanes and off the timers, and returns those that were there. The
    /// cost does not depend on the number of waiting rows.
    pub(crate) fn remove(&mut self, rows: &[(RowId, SinkNo)]) -> Vec<RowId> {
        let mut removed = Vec::new();
        for (row, _) in rows {
            let Some(at) = self.links.find(row.0) else {
                continue;
            };
            match at.place {
                Place::Ready {
                    sink,
                    queue,
                    bucket,
                } => {
                    let ready = &mut self.lanes.get_mut(sink).ready;
                    ready.remove(&mut self.links, at, queue.into(), bucket);
                    self.ready_count -= 1;
                    self.lanes.refresh(sink);
                }
                Place::Timer { wheel, level, slot } => {
                    let replaced = self.expedited.wheels.iter_mut().find(|old| old.id == wheel);
                    let wheel = replaced.unwrap_or(&mut self.wheel);
                    wheel.remove(&mut self.links, at, level.into(), slot.into());
                }
            }
            removed.push(*row);
        }
        removed
    }

    pub(crate) fn is_in_flight(&self, row: RowId) -> bool {
        self.links.is_held(row.0)
    }

    /// Whether the row is ready for its first attempt.
    pub(crate) fn is_untried(&self, row: RowId) -> bool {
        let place = self.links.find(row.0).map(|at| at.place);
        matches!(place, Some(Place::Ready { queue, .. }) if usize::from(queue) == UNTRIED)
    }

    /// Whether the row is on the timer wheel, ready or in flight.
    pub(crate) fn has(&self, row: RowId) -> bool {
        !self.links.is_free(row.0)
    }

    /// Advances time: rows whose time has come become ready, and expired breakers become half open.
    /// Handles at most `budget` rows, and returns true if more work remains.
    pub(crate) fn advance(&mut self, now_ms: u64, rows: &impl Rows, budget: u32) -> bool {
        self.now_ms = now_ms;
        while let Some(&Reverse((until_ms, no))) = self.reopenings.peek() {
            if until_ms > now_ms {
                break;
            }
            self.reopenings.pop();
            self.lanes.get_mut(SinkNo(no)).pace.timer_fired(now_ms);
            self.change_gate(SinkNo(no), now_ms, |_, _| {});
        }
        let has_more = self.expedite(now_ms, rows, budget);
        for _ in 0..budget {
            let Some(row) = self.wheel.pop_due(&mut self.links, now_ms) else {
                return has_more;
            };
            if let Some(facts) = rows.facts(RowId(row)) {
                self.make_ready(RowId(row), facts, rows);
            }
        }
        true
    }

    /// When `advance` next has work to do, unless another event comes first.
    pub(crate) fn next_wake_ms(&self) -> Option<u64> {
        let reopening = self
            .reopenings
            .peek()
            .map(|Reverse((until_ms, _))| *until_ms);
        match (self.wheel.next_due_ms(), reopening) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// Returns the next action, or `None` if nothing can start now.
    pub(crate) fn next(&mut self, rows: &impl Rows) -> Option<Decision> {
        loop {
            let Some(no) = self.lanes.turn() else {
                if let Some(windows) = &mut self.windows {
                    windows.node.cancel();
                }
                return None;
            };
            self.sync(no, self.now_ms);
            let lane = self.lanes.get_mut(no);
            let Some(queue) = lane.next_queue() else {
                continue;
            };
            let row = RowId(lane.ready.head(queue)?);
            let facts = rows.facts(row);
            let Some(facts) = facts.filter(|facts| facts.sink == no) else {
                // The row was finished while it waited. If its ID belongs to a row of another sink
                // by now, that row moves to its own lane.
                self.take_ready(no, queue);
                if let Some(facts) = facts {
                    self.make_ready(row, facts, rows);
                }
                continue;
            };
            if lane.state == LaneState::Gone {
                self.take_ready(no, queue);
                self.lanes.charge(no, 0);
                return Some(Decision::SinkGone(row, no));
            }
            match self.room(no, queue, facts.bytes) {
                Room::Yes => {
                    if let Some(permit) = self.admit(no, queue) {
                        let bucket = self.bucket(row, no, rows);
                        return Some(Decision::Start(
                            self.start(row, queue, facts, permit, bucket),
                        ));
                    }
                }
                Room::NotForRetry => self.lanes.get_mut(no).retries_full = true,
                Room::NotForLane => self.lanes.get_mut(no).full = true,
                Room::NotForTenant => {
                    let tenant = self.lanes.get_mut(no).tenant();
                    self.lanes.tenant_mut(tenant).full = true;
                }
                // IMPORTANT: no other row may start instead. Small rows could otherwise keep using
                // the room that a large one waits for.
                Room::NotForCore => return None,
            }
        }
    }

    /// Computes the gauges. This visits every lane, so do not call it for every event.
    pub(crate) fn counts(&self) -> Counts {
        let expedited: u32 = self.expedited.wheels.iter().map(Wheel::count).sum();
        let mut counts = Counts {
            ready_count: self.ready_count,
            scheduled_count: self.wheel.count() + expedited,
            inflight: self.inflight,
            ..Counts::default()
        };
        for (_, lane) in self.lanes.iter() {
            if lane.is_held() {
                counts.held_count += lane.ready.count();
            }
            if let LaneState::Live(config) = lane.state {
                // A paused sink gets no attempts and its breaker cannot close, so it is not counted.
                let is_open = !config.paused && lane.gate.state() != BreakerState::Closed;
                counts.paused_sinks_count += u32::from(config.paused);
                counts.open_breakers_count += u32::from(is_open);
            }
        }
        counts
    }

    /// The first row of each queue of each lane, whose rows are queued by their number of failed attempts. A lane's
    /// longest-waiting row is among them, unless it has `group_by` and more queues than are examined.
    pub(crate) fn sampled_heads(&self) -> impl Iterator<Item = (SinkNo, RowId)> {
        const HEADS_MAX: usize = 16_384;
        let grouped = self
            .lanes
            .iter()
            .filter(|(_, lane)| lane.is_grouped && lane.ready.count() > 0);
        let share = (HEADS_MAX / grouped.count().max(1)).max(QUEUES);
        self.lanes.iter().flat_map(move |(no, lane)| {
            lane.ready
                .heads()
                .take(share)
                .map(move |row| (no, RowId(row)))
        })
    }

    /// The number of breaker state changes so far.
    pub(crate) fn breaker_transitions(&self) -> u64 {
        self.breaker_transitions
    }

    /// Rows in flight.
    pub(crate) fn inflight(&self) -> Load {
        self.inflight
    }

    /// Bytes of memory held.
    #[cfg(test)]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.links.bytes() + self.lanes.bytes() + self.wheel.bytes() + size_of::<Scheduler>()
    }

    pub(crate) fn set_retry_options(&mut self, sink: SinkNo, retry_options: RetryOptions) {
        self.lanes.get_mut(sink).retry_options = retry_options;
    }

    /// Sets whether the sink serves the groups of its rows in turn, and whether it is `ordered`.
    pub(crate) fn set_grouped(&mut self, sink: SinkNo, is_grouped: bool, is_ordered: bool) {
        self.lanes.get_mut(sink).is_ordered = is_ordered;
        self.lanes.get_mut(sink).is_grouped =
            is_grouped && !ankusa_wal::planted!(GroupsShareAQueue);
    }

    fn bucket(&mut self, row: RowId, sink: SinkNo, rows: &impl Rows) -> u16 {
        match self.lanes.get_mut(sink).is_grouped {
            true => rows.bucket(row),
            false => NO_GROUP,
        }
    }

    fn make_ready(&mut self, row: RowId, facts: RowFacts, rows: &impl Rows) {
        let bucket = self.bucket(row, facts.sink, rows);
        self.enqueue(row, facts.sink, facts.attempts, bucket);
    }

    fn enqueue(&mut self, row: RowId, sink: SinkNo, attempts: u32, bucket: u16) {
        let lane = self.lanes.get_mut(sink);
        lane.note_arrival(self.now_ms);
        // A row that was refused for overload has used no attempt, but still queues behind new
        // hooks.
        let attempts = attempts.max(lane.pace.was_refused(row).into());
        lane.ready
            .push(&mut self.links, row.0, sink, attempts, bucket);
        self.ready_count += 1;
        self.lanes.refresh(sink);
    }

    fn take_ready(&mut self, sink: SinkNo, queue: usize) {
        if self
            .lanes
            .get_mut(sink)
            .ready
            .pop(&mut self.links, queue)
            .is_some()
        {
            self.ready_count -= 1;
        }
    }

    /// Moves the first row of `queue` into flight, and counts it toward every limit.
    fn start(
        &mut self,
        row: RowId,
        queue: usize,
        facts: RowFacts,
        permit: Permit,
        bucket: u16,
    ) -> Start {
        let sink = facts.sink;
        self.take_ready(sink, queue);
        self.links.hold(row.0);
        self.lanes.charge(sink, facts.bytes);
        let lane = self.lanes.get_mut(sink);
        if !is_awaited(queue) {
            lane.started_ms = self.now_ms;
        }
        let probe = lane.gate.state() == BreakerState::HalfOpen;
        let ticket = lane.gate.start(is_retry(queue), self.now_ms);
        // The breaker tries this hook during its first open period. The lane must be checked again
        // when that period ends, even if the attempt hangs.
        if let Some(until_ms) = ticket.held_until_ms {
            self.reopenings.push(Reverse((until_ms, sink.0)));
            self.has_new_timer = true;
        }
        lane.retries_inflight += u32::from(ticket.is_retry);
        lane.inflight.add(facts.bytes);
        if let Some(auto) = &lane.pace.auto {
            auto.start(1);
        }
        let tenant = lane.tenant();
        self.lanes.tenant_mut(tenant).inflight.add(facts.bytes);
        self.inflight.add(facts.bytes);
        if let Some(windows) = &mut self.windows {
            windows.each(sink, ticket.is_retry, |lease| {
                lease.start(facts.bytes.into())
            });
        }
        self.breaker_transitions += u64::from(probe);
        Start {
            row,
            sink,
            attempt: facts.attempts + 1,
            bytes: facts.bytes,
            ticket,
            permit,
            started_ms: self.now_ms,
            bucket,
            has_followers: false,
            age_ms: 0,
            is_unwanted_type: false,
            no_retry: None,
        }
    }

    /// Returns the byte limit of a sink, and the row and byte limits of a tenant. They keep one slow
    /// sink or busy tenant from using the whole limit on attempts in flight, and apply only if there
    /// are others.
    fn isolation_limits(&self) -> (u64, (u32, u64)) {
        let (rows, bytes) = (self.limits.inflight_max, self.limits.inflight_bytes_max);
        let (other_lanes, other_tenants) = self.lanes.is_shared();
        let of_tenant = match other_tenants {
            true => (rows.div_ceil(2), bytes / 2),
            false => (u32::MAX, u64::MAX),
        };
        (if other_lanes { bytes / 8 } else { u64::MAX }, of_tenant)
    }

    /// Checks the limits against this shard's deliveries, then reserves a place in the *budgets*,
    /// which count the deliveries of all shards. The sink's `window` is the limit on attempts in
    /// flight that the pacer sets after overload. A row whose request waits `is_exempt` from it if
    /// the sink has `concurrency: auto`.
    fn room(&mut self, sink: SinkNo, queue: usize, bytes: u32) -> Room {
        let is_exempt = self.may_exceed_limit(sink, queue);
        let (sink_bytes, (tenant_rows, tenant_bytes)) = self.isolation_limits();
        let (node_rows, node_bytes) = (self.limits.inflight_max, self.limits.inflight_bytes_max);
        let lane = self.lanes.get_mut(sink);
        let (of_lane, window, tenant) = (lane.inflight, lane.window(), lane.tenant());
        let of_tenant = self.lanes.tenant_mut(tenant).inflight;
        let window = if is_exempt { u32::MAX } else { window };
        if !of_lane.has_room(bytes, window, sink_bytes) {
            Room::NotForLane
        } else if !of_tenant.has_room(bytes, tenant_rows, tenant_bytes) {
            Room::NotForTenant
        } else if !self.inflight.has_room(bytes, node_rows, node_bytes) {
            Room::NotForCore
        } else {
            self.reserve(sink, is_retry(queue), is_exempt, bytes)
        }
    }
}

/// Whether a row fits within the limits on concurrent attempts, or else whose limit it would
/// exceed.
enum Room {
    Yes,
    NotForRetry,
    NotForLane,
    NotForTenant,
    NotForCore,
}
