//! Executes the decisions of the [`Scheduler`]: reads hooks, delivers them and records the outcomes.
//!
//! One task per shard handles timers (due rows, breakers, deadlines) and schedules rows that have become
//! durable. Each delivery in flight runs on a worker task; see `workers`.
//!
//! Scheduling uses monotonic time. The wall clock converts between persisted due times and delays. After a
//! restart, every row that is due in the store is delivered, including those that were in flight. A hook that
//! cannot be read is never dropped: the error is logged and the delivery is retried later.
//!
//! Runs on the shard's core, in the dispatch task class.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::{RowId, SeqSet};
use ankusa_wal::{Delivery, DeliveryState, Host, ReadError, Seq, SinkNo, TaskClass};

use self::deadlines::Deadlines;
use self::plan::{Parsed, Plan, Report, SinkTable};
use crate::dedupe::HashedKeys;
use crate::delivery::ReplayId;
use crate::delivery::dispatch::health::breaker::BreakerState;
use crate::delivery::dispatch::outcome::{Attempted, Blame, Cause, ForSink, Outcome};
use crate::delivery::dispatch::queue::lease::{Leases, Summary};
use crate::delivery::dispatch::retry::verdict::{DeadReason, Verdict};
use crate::delivery::dispatch::scheduler::gauges::Gauges;
use crate::delivery::dispatch::scheduler::lanes::{LaneConfig, LaneState, TenantNo};
use crate::delivery::dispatch::scheduler::{Decision, Limits, NoRetry, Scheduler, Start};
use crate::delivery::dispatch::store::backlog::Backlog;
use crate::delivery::dispatch::store::oldest::Oldest;
use crate::delivery::dispatch::store::replayed::Replayed;
use crate::delivery::end::{End, Ending};
use crate::delivery::history::History;
use crate::ingest::throttle::Throttle;
use crate::log_limited;
use crate::platform::budget::Budgets;
use crate::platform::hasher::Hasher;
use crate::platform::metrics::minutes::Minute;
use crate::platform::metrics::{CoreMetrics, DeliveryResult, Metric, SourceSinkLabel};

mod activity;
mod attempt;
mod batching;
mod cancel;
mod configure;
mod deadlines;
mod discard;
mod end;
mod enqueue;
mod leases;
mod order;
#[cfg(test)]
mod owners;
pub(super) mod plan;
mod reconnect;
mod record;
mod removal;
mod replies;
mod scan;
mod sequences;
mod sink_gauges;
mod status;
mod stopping;
mod workers;

pub(crate) use cancel::Cancelled;
pub(crate) use sequences::GroupStatus;
pub(crate) use sink_gauges::SinkGauges;
pub(crate) use status::LastFailure;

/// How often attempt deadlines and open breakers are checked, while there are any.
const SWEEP_MS: u64 = 200;
/// Rows processed in one batch before the task yields.
const SLICE_ROWS: u32 = 256;
/// Minimum interval between repeated log lines about unreadable hooks.
const SAME_LOG: Duration = Duration::from_secs(1);
/// Delay before retrying a hook that could not be read.
const UNREADABLE_AGAIN_MS: u64 = 30_000;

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

struct Dispatcher<B: Backlog> {
    this: Weak<Dispatcher<B>>,
    host: Rc<dyn Host>,
    backlog: B,
    metrics: Rc<CoreMetrics>,
    table: RefCell<Rc<dyn SinkTable>>,
    scheduler: RefCell<Scheduler>,
    /// Indexed by sink number. `None` if the sink was removed or has not been looked up.
    plans: RefCell<Vec<Option<Plan>>>,
    /// The sinks to which the last reload has not been applied yet.
    outdated: RefCell<BTreeSet<SinkNo>>,
    /// The removed sinks that still take hooks, and until when.
    leaving: RefCell<BTreeMap<SinkNo, u64>>,
    /// Cached metric labels, by sink number.
    labels: RefCell<Vec<Option<SourceSinkLabel>>>,
    tenants: RefCell<HashMap<Box<[u8]>, TenantNo>>,
    /// The last failed attempt of each sink.
    failures: RefCell<HashMap<SinkNo, LastFailure>>,
    /// The hook of each sink's last failed retry.
    failed_retries: RefCell<BTreeMap<SinkNo, Seq>>,
    /// The counts that the timeline has not taken yet, by sink number.
    activity: RefCell<Vec<Minute>>,
    /// The sinks with `debounce` or `ordered`.
    sequences: RefCell<BTreeMap<SinkNo, Rc<sequences::Sequenced>>>,
    /// Set if the node has other shards.
    order: OnceCell<order::ShardOrder>,
    leases: RefCell<Leases>,
    cancellations: RefCell<cancel::Cancellations>,
    waiters: RefCell<replies::Waiters>,
    shard: Cell<ankusa_wal::ShardId>,
    history: RefCell<History>,
    oldest: Oldest,
    hashed_keys: Rc<HashedKeys>,
    hasher: OnceCell<Rc<Hasher>>,
    throttle: Rc<Throttle>,
    /// Inclusive ranges of seqs whose rows still have to be scheduled. Adjacent ranges are merged, so the
    /// queue stays short even if it is not drained for a long time. The flag marks new hooks.
    durable: RefCell<VecDeque<(Seq, Seq, bool)>>,
    batching: batching::Batching,
    /// Rows that a replay made due. They are scheduled without the other rows of their hook.
    requeued: RefCell<VecDeque<(Seq, SinkNo)>>,
    ungrouped: RefCell<VecDeque<sequences::Ungrouped>>,
    /// While the startup scan runs: its end seq, and the hooks below it that were reported as durable since
    /// it began. The scan skips those hooks.
    scan_skips: RefCell<Option<(Seq, SeqSet)>>,
    is_started: Cell<bool>,
    deadlines: Deadlines,
    idle_workers: workers::IdleWorkers,
    replayed: Replayed,
    is_woken: Cell<bool>,
    waker: RefCell<Option<Waker>>,
    is_stopping: Cell<bool>,
    transitions_seen: Cell<u64>,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Creates a dispatcher over `backlog`. Call [`Dispatch::start`] to run it.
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
                sequences: RefCell::default(),
                host,
                backlog,
                metrics,
                table: RefCell::new(table),
                scheduler: RefCell::new(Scheduler::new(limits, now_ms)),
                plans: RefCell::default(),
                labels: RefCell::default(),
                tenants: RefCell::default(),
                failures: RefCell::default(),
                failed_retries: RefCell::default(),
                activity: RefCell::default(),
                order: OnceCell::new(),
                leases: RefCell::default(),
                cancellations: RefCell::default(),
                waiters: RefCell::default(),
                shard: Cell::default(),
                history: RefCell::default(),
                oldest: Oldest::default(),
                hashed_keys: Rc::default(),
                hasher: OnceCell::new(),
                throttle: Rc::default(),
                durable: RefCell::default(),
                batching: Default::default(),
                requeued: RefCell::default(),
                ungrouped: RefCell::default(),
                outdated: RefCell::default(),
                leaving: RefCell::default(),
                scan_skips: RefCell::default(),
                is_started: Cell::new(false),
                deadlines: Deadlines::default(),
                idle_workers: Default::default(),
                replayed: Replayed::default(),
                is_woken: Cell::new(false),
                waker: RefCell::new(None),
                is_stopping: Cell::new(false),
                transitions_seen: Cell::new(0),
            }),
        }
    }

    /// Starts delivering the rows that are due in the store, and the hooks reported to [`Dispatch::durable`]
    /// from now on. Further calls have no effect.
    pub fn start(&self) {
        let inner = Rc::clone(&self.inner);
        if inner.is_started.replace(true) {
            return;
        }
        // The scan finds all existing hooks, and later ones are reported through `durable`. Hooks written by
        // startup recovery can arrive both ways. They must be scheduled only once, or they could be delivered
        // again before the first outcome is applied.
        inner.durable.borrow_mut().clear();
        let end = inner.backlog.next_seq();
        *inner.scan_skips.borrow_mut() = Some((end, SeqSet::new()));
        self.inner
            .host
            .spawn(TaskClass::Dispatch, Box::pin(run(inner, end)));
    }

    /// Schedules a hook that has become durable, or whose rows a replay has made due again. This is cheap
    /// enough for the commit path. The hook need not have any rows.
    pub fn durable(&self, seq: Seq) {
        self.report(seq, false);
    }

    /// Like [`Dispatch::durable`], for a hook that this process has just accepted.
    pub(crate) fn accepted(&self, seq: Seq) {
        self.report(seq, true);
    }

    fn report(&self, seq: Seq, is_new: bool) {
        self.inner.skip_in_scan(seq);
        self.inner.order.get().inspect(|order| order.note_report());
        let mut ranges = self.inner.durable.borrow_mut();
        match ranges.back_mut() {
            Some((_, last, were_new)) if last.next() == seq && *were_new == is_new => *last = seq,
            _ => ranges.push_back((seq, seq, is_new)),
        }
        drop(ranges);
        if is_new && self.inner.awaited_id(|| Some(seq)).is_some() {
            self.inner.batching.fill();
        }
        if !is_new || self.inner.batching.add() {
            self.inner.wake();
        }
    }

    /// Sets the replay id of a delivery whose hook is about to be stored.
    pub(crate) fn set_replay_id(&self, seq: Seq, sink: SinkNo, replay: ReplayId) {
        self.inner.replayed.note(seq, sink, replay);
        let now_ms = self.inner.now_ms();
        (self.inner.scheduler.borrow_mut()).ramp_replay(sink, replay, now_ms);
    }

    /// Schedules a row that a replay has made due again. Its delivery carries the replay id.
    pub fn replayed(&self, seq: Seq, sink: SinkNo, replay: ReplayId) {
        self.set_replay_id(seq, sink, replay);
        self.made_due(seq, sink);
    }

    /// Schedules a dead letter that the store has made due again.
    pub(crate) fn made_due(&self, seq: Seq, sink: SinkNo) {
        let cancellations = &self.inner.cancellations;
        cancellations.borrow_mut().unapplied.remove(&(seq, sink));
        if self.inner.scan_skips.borrow().is_some() {
            // The running scan will skip this hook, so all of its rows must be scheduled here.
            return self.durable(seq);
        }
        // Schedule only this row. Another row of the hook may look due while its outcome is still queued.
        self.inner.requeued.borrow_mut().push_back((seq, sink));
        self.inner.wake();
    }

    /// Unschedules waiting rows that were finished without a delivery. Otherwise a hook that reuses
    /// such a row's id would wait in its place, possibly in the lane of a paused sink.
    pub(crate) fn unschedule(&self, rows: &[(RowId, SinkNo)]) {
        let inner = &self.inner;
        inner.forget_leases(rows);
        let removed = inner.scheduler.borrow_mut().remove(rows);
        for row in removed {
            // The id may have been reused already.
            if let Some((seq, facts)) = inner.backlog.seq_of(row).zip(inner.backlog.facts(row)) {
                inner.requeued.borrow_mut().push_back((seq, facts.sink));
            }
        }
        inner.wake();
    }

    /// Replaces the sinks on a reload. Rows and attempts in flight are kept. A sink whose address
    /// or credentials changed is retried at once; other breakers keep their state.
    pub fn set_table(&self, table: Rc<dyn SinkTable>) {
        *self.inner.table.borrow_mut() = table;
        self.inner.labels.borrow_mut().clear();
        self.inner.configure_all_sinks();
        self.inner.wake();
    }

    /// Applies the current settings of one sink, if it is in use.
    pub(crate) fn refresh(&self, sink: SinkNo) {
        if let Some(label) = self.inner.labels.borrow_mut().get_mut(usize::from(sink.0)) {
            *label = None;
        }
        if self.inner.scheduler.borrow().sink(sink) != LaneState::Unknown
            || self.inner.may_block_others(sink)
        {
            self.inner.configure_sink(sink);
            self.inner.wake();
        }
    }

    /// Applies the limits to all shards with the same `budgets` together. Call it before `start`.
    pub(crate) fn share_limits(&self, budgets: &Arc<Budgets>) {
        self.inner.scheduler.borrow_mut().share_limits(budgets);
    }

    /// Lets the deliveries of a turn be signed together.
    pub(crate) fn set_hasher(&self, hasher: Option<Rc<Hasher>>) {
        if let Some(hasher) = hasher {
            self.inner.hasher.get_or_init(|| hasher);
        }
    }

    /// Holds requests while this shard's deliveries are behind.
    pub(crate) fn throttle(&self) -> &Rc<Throttle> {
        &self.inner.throttle
    }

    pub(crate) fn hashed_keys(&self) -> Rc<HashedKeys> {
        Rc::clone(&self.inner.hashed_keys)
    }

    /// Replaces the limits on a reload.
    pub fn set_limits(&self, limits: Limits) {
        self.inner.scheduler.borrow_mut().set_limits(limits);
        self.inner.wake();
    }

    /// Pauses or resumes a sink, until a reload changes its `paused` setting. Returns false if the sink is
    /// not configured.
    pub fn set_paused(&self, sink: SinkNo, paused: bool) -> bool {
        self.inner.configure_if_outdated(sink);
        let LaneState::Live(config) = self.inner.scheduler.borrow().sink(sink) else {
            return false;
        };
        (self.inner).set_sink(sink, LaneState::Live(LaneConfig { paused, ..config }));
        self.inner.wake();
        true
    }

    /// The state of a sink's breaker on this core.
    pub fn breaker(&self, sink: SinkNo) -> BreakerState {
        self.inner.scheduler.borrow().breaker(sink)
    }

    /// The end time (wall-clock milliseconds) and cause of a sink's last failed attempt. `None` if no attempt
    /// has failed on this core since startup.
    pub fn last_failure(&self, sink: SinkNo) -> Option<(u64, Cause)> {
        let failures = self.inner.failures.borrow();
        failures.get(&sink).map(|last| (last.at_ms, last.cause))
    }

    /// The current state of a sink. Looks up its configuration on first use.
    pub fn sink_state(&self, sink: SinkNo) -> LaneState {
        self.inner.configure_if_outdated(sink);
        if self.inner.scheduler.borrow().sink(sink) == LaneState::Unknown {
            self.inner.configure_sink(sink);
        }
        match self.inner.is_leaving(sink) {
            true => LaneState::Gone,
            false => self.inner.scheduler.borrow().sink(sink),
        }
    }

    /// The number of a sink's rows that are ready, and the number in flight.
    pub fn sink_load(&self, sink: SinkNo) -> (u32, u32) {
        let (ready, inflight) = self.inner.scheduler.borrow().sink_load(sink);
        (
            ready
                + self
                    .inner
                    .sequence(sink)
                    .map_or(0, |sequenced| sequenced.waiting()),
            inflight + self.inner.leases.borrow().count_of(sink),
        )
    }

    /// The current gauges of this shard. This visits all sinks and a batch of hooks, so call it at most a few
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
            oldest_age_ms: age_ms(self.inner.oldest.find(backlog)),
        }
    }

    /// Whether deliveries may still free store space: the dispatcher is running and has rows to deliver, now
    /// or later.
    pub fn makes_room(&self) -> bool {
        let inner = &self.inner;
        let is_looking =
            || inner.scan_skips.borrow().is_some() || !inner.durable.borrow().is_empty();
        let has_rows = || {
            let counts = inner.scheduler.borrow().counts();
            counts.ready_count
                + counts.scheduled_count
                + counts.inflight.rows
                + inner.sequenced_rows()
                + inner.leases.borrow().count()
                > 0
        };
        inner.is_started.get() && !inner.is_stopping.get() && (is_looking() || has_rows())
    }

    /// Stops starting deliveries. Those in flight continue.
    pub fn begin_stop(&self) {
        self.inner.is_stopping.set(true);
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

async fn run<B: Backlog + 'static>(inner: Rc<Dispatcher<B>>, end: Seq) {
    let mut scan_from = Some(0);
    inner.configure_all_sinks();
    let mut timer: Option<(u64, LocalFuture<()>)> = None;
    let mut sweep_at = 0;
    while !inner.is_stopping.get() {
        inner.is_woken.set(false);
        let now_ms = inner.now_ms();
        if let Some(from) = scan_from {
            scan_from = inner.scan(from, end);
        }
        let mut has_more =
            inner.configure_outdated_sinks() | inner.requeue_ungrouped() | scan_from.is_some();
        has_more |= inner.schedule_reported();
        inner.publish_progress(has_more);
        has_more |= inner.expire_leases(now_ms);
        has_more |= inner.advance(now_ms);
        inner.scheduler.borrow_mut().unblock(now_ms >= sweep_at);
        if now_ms >= sweep_at {
            inner.deadlines.sweep(now_ms);
            inner.scheduler.borrow_mut().sync_open_breakers(now_ms);
            sweep_at = now_ms + SWEEP_MS;
        }
        has_more |= inner.start_workers();
        // If the task is already woken, as after a batch of dead letters, `wait` would not yield.
        if has_more || inner.is_woken.get() {
            inner.host.yield_now().await;
            continue;
        }
        let mut wake_at = inner.scheduler.borrow().next_wake_ms();
        let lease_end = inner.leases.borrow().next_end_ms();
        let lease_end = lease_end.filter(|_| inner.backlog.has_room());
        wake_at = [wake_at, lease_end, inner.batching.due_ms()]
            .into_iter()
            .flatten()
            .min();
        // Free store space, unused budgets and breakers closed by other shards are found by polling.
        if inner.scheduler.borrow().inflight().rows > 0
            || inner.scheduler.borrow().has_open_breakers()
            || inner.scheduler.borrow().is_blocked()
            || !inner.backlog.has_room()
        {
            wake_at = Some(wake_at.map_or(sweep_at, |at_ms| at_ms.min(sweep_at)));
        }
        inner.wait(&mut timer, wake_at).await;
    }
    inner.scheduler.borrow_mut().cancel_reservations();
    inner.idle_workers.dismiss();
    // Keep enforcing deadlines until the last attempt has finished.
    while inner.scheduler.borrow().inflight().rows > 0 {
        inner.deadlines.sweep(inner.now_ms());
        inner.host.sleep(Duration::from_millis(SWEEP_MS)).await;
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    fn now_ms(&self) -> u64 {
        self.host.mono_us() / 1_000
    }

    fn wake(&self) {
        if !self.is_woken.replace(true)
            && let Some(waker) = self.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    async fn wait(&self, timer: &mut Option<(u64, LocalFuture<()>)>, wake_at_ms: Option<u64>) {
        let woken = poll_fn(|cx| {
            if self.is_woken.get() || self.scheduler.borrow().poll_granted(cx.waker()) {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        });
        futures_lite::future::or(woken, self.until(timer, wake_at_ms)).await;
    }

    /// Completes at `wake_at_ms`, or when the `timer` of an earlier call fires.
    async fn until(&self, timer: &mut Option<(u64, LocalFuture<()>)>, wake_at_ms: Option<u64>) {
        if let Some(wake_at_ms) = wake_at_ms
            && timer.as_ref().is_none_or(|(at_ms, _)| *at_ms > wake_at_ms)
        {
            let left_ms = wake_at_ms.saturating_sub(self.now_ms()).max(1);
            *timer = Some((wake_at_ms, self.host.sleep(Duration::from_millis(left_ms))));
        }
        match timer {
            Some((_, sleep)) => sleep.await,
            None => std::future::pending().await,
        }
        *timer = None;
    }

    /// Advances the scheduler's time, for one batch of rows. Returns true if more work remains.
    fn advance(&self, now_ms: u64) -> bool {
        let mut scheduler = self.scheduler.borrow_mut();
        let has_more = scheduler.advance(now_ms, &self.backlog, SLICE_ROWS);
        self.count_transitions(&scheduler);
        has_more
    }

    fn count_transitions(&self, scheduler: &Scheduler) {
        let now = scheduler.breaker_transitions();
        let seen = self.transitions_seen.replace(now);
        if now > seen {
            self.metrics
                .add(Metric::DispatchBreakerTransitions, now - seen);
        }
    }

    /// Reads both clocks. One reading serves a whole slice of rows.
    fn clocks(&self) -> Clocks {
        Clocks {
            wall_ms: self.host.wall_ms(),
            mono_ms: self.now_ms(),
        }
    }

    /// Returns the next delivery to start. Rows of removed sinks that it passes become dead letters.
    fn next_start(&self) -> Option<Start> {
        for _ in 0..SLICE_ROWS {
            // IMPORTANT: start nothing if the store's queue is short of room. The outcome would be lost after
            // the scheduler has released the row, and nothing would deliver the hook until a restart.
            if self.is_stopping.get() || !self.backlog.has_room() {
                self.scheduler.borrow_mut().cancel_reservations();
                return None;
            }
            let mut scheduler = self.scheduler.borrow_mut();
            let decision = scheduler.next(&self.backlog);
            if scheduler.take_new_timer() {
                self.wake();
            }
            drop(scheduler);
            match self.unless_outdated(decision?)? {
                Decision::Start(start) => {
                    if let Some(start) = self.keep_order(start) {
                        return Some(start);
                    }
                }
                Decision::SinkGone(row, sink) => {
                    let attempts = self.attempts_of(row);
                    self.make_dead_letter(row, sink, attempts, DeadReason::SinkGone, None);
                }
            }
        }
        // The whole batch became dead letters. Continue after yielding.
        self.wake();
        None
    }

    fn attempts_of(&self, row: RowId) -> u32 {
        self.backlog.facts(row).map_or(0, |facts| facts.attempts)
    }
}
