//! Applies the configuration of sinks to their lanes.

use super::*;

/// The sinks that are configured before the task yields. Each may have to be built.
const SLICE_SINKS: usize = 32;

impl<B: Backlog + 'static> Dispatch<B> {
    /// Forgets a removed sink without rows, so that another sink can take its number. Returns false if the
    /// sink is still configured or has an attempt in flight.
    pub(crate) fn forget_sink(&self, sink: SinkNo) -> bool {
        self.refresh(sink);
        let is_forgotten = self.inner.scheduler.borrow_mut().forget_sink(sink);
        if is_forgotten {
            self.inner.failures.borrow_mut().remove(&sink);
            *self.inner.activity(sink) = Minute::default();
        }
        is_forgotten
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Applies the current configuration to a batch of sinks. Each of the others gets it in a later batch, or
    /// before its next use.
    pub(super) fn configure_all_sinks(&self) {
        self.outdated
            .replace(BTreeSet::from_iter(self.backlog.sinks()));
        self.configure_outdated_sinks();
    }

    /// Updates a batch of outdated sinks. Returns true if more may remain.
    pub(super) fn configure_outdated_sinks(&self) -> bool {
        let next = || self.outdated.borrow().first().copied();
        (0..SLICE_SINKS).all(|_| next().is_some_and(|sink| self.configure_if_outdated(sink)))
    }

    /// Configures an outdated sink, except an unused one that is removed or built on demand. Returns whether
    /// it was outdated.
    pub(super) fn configure_if_outdated(&self, sink: SinkNo) -> bool {
        if !self.outdated.borrow_mut().remove(&sink) {
            return false;
        }
        let is_unused = self.scheduler.borrow().sink(sink) == LaneState::Unknown;
        let name = self.backlog.sink_name(sink).filter(|_| is_unused);
        let can_wait = name.is_some_and(|name| {
            let table = self.table.borrow();
            (table.is_on_demand(&name) && !self.may_block_others(sink))
                || table.plan(&name).is_none()
        });
        if !can_wait {
            self.configure_sink(sink);
        }
        true
    }

    /// Returns the decision, unless it rests on an outdated state of its sink. The row is then scheduled again.
    pub(super) fn unless_outdated(&self, decision: Decision) -> Option<Decision> {
        let (Decision::Start(Start { row, sink, .. }) | Decision::SinkGone(row, sink)) = decision;
        if !self.outdated.borrow().contains(&sink) {
            return Some(decision);
        }
        if let Decision::Start(start) = decision {
            self.withdraw_start(start);
        }
        self.configure_if_outdated(sink);
        self.requeued
            .borrow_mut()
            .extend(self.backlog.seq_of(row).map(|seq| (seq, sink)));
        self.wake();
        None
    }

    /// Applies the current configuration of a sink to its lane.
    pub(super) fn configure_sink(&self, sink: SinkNo) {
        let Some(name) = self.backlog.sink_name(sink) else {
            return;
        };
        let plan = self.table.borrow().plan(&name);
        if plan.is_none() && self.defers_removal(sink) {
            return;
        }
        self.leaving.borrow_mut().remove(&sink);
        let before = self.plans.borrow().get(usize::from(sink.0)).cloned();
        let before = before.flatten();
        let grouping = plan
            .as_ref()
            .and_then(|_| self.table.borrow().grouping(&name));
        self.set_grouping(sink, grouping);
        self.follow_target(sink, before.as_ref(), plan.as_ref());
        let state = match &plan {
            None => LaneState::Gone,
            Some(plan) => LaneState::Live(LaneConfig {
                tenant: self.tenant_no(&name.tenant),
                concurrency: plan.concurrency,
                retry: plan.retry,
                paused: match (before, self.scheduler.borrow().sink(sink)) {
                    // A pause set through the API stays until `paused` changes in the file.
                    (Some(before), LaneState::Live(lane)) if before.paused == plan.paused => {
                        lane.paused
                    }
                    _ => plan.paused,
                },
            }),
        };
        if let LaneState::Live(config) = state {
            self.scheduler.borrow_mut().share_sink(&name, config.tenant);
        }
        let mut plans = self.plans.borrow_mut();
        if plans.len() <= usize::from(sink.0) {
            plans.resize(usize::from(sink.0) + 1, None);
        }
        plans[usize::from(sink.0)] = plan;
        self.set_sink(sink, state);
    }

    /// Sets the state of a lane. A sink that is resumed ramps up.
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

    /// Connects the lane to the sink's node-wide state, and resets that state if the sink changed.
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
        if scheduler.demand(sink).is_none() {
            self.leases.borrow_mut().cancel(sink);
        }
        match (before, after) {
            (Some(old), Some(new)) if old.target.fingerprint() != new.target.fingerprint() => {
                scheduler.retry_now(sink, self.now_ms());
            }
            (Some(_), None) => {
                scheduler.share_health(sink, Default::default());
                // The whole backlog becomes dead letters now, so that one replay finds all of it.
                scheduler.make_due(sink, self.now_ms());
            }
            _ => {}
        }
    }

    fn tenant_no(&self, tenant: &[u8]) -> TenantNo {
        let mut tenants = self.tenants.borrow_mut();
        let next = TenantNo(tenants.len() as u32);
        match tenants.get(tenant) {
            Some(no) => *no,
            None => *tenants.entry(tenant.into()).or_insert(next),
        }
    }
}
