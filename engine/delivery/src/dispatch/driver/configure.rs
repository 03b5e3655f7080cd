//! Applies the configuration of a sink to its lane and its groups. For a *pull sink*, whose consumers
//! fetch its hooks, it also concerns the *leases*, which hide a fetched hook from other consumers.
//!
//! A *row* is the delivery of one hook to one sink. A *slice* is the limited amount of work that a task
//! does before it lets other tasks run. A *lane* is the queue of one sink on one shard. A *plan* is the
//! settings and the client of one sink, and the *table* has the plans of all sinks.
//!
//! A sink is configured when it is first used, and again after each reload. A reload marks all sinks
//! as outdated, and they are then configured a slice at a time.
//!
//! Invariant: an outdated sink starts no attempt, because the reload may have paused or removed it, or
//! changed its address. [`Dispatcher::unless_outdated`] checks that for every row that the scheduler
//! returns.
//!
//! Runs on the shard's core.

use std::rc::Rc;

use ankusa_wal::{SinkName, SinkNo};

use super::plan::{Plan, SinkTable};
use super::{Dispatch, Dispatcher};
use crate::dispatch::queue::row_key::RowKey;
use crate::dispatch::scheduler::lanes::{LaneConfig, LaneState};
use crate::dispatch::scheduler::{Decision, Start};
use crate::dispatch::store::backlog::Backlog;

/// The number of sinks that are configured before the task yields. Each may have to be built.
const SLICE_SINKS: usize = 32;

impl<B: Backlog + 'static> Dispatch<B> {
    /// Forgets a removed sink without rows, so that another sink can take its number. Returns false if
    /// the sink is still configured, or has a row that is ready or in flight.
    pub fn forget_sink(&self, sink: SinkNo) -> bool {
        self.refresh(sink);
        let is_forgotten = self.inner.scheduler.borrow_mut().forget_sink(sink);
        if is_forgotten {
            self.inner.results.borrow_mut().forget(sink);
        }
        is_forgotten
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// The configuration of the last reload.
    pub(super) fn table(&self) -> Rc<dyn SinkTable> {
        self.plans.borrow().table()
    }

    /// Marks all sinks as outdated, and configures the first slice of them.
    pub(super) fn configure_all_sinks(&self) {
        let sinks = self.backlog.sinks();
        self.plans.borrow_mut().outdate(sinks);
        self.configure_outdated_sinks();
    }

    /// Configures a slice of the outdated sinks. Returns true if more may remain.
    pub(super) fn configure_outdated_sinks(&self) -> bool {
        let next = || self.plans.borrow().first_outdated();
        (0..SLICE_SINKS).all(|_| next().is_some_and(|sink| self.configure_if_outdated(sink)))
    }

    /// Returns whether the sink was outdated.
    pub(super) fn configure_if_outdated(&self, sink: SinkNo) -> bool {
        if !self.plans.borrow_mut().take_outdated(sink) {
            return false;
        }
        if !self.can_wait_for_first_use(sink) {
            self.configure_sink(sink);
        }
        true
    }

    /// Whether a sink that has not been used yet needs no lane for now. That is so if it was removed, or is
    /// built on demand, as the sinks of managed sources are. A sink that is built on demand cannot wait if
    /// it has a dead letter that blocks its ordered group, because the other shards must see that.
    fn can_wait_for_first_use(&self, sink: SinkNo) -> bool {
        let is_unused = self.lane_state(sink) == LaneState::Unknown;
        let name = self.backlog.sink_name(sink).filter(|_| is_unused);
        name.is_some_and(|name| {
            let table = self.table();
            (table.is_on_demand(&name) && !self.may_block_others(sink))
                || table.plan(&name).is_none()
        })
    }

    /// Returns the scheduler's choice, unless its sink is outdated. In that case it configures the sink
    /// and requeues the row, so that the scheduler decides again with the new settings.
    pub(super) fn unless_outdated(&self, decision: Decision) -> Option<Decision> {
        let (Decision::Start(Start { row, sink, .. }) | Decision::SinkGone(row, sink)) = decision;
        if !self.plans.borrow().is_outdated(sink) {
            return Some(decision);
        }
        if let Decision::Start(start) = decision {
            self.withdraw_start(start);
        }
        self.configure_if_outdated(sink);
        if let Some(seq) = self.backlog.seq_of(row) {
            self.unscheduled.borrow_mut().requeue(RowKey { seq, sink });
        }
        self.wake();
        None
    }

    /// Applies the current configuration of a sink.
    pub(super) fn configure_sink(&self, sink: SinkNo) {
        let Some(name) = self.backlog.sink_name(sink) else {
            return;
        };
        let table = self.table();
        let plan = table.plan(&name);
        // A removed sink may keep its plan for a few seconds, for the hooks whose commit had begun.
        if plan.is_none() && self.defers_removal(sink) {
            return;
        }
        let before = self.plans.borrow().plan(sink).cloned();
        self.set_grouping(sink, plan.as_ref().and_then(|_| table.grouping(&name)));
        self.follow_target(sink, before.as_ref(), plan.as_ref());
        let state = match &plan {
            None => LaneState::Gone,
            Some(plan) => {
                let config = self.lane_config(sink, &name, before.as_ref(), plan);
                self.scheduler.borrow_mut().share_sink(&name, config.tenant);
                LaneState::Live(config)
            }
        };
        self.plans.borrow_mut().install(sink, plan);
        self.set_sink(sink, state);
    }

    fn lane_config(
        &self,
        sink: SinkNo,
        name: &SinkName,
        before: Option<&Plan>,
        plan: &Plan,
    ) -> LaneConfig {
        let paused = match (before, self.lane_state(sink)) {
            // An operator may have paused or resumed the sink through the API. That stays in force until
            // `paused` changes in the configuration file.
            (Some(before), LaneState::Live(lane)) if before.paused == plan.paused => lane.paused,
            _ => plan.paused,
        };
        LaneConfig {
            tenant: self.plans.borrow_mut().tenant_no(&name.tenant),
            concurrency: plan.concurrency,
            retry: plan.retry,
            paused,
        }
    }

    /// Sets the state of a lane. A sink that is resumed with a backlog starts at a low rate, so that
    /// the backlog does not overload its consumer.
    pub(super) fn set_sink(&self, sink: SinkNo, state: LaneState) {
        let mut scheduler = self.scheduler.borrow_mut();
        if let (LaneState::Live(before), LaneState::Live(after)) = (scheduler.sink(sink), state)
            && before.paused
            && !after.paused
        {
            scheduler.ramp_backlog(sink, self.now_ms());
        }
        scheduler.set_sink(sink, state);
    }

    /// Gives the lane the options of the sink's new destination, and the state that the sink shares
    /// with other shards, such as its breaker.
    fn follow_target(&self, sink: SinkNo, before: Option<&Plan>, after: Option<&Plan>) {
        let mut scheduler = self.scheduler.borrow_mut();
        if let Some(health) = after.and_then(|plan| plan.target.health()) {
            scheduler.share_health(sink, health);
        }
        let is_adaptive = after.is_some_and(|plan| plan.target.adapts_pace());
        let rate = after.and_then(|plan| plan.target.rate_limit());
        let named = after.and_then(|plan| plan.target.as_named_sink());
        scheduler.set_retry_options(
            sink,
            named.map(|named| named.retry_options).unwrap_or_default(),
        );
        scheduler.set_auto_concurrency(
            sink,
            after.is_some_and(|plan| plan.target.has_auto_concurrency()),
            named.and_then(|named| named.auto_share.clone()),
        );
        scheduler.set_pacing(sink, is_adaptive, rate);
        scheduler.set_demand(sink, named.and_then(|named| named.demand()));
        // Only a pull sink has leases.
        if scheduler.demand(sink).is_none() {
            self.leases.borrow_mut().cancel(sink);
        }
        match (before, after) {
            // A new address or new credentials may have repaired the sink.
            (Some(old), Some(new)) if old.target.fingerprint() != new.target.fingerprint() => {
                scheduler.retry_now(sink, self.now_ms());
            }
            (Some(_), None) => {
                scheduler.share_health(sink, Default::default());
                // The sink was removed. Its whole backlog becomes dead letters now, including the rows that
                // wait for a retry, so that one replay finds all of it.
                scheduler.make_due(sink, self.now_ms());
            }
            _ => {}
        }
    }
}
