//! Carries out the decisions of the [`Scheduler`]: reads hooks, sends them and stores the results.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard. The
//! *dispatcher* is the part of a shard that delivers its hooks. A row is *due* in the store until it is
//! finished or a dead letter, even while it waits for a retry. A hook is *reported* when the dispatcher
//! is told that it is durable. A *pull sink* is one whose consumers fetch its hooks, and a *lease* hides
//! a fetched hook from the other consumers for a time.
//!
//! Each shard has one `Dispatcher`. This file has its fields and the methods that the rest of the
//! node calls. Its state is in the components of `state`, and the other files hold its steps:
//!
//! | Files | Step |
//! |---|---|
//! | `run` | The dispatcher's task, which runs the next two steps and the timers |
//! | `scan`, `enqueue` | Schedule the rows that are in the store at startup, and those reported later |
//! | `workers`, `attempt` | Start the attempts, and make each on a worker task |
//! | `finish`, `end`, `record`, `progress` | Store the result, and record it for operators and for a replacement |
//! | `configure`, `removal`, `plan` | Apply the configuration of sinks |
//! | `sequences`, `sequence_task`, `order` | Hold rows for `debounce` and `ordered` |
//! | `leases`, `replies` | Serve pull sinks, and requests that wait for a delivery |
//! | `cancel`, `discard`, `reconnect`, `stopping` | Handle cancellations, idle queues, outages and the shutdown |
//! | `status`, `sink_gauges` | Report the state of sinks |
//!
//! Invariants:
//!
//! - Each due row has one *owner*, the component that is responsible for its next step, so that it is
//!   neither forgotten nor sent twice at once. The owner is the list of unscheduled rows, the row's
//!   group, the scheduler, or the lease of a consumer that has pulled it.
//! - A row stays due in the store until its result is stored. After a restart, every due row is
//!   therefore delivered, including those that were in flight.
//! - A hook that cannot be read is never dropped. The error is logged, and the delivery is retried.
//!
//! Scheduling uses the monotonic clock. The store keeps due times on the wall clock, and the dispatcher
//! converts between the two. Runs on the shard's core.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use ankusa_limits::budget::Budgets;
use ankusa_routing::dedupe::HashedKeys;
use ankusa_runtime::hasher::Hasher;
use ankusa_runtime::metrics::{CoreMetrics, Metric};
use ankusa_wal::state::RowId;
use ankusa_wal::{Host, Seq, ShardId, SinkNo, TaskClass};

use self::order::ShardOrder;
use self::plan::SinkTable;
use self::sequences::Sequenced;
use self::state::cancellations::Cancellations;
use self::state::deadlines::Deadlines;
use self::state::run_state::RunState;
use self::state::sink_plans::SinkPlans;
use self::state::sink_results::SinkResults;
use self::state::unscheduled::Unscheduled;
use self::state::waiters::Waiters;
use self::workers::IdleWorkers;
use crate::ReplayId;
use crate::dispatch::health::breaker::BreakerState;
use crate::dispatch::outcome::AttemptCause;
use crate::dispatch::queue::lease::Leases;
use crate::dispatch::queue::row_key::RowKey;
use crate::dispatch::scheduler::gauges::Gauges;
use crate::dispatch::scheduler::lanes::{LaneConfig, LaneState};
use crate::dispatch::scheduler::{Limits, Scheduler};
use crate::dispatch::store::backlog::Backlog;
use crate::dispatch::store::oldest::Oldest;
use crate::dispatch::store::replayed::Replayed;
use crate::history::History;
use crate::throttle::Throttle;

mod attempt;
mod cancel;
mod configure;
mod discard;
mod end;
mod enqueue;
mod finish;
mod leases;
mod order;
mod owners;
pub(super) mod plan;
mod progress;
mod reconnect;
mod record;
mod removal;
mod replies;
mod run;
mod scan;
mod sequence_task;
mod sequences;
mod sink_gauges;
mod state;
mod status;
mod stopping;
mod workers;

pub use cancel::Cancelled;
pub use progress::EarlierEnd;
pub use sequence_task::group_of;
pub use sequences::{BlockedGroups, GroupStatus};
pub use sink_gauges::SinkGauges;
pub use state::sink_results::LastFailure;

/// How often attempt deadlines and open breakers are checked, while there are any.
const SWEEP_MS: u64 = 200;
/// A *slice* is the work that a task does before it yields the core. It has at most this many rows.
const SLICE_ROWS: u32 = 256;

/// The wall clock and the monotonic clock at one moment.
#[derive(Clone, Copy)]
struct Clocks {
    wall_ms: u64,
    mono_ms: u64,
}

/// The dispatcher of one shard. Clones share the same state.
pub struct Dispatch<B: Backlog> {
    inner: Rc<Dispatcher<B>>,
}

impl<B: Backlog> Clone for Dispatch<B> {
    fn clone(&self) -> Self {
        Dispatch {
            inner: Rc::clone(&self.inner),
        }
    }
}

/// The state that the dispatcher's task, its workers and every [`Dispatch`] handle share.
struct Dispatcher<B: Backlog> {
    /// A reference to itself, for the tasks that it spawns.
    this: Weak<Dispatcher<B>>,
    host: Rc<dyn Host>,
    backlog: B,
    metrics: Rc<CoreMetrics>,
    throttle: Rc<Throttle>,
    hashed_keys: Rc<HashedKeys>,
    hasher: OnceCell<Rc<Hasher>>,
    /// Set in `dual` mode.
    report_end: OnceCell<progress::ReportEnd>,
    shard: Cell<ShardId>,
    run_state: RunState,

    // The owners of due rows.
    unscheduled: RefCell<Unscheduled>,
    /// The sinks with `debounce` or `ordered`, each with the rows that wait in its groups.
    sequences: RefCell<BTreeMap<SinkNo, Rc<Sequenced>>>,
    scheduler: RefCell<Scheduler>,
    leases: RefCell<Leases>,

    // What else is known about rows and attempts.
    /// This shard's part in keeping ordered groups in order across shards. Set if the node has other
    /// shards.
    order: OnceCell<ShardOrder>,
    cancellations: RefCell<Cancellations>,
    /// The requests of providers that wait for the result of a delivery.
    waiters: RefCell<Waiters>,
    /// The replay job that has made each row due, if one has.
    replayed: Replayed,
    deadlines: Deadlines,
    idle_workers: IdleWorkers,

    // The sinks, and what is reported about them.
    plans: RefCell<SinkPlans>,
    results: RefCell<SinkResults>,
    history: RefCell<History>,
    oldest: RefCell<Oldest>,
    /// How many of the scheduler's breaker transitions the metric has counted.
    transitions_seen: Cell<u64>,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Creates a dispatcher over `backlog`, its interface to the shard's store. `table` has the
    /// configured sinks. Call [`Dispatch::start`] to run it.
    pub fn new(
        host: Rc<dyn Host>,
        backlog: B,
        table: Rc<dyn SinkTable>,
        limits: Limits,
        metrics: Rc<CoreMetrics>,
    ) -> Dispatch<B> {
        let now_ms = host.mono_us() / 1_000;
        Dispatch {
            inner: Rc::new_cyclic(|this| Dispatcher {
                this: Weak::clone(this),
                host,
                backlog,
                metrics,
                throttle: Rc::default(),
                hashed_keys: Rc::default(),
                hasher: OnceCell::new(),
                report_end: OnceCell::new(),
                shard: Cell::default(),
                run_state: RunState::default(),
                unscheduled: RefCell::default(),
                sequences: RefCell::default(),
                scheduler: RefCell::new(Scheduler::new(limits, now_ms)),
                leases: RefCell::default(),
                order: OnceCell::new(),
                cancellations: RefCell::default(),
                waiters: RefCell::default(),
                replayed: Replayed::default(),
                deadlines: Deadlines::default(),
                idle_workers: IdleWorkers::default(),
                plans: RefCell::new(SinkPlans::new(table)),
                results: RefCell::default(),
                history: RefCell::default(),
                oldest: RefCell::default(),
                transitions_seen: Cell::new(0),
            }),
        }
    }

    /// Starts delivering the rows that are due in the store, and the hooks reported to [`Dispatch::durable`]
    /// from now on. Further calls have no effect.
    pub fn start(&self) {
        let inner = &self.inner;
        if !inner.run_state.start() {
            return;
        }
        let end = inner.backlog.next_seq();
        inner.unscheduled.borrow_mut().begin_scan(end);
        let task = Rc::clone(inner).run(end);
        inner.host.spawn(TaskClass::Dispatch, Box::pin(task));
    }

    /// Schedules a hook that has become durable, or whose rows a replay has made due again. This is cheap
    /// enough for the commit path. The hook need not have any rows.
    pub fn durable(&self, seq: Seq) {
        let inner = &self.inner;
        inner.note_report_for_order();
        inner.unscheduled.borrow_mut().report_copied(seq);
        inner.wake();
    }

    /// Like [`Dispatch::durable`], for a hook that this process has just accepted.
    pub fn accepted(&self, seq: Seq) {
        let inner = &self.inner;
        inner.note_report_for_order();
        let is_awaited = inner.awaited_id(|| Some(seq)).is_some();
        let must_wake = inner.unscheduled.borrow_mut().report_new(seq, is_awaited);
        if must_wake {
            inner.wake();
        }
    }

    /// Sets the replay ID of a delivery whose hook is about to be stored. The first delivery of a replay
    /// may also start the sink at a low rate.
    pub fn set_replay_id(&self, seq: Seq, sink: SinkNo, replay: ReplayId) {
        self.inner.replayed.note(seq, sink, replay);
        let now_ms = self.inner.now_ms();
        (self.inner.scheduler.borrow_mut()).ramp_replay(sink, replay, now_ms);
    }

    /// Schedules a row that a replay has made due again. Its delivery carries the replay ID.
    pub fn replayed(&self, seq: Seq, sink: SinkNo, replay: ReplayId) {
        self.set_replay_id(seq, sink, replay);
        self.made_due(seq, sink);
    }

    /// Schedules a dead letter that the store has made due again.
    pub fn made_due(&self, seq: Seq, sink: SinkNo) {
        let inner = &self.inner;
        let row = RowKey { seq, sink };
        inner.cancellations.borrow_mut().forget_replayed(row);
        if inner.unscheduled.borrow().is_scanning() {
            // The startup scan, which finds the due rows in the store, must not schedule the row a second
            // time, and it can skip only whole hooks.
            return self.durable(seq);
        }
        // Schedule only this row. Another row of the hook may look due while its result still waits for a
        // commit group.
        inner.unscheduled.borrow_mut().requeue(row);
        inner.wake();
    }

    /// Unschedules waiting rows that were finished without a delivery, for example by an erasure. The
    /// store gives the IDs of such rows to new hooks. Without this call, a new hook would wait in the old
    /// row's place, possibly in the lane of a paused sink.
    pub fn unschedule(&self, rows: &[(RowId, SinkNo)]) {
        let inner = &self.inner;
        inner.forget_leases(rows);
        let removed = inner.scheduler.borrow_mut().remove(rows);
        for row in removed {
            // If another hook has the ID already, that hook has just lost its place, and needs a new one.
            if let Some((seq, facts)) = inner.backlog.seq_of(row).zip(inner.backlog.facts(row)) {
                let sink = facts.sink;
                inner.unscheduled.borrow_mut().requeue(RowKey { seq, sink });
            }
        }
        inner.wake();
    }

    /// Replaces the sinks on a reload. Rows and attempts in flight are kept. A sink whose address
    /// or credentials changed is retried at once; other breakers keep their state.
    pub fn set_table(&self, table: Rc<dyn SinkTable>) {
        let inner = &self.inner;
        let sinks = inner.backlog.sinks();
        inner.plans.borrow_mut().reload(table, sinks);
        inner.configure_outdated_sinks();
        inner.wake();
    }

    /// Applies the current settings of one sink, if it is in use.
    pub fn refresh(&self, sink: SinkNo) {
        let inner = &self.inner;
        inner.plans.borrow_mut().cache_label(sink, None);
        if inner.lane_state(sink) != LaneState::Unknown || inner.may_block_others(sink) {
            inner.configure_sink(sink);
            inner.wake();
        }
    }

    /// Makes the limits on concurrent attempts apply to all shards together that use the same `budgets`,
    /// the counters that the cores share. Call it before `start`.
    pub fn share_limits(&self, budgets: &Arc<Budgets>) {
        self.inner.scheduler.borrow_mut().share_limits(budgets);
    }

    /// Sets the core's hasher, which signs the bodies of several deliveries at once.
    pub fn set_hasher(&self, hasher: Option<Rc<Hasher>>) {
        if let Some(hasher) = hasher {
            self.inner.hasher.get_or_init(|| hasher);
        }
    }

    /// The throttle that delays new requests while this shard's deliveries are behind.
    pub fn throttle(&self) -> &Rc<Throttle> {
        &self.inner.throttle
    }

    /// The hashes of bodies that were computed for dedupe keys when the hooks arrived. A delivery need not
    /// compute them again.
    pub fn hashed_keys(&self) -> Rc<HashedKeys> {
        Rc::clone(&self.inner.hashed_keys)
    }

    /// Replaces the limits on concurrent attempts and the breaker settings on a reload.
    pub fn set_limits(&self, limits: Limits) {
        self.inner.scheduler.borrow_mut().set_limits(limits);
        self.inner.wake();
    }

    /// Pauses or resumes a sink, until a reload changes its `paused` setting. Returns false if the sink is
    /// not configured.
    pub fn set_paused(&self, sink: SinkNo, paused: bool) -> bool {
        let inner = &self.inner;
        inner.configure_if_outdated(sink);
        let LaneState::Live(config) = inner.lane_state(sink) else {
            return false;
        };
        inner.set_sink(sink, LaneState::Live(LaneConfig { paused, ..config }));
        inner.wake();
        true
    }

    /// The state of a sink's breaker on this shard.
    pub fn breaker(&self, sink: SinkNo) -> BreakerState {
        self.inner.scheduler.borrow().breaker(sink)
    }

    /// The end time (wall-clock milliseconds) and cause of a sink's last failed attempt. `None` if no
    /// attempt has failed on this shard since startup.
    pub fn last_failure(&self, sink: SinkNo) -> Option<(u64, AttemptCause)> {
        let results = self.inner.results.borrow();
        results
            .last_failure(sink)
            .map(|last| (last.at_ms, last.cause))
    }

    /// The current state of a sink. Looks up its configuration on first use.
    pub fn sink_state(&self, sink: SinkNo) -> LaneState {
        let inner = &self.inner;
        inner.configure_if_outdated(sink);
        if inner.lane_state(sink) == LaneState::Unknown {
            inner.configure_sink(sink);
        }
        // A removed sink may still get hooks for a few seconds, but is reported as gone.
        match inner.is_in_grace(sink) {
            true => LaneState::Gone,
            false => inner.lane_state(sink),
        }
    }

    /// The number of a sink's rows that are ready or wait in their groups, and the number that are in
    /// flight or leased.
    pub fn sink_load(&self, sink: SinkNo) -> (u32, u32) {
        let inner = &self.inner;
        let (ready, inflight) = inner.scheduler.borrow().sink_load(sink);
        let in_groups = inner
            .sequence(sink)
            .map_or(0, |sequenced| sequenced.waiting());
        (
            ready + in_groups,
            inflight + inner.leases.borrow().count_of(sink),
        )
    }

    /// The current gauges of this shard. This visits all sinks and a slice of the hooks, so call it at most a few
    /// times per second.
    pub fn gauges(&self) -> Gauges {
        let scheduler = self.inner.scheduler.borrow();
        let backlog = &self.inner.backlog;
        let due_since = scheduler
            .sampled_heads()
            .filter_map(|(_, row)| backlog.due_since_ms(row))
            .min();
        let now_ms = self.inner.host.wall_ms();
        let age_ms = |since: Option<u64>| since.map_or(0, |since| now_ms.saturating_sub(since));
        let mut counts = scheduler.counts();
        counts.scheduled_count += self.inner.sequenced_rows();
        counts.inflight.rows += self.inner.leases.borrow().count();
        Gauges {
            counts,
            dead_count: backlog.dead_count(),
            oldest_due_age_ms: age_ms(due_since),
            oldest_age_ms: age_ms(self.inner.oldest.borrow_mut().find(backlog)),
        }
    }

    /// Whether deliveries may still free store space: the dispatcher is running and has rows to deliver, now
    /// or later.
    pub fn makes_room(&self) -> bool {
        let inner = &self.inner;
        let has_unscheduled = || {
            let unscheduled = inner.unscheduled.borrow();
            unscheduled.is_scanning() || unscheduled.last_hook().is_some()
        };
        let has_rows = || {
            let counts = inner.scheduler.borrow().counts();
            counts.ready_count
                + counts.scheduled_count
                + counts.inflight.rows
                + inner.sequenced_rows()
                + inner.leases.borrow().count()
                > 0
        };
        inner.run_state.is_started() && !inner.is_stopping() && (has_unscheduled() || has_rows())
    }

    /// Stops starting deliveries. Those in flight continue.
    pub fn begin_stop(&self) {
        self.inner.run_state.stop();
        self.inner.end_bursts();
        self.inner.dismiss_waiters();
        self.inner.wake();
    }

    /// Stops starting deliveries and waits up to the timeout `patience` for those in flight. Returns true if
    /// all of them finished. Unfinished rows stay due in the store.
    pub async fn stop(&self, patience: Duration) -> bool {
        self.begin_stop();
        let end_us = self.inner.host.mono_us() + patience.as_micros() as u64;
        loop {
            if self.inner.scheduler.borrow().inflight().rows == 0 {
                return true;
            }
            if self.inner.host.mono_us() >= end_us {
                return false;
            }
            self.inner.host.sleep(Duration::from_millis(5)).await;
        }
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// The time on the monotonic clock.
    fn now_ms(&self) -> u64 {
        self.host.mono_us() / 1_000
    }

    /// Reads both clocks. One reading serves a whole slice of rows.
    fn clocks(&self) -> Clocks {
        Clocks {
            wall_ms: self.host.wall_ms(),
            mono_ms: self.now_ms(),
        }
    }

    fn wake(&self) {
        self.run_state.wake();
    }

    fn is_stopping(&self) -> bool {
        self.run_state.is_stopping()
    }

    fn lane_state(&self, sink: SinkNo) -> LaneState {
        self.scheduler.borrow().sink(sink)
    }

    /// The failed attempts of a due row.
    fn attempts_of(&self, row: RowId) -> u32 {
        self.backlog.facts(row).map_or(0, |facts| facts.attempts)
    }

    /// Adds the scheduler's new breaker transitions to their metric.
    fn count_transitions(&self, scheduler: &Scheduler) {
        let total = scheduler.breaker_transitions();
        let seen = self.transitions_seen.replace(total);
        if total > seen {
            self.metrics
                .add(Metric::DispatchBreakerTransitions, total - seen);
        }
    }
}
