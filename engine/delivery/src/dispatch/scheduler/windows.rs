//! Applies the limits on concurrent deliveries to all shards together.
//!
//! Each limit, or *window*, is a budget that all cores share. A shard draws on a budget through a
//! [`FairLease`], its handle on that budget. If a budget is used up, the shard's reservation waits in
//! line, and a signal reports when it is granted. The windows here are not the `window` of a *lane*,
//! the queue of one sink on one shard. That is a lower limit which the node sets when the consumer is
//! overloaded, and it reduces the sink's budget.
//!
//! A delivery reserves its budgets in this order: that for its sink's retries if it is one, its
//! sink's, its tenant's and the node's. It keeps the earlier reservations while it waits for a
//! later one.
//!
//! Invariant: a shard does not keep a reservation that it will not use, because other shards could
//! not use it either. A sink that may hold one is in `blocked`, which [`Scheduler::unblock`] checks
//! periodically. Runs on the shard's core.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;

use ankusa_limits::budget::{Amount, Budgets, FairLease, Resource, Signal};
use ankusa_wal::{SinkName, SinkNo};

use super::lanes::TenantNo;
use super::{BreakerState, LaneState, Room, Scheduler};
use crate::dispatch::pace::growth::Bottleneck;
use crate::dispatch::queue::demand::Demand;

struct SinkLeases {
    tenant: TenantNo,
    retries: FairLease,
    attempts: FairLease,
}

/// One shard's handles (`FairLease`) on the node's delivery budgets.
pub(super) struct Windows {
    budgets: Arc<Budgets>,
    /// Raised when a waiting reservation is granted.
    signal: Arc<Signal>,
    pub(super) node: FairLease,
    tenants: BTreeMap<TenantNo, FairLease>,
    sinks: BTreeMap<SinkNo, SinkLeases>,
    /// Sinks that wait for a budget, or may hold a reservation that they have not used.
    blocked: BTreeSet<SinkNo>,
}

impl Windows {
    /// Drops the budget handles of a sink whose number will be reused.
    pub(super) fn forget(&mut self, sink: SinkNo) {
        self.sinks.remove(&sink);
    }

    /// Calls `visit` with the handle of each budget that a delivery uses.
    pub(super) fn each(&mut self, sink: SinkNo, is_retry: bool, visit: impl Fn(&mut FairLease)) {
        let Some(leases) = self.sinks.get_mut(&sink) else {
            return;
        };
        visit(&mut self.node);
        visit(&mut leases.attempts);
        if let Some(tenant) = self.tenants.get_mut(&leases.tenant) {
            visit(tenant);
        }
        if is_retry {
            visit(&mut leases.retries);
        }
    }

    /// The sink's deliveries that are in flight or have reserved a place, on all shards.
    pub(super) fn node_inflight(&self, sink: SinkNo) -> u32 {
        let leases = self.sinks.get(&sink);
        leases.map_or(0, |leases| leases.attempts.used().count as u32)
    }
}

impl Scheduler {
    /// Shares the limits with every scheduler that has the same `budgets`. Call it before any sink
    /// is set, because a sink gets its budgets when it is configured.
    pub(crate) fn share_limits(&mut self, budgets: &Arc<Budgets>) {
        let signal = Arc::default();
        self.windows = Some(Windows {
            budgets: Arc::clone(budgets),
            node: FairLease::new(budgets.get(Resource::Deliveries), &signal),
            signal,
            tenants: BTreeMap::new(),
            sinks: BTreeMap::new(),
            blocked: BTreeSet::new(),
        });
    }

    /// Connects a sink to its budgets by name, because sink numbers differ between shards.
    pub(crate) fn share_sink(&mut self, name: &SinkName, tenant: TenantNo) {
        let Some(windows) = &mut self.windows else {
            return;
        };
        let lease = |resource| FairLease::new(windows.budgets.get(resource), &windows.signal);
        let key = || [name.tenant.clone(), name.source.clone(), name.name.clone()];
        let of_tenant = || lease(Resource::TenantDeliveries(name.tenant.clone()));
        windows.tenants.entry(tenant).or_insert_with(of_tenant);
        windows
            .sinks
            .entry(name.sink)
            .or_insert_with(|| SinkLeases {
                tenant,
                retries: lease(Resource::SinkRetries(key())),
                attempts: lease(Resource::SinkDeliveries(key())),
            });
    }

    pub(crate) fn set_demand(&mut self, sink: SinkNo, demand: Option<Arc<Demand>>) {
        self.lanes.get_mut(sink).pace.demand = demand;
    }

    /// Set for a *pull sink*, whose consumers fetch its hooks: the number of messages for which its
    /// consumers are ready.
    pub(crate) fn demand(&self, sink: SinkNo) -> Option<&Demand> {
        self.lanes.get(sink)?.pace.demand.as_deref()
    }

    /// Reports that an attempt of a pull sink has ended. Returns `None` for other sinks.
    ///
    /// Such an attempt hands a hook to a waiting consumer, so the shards together start only as many
    /// attempts as the consumers have asked for. This wakes the shards that were held back by that
    /// limit. Despite its name, it does not end the consumer's *lease*, the time for which no other
    /// consumer gets the hook.
    pub(super) fn end_lease(&mut self, sink: SinkNo) -> Option<()> {
        let demand = self.lanes.get_mut(sink).pace.demand.as_ref()?;
        demand.finished(self.windows.as_ref()?.node_inflight(sink));
        Some(())
    }

    /// Reserves the node's budgets for a delivery that fits within this shard's own counts.
    ///
    /// With `is_exempt`, the delivery skips the sink's budget, but not the others. The caller sets it
    /// if the provider's request waits for this delivery, and the sink has `concurrency: auto` and is
    /// below the maximum of that limit. That limit is only an estimate from the response time, and
    /// without the node the provider would have sent the request to the consumer directly.
    pub(super) fn reserve(
        &mut self,
        sink: SinkNo,
        is_retry: bool,
        is_exempt: bool,
        bytes: u32,
    ) -> Room {
        // If there are several sinks or tenants, each gets only a share of the node's limits.
        let (sink_bytes_max, tenant_limit) = self.isolation_limits();
        let lane = self.lanes.get_mut(sink);
        let (Some(windows), LaneState::Live(config)) = (&mut self.windows, lane.state) else {
            return Room::Yes;
        };
        if let Some(demand) = &lane.pace.demand {
            // If this delivery has reserved its place in an earlier call, the count includes it
            // already.
            let has_place = windows
                .sinks
                .get(&sink)
                .is_some_and(|leases| leases.attempts.is_pending());
            let in_flight = || windows.node_inflight(sink).saturating_sub(has_place.into());
            if !demand.admits(in_flight, &windows.signal) {
                if let Some(leases) = windows.sinks.get_mut(&sink) {
                    leases.attempts.cancel();
                    leases.retries.cancel();
                }
                windows.blocked.insert(sink);
                return Room::NotForLane;
            }
        }
        let (Some(leases), Some(tenant)) = (
            windows.sinks.get_mut(&sink),
            windows.tenants.get_mut(&config.tenant),
        ) else {
            return Room::Yes;
        };
        let reserve = |lease: &mut FairLease, (rows_max, bytes_max): (u32, u64)| {
            lease.reserve(bytes.into(), Amount::new(rows_max.into(), bytes_max))
        };
        // A half-open breaker tries one hook, even if attempts that hang have used up the sink's
        // budget.
        let is_probe = lane.gate.state() == BreakerState::HalfOpen;
        let config = lane.in_force(config);
        let retry_limit = (config.retries_max(), u64::MAX);
        let sink_limit = (lane.concurrency(config).min(lane.window()), sink_bytes_max);
        let node_limit = (self.limits.inflight_max, self.limits.inflight_bytes_max);
        let room = if is_retry && !is_probe && !reserve(&mut leases.retries, retry_limit) {
            Room::NotForRetry
        } else if !is_probe && !is_exempt && !reserve(&mut leases.attempts, sink_limit) {
            Room::NotForLane
        } else if !reserve(tenant, tenant_limit) {
            Room::NotForTenant
        } else if !reserve(&mut windows.node, node_limit) {
            Room::NotForCore
        } else {
            return Room::Yes;
        };
        windows.blocked.insert(sink);
        room
    }

    /// For `status`: which of `dispatch.max_inflight` and `dispatch.max_inflight_bytes` has no room
    /// for another delivery of average size, in the sink's share, the tenant's share or the whole.
    pub(super) fn exhausted_budget(&self, sink: SinkNo) -> Option<Bottleneck> {
        let windows = self.windows.as_ref()?;
        let leases = windows.sinks.get(&sink)?;
        let (sink_bytes, (tenant_rows, tenant_bytes)) = self.isolation_limits();
        let exhausted = |lease: &FairLease, rows_max: u32, bytes_max: u64| {
            let used = lease.used();
            if used.count >= u64::from(rows_max) {
                return Some(Bottleneck::Inflight);
            }
            (used.bytes + used.bytes / used.count.max(1) > bytes_max)
                .then_some(Bottleneck::InflightBytes)
        };
        exhausted(&leases.attempts, u32::MAX, sink_bytes)
            .or_else(|| {
                exhausted(
                    windows.tenants.get(&leases.tenant)?,
                    tenant_rows,
                    tenant_bytes,
                )
            })
            .or_else(|| {
                exhausted(
                    &windows.node,
                    self.limits.inflight_max,
                    self.limits.inflight_bytes_max,
                )
            })
    }

    /// Whether the caller must call [`Scheduler::unblock`] periodically.
    pub(crate) fn is_blocked(&self) -> bool {
        self.windows.as_ref().is_some_and(|w| !w.blocked.is_empty())
    }

    /// Whether a reservation was granted. If not, `waker` is woken when one is.
    pub(crate) fn poll_granted(&self, waker: &Waker) -> bool {
        self.windows.as_ref().is_some_and(|w| w.signal.poll(waker))
    }

    /// After a grant, or if `is_periodic`: lets blocked sinks try again, and cancels reservations
    /// that are no longer needed, for example because the sink was paused.
    pub(crate) fn unblock(&mut self, is_periodic: bool) {
        let Some(windows) = &mut self.windows else {
            return;
        };
        if !windows.signal.take() && !is_periodic {
            return;
        }
        windows.blocked.retain(|sink| {
            let Some(leases) = windows.sinks.get_mut(sink) else {
                return false;
            };
            let Some(of_tenant) = windows.tenants.get_mut(&leases.tenant) else {
                return false;
            };
            let tenant = self.lanes.tenant_mut(leases.tenant);
            tenant.full = false;
            if tenant.is_idle() {
                of_tenant.cancel();
            }
            let lane = self.lanes.get_mut(*sink);
            lane.full = false;
            if lane.next_queue().is_none() {
                leases.attempts.cancel();
            }
            if !std::mem::take(&mut lane.retries_full) && !leases.attempts.is_pending() {
                leases.retries.cancel();
            }
            self.lanes.refresh(*sink);
            leases.retries.is_pending() || leases.attempts.is_pending() || of_tenant.is_pending()
        });
    }

    /// Cancels all reservations, because this shard cannot start deliveries.
    pub(crate) fn cancel_reservations(&mut self) {
        if let Some(windows) = &mut self.windows {
            windows.node.cancel();
            for sink in windows.blocked.clone() {
                windows.each(sink, true, FairLease::cancel);
            }
        }
    }
}
