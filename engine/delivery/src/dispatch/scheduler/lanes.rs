//! Shares a shard's attempts fairly between tenants, and between the sinks of a tenant.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! A *lane* is the queue of one sink on this shard, and belongs to one tenant. The algorithm is
//! deficit round robin on two levels. The tenants take turns in one *ring*, and the lanes of each
//! tenant in another. A turn grants a fixed credit of bytes, and lasts until rows have used it up.
//! A row costs its size plus a fixed amount, so that the number of rows counts too.
//!
//! A lane or tenant that cannot start anything leaves its ring, and does not slow down the others.
//! For example, it may be empty, paused or at a limit.
//!
//! Invariants:
//!
//! - A lane that has ready rows and may start one is on its tenant's ring.
//! - A tenant that is within its share of the node's attempts in flight and has such a lane is on
//!   the ring of tenants.
//!
//! [`Lanes::refresh`] restores both after a change. Entries that need not be on a ring are removed
//! when their turn comes. Runs on the shard's core.

use ankusa_wal::SinkNo;

use super::pacing::{LanePace, Waiting};
use crate::dispatch::health::breaker::BreakerState;
use crate::dispatch::health::gate::Gate;
use crate::dispatch::outcome::BreakerScope;
use crate::dispatch::queue::links::{Fifo, Links};
use crate::dispatch::queue::ready::{AWAITED, DECISIONS, ReadyRows};
use crate::dispatch::retry::backoff::RetryPolicy;
use crate::dispatch::retry::outage::Outage;
use crate::dispatch::retry::verdict::RetryOptions;

/// The credit granted per turn, in bytes.
pub(crate) const QUANTUM: i64 = 256 * 1024;
/// The fixed cost of a row, added to its size.
pub(crate) const ROW_COST: i64 = 4096;

/// The number of a tenant on this shard. The caller assigns the numbers without gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TenantNo(pub u32);

/// The current settings of a sink that the scheduler needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneConfig {
    /// The tenant that owns the sink.
    pub tenant: TenantNo,
    /// Limit on rows in flight.
    pub concurrency: u32,
    /// Retry settings.
    pub retry: RetryPolicy,
    /// Whether deliveries to the sink are paused.
    pub paused: bool,
}

impl LaneConfig {
    /// The limit on concurrent retries. Retries that hang must leave room for new hooks.
    pub(crate) fn retries_max(&self) -> u32 {
        (self.concurrency - self.concurrency.div_ceil(4)).max(1)
    }
}

/// The configuration state of a lane's sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaneState {
    /// The sink's configuration has not been looked up yet. Its rows wait.
    Unknown,
    /// The sink is configured.
    Live(LaneConfig),
    /// The sink is no longer configured: its rows become dead letters.
    Gone,
}

/// The deliveries in flight for a lane, a tenant or the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of rows.
    pub rows: u32,
    /// The total size of their hooks.
    pub bytes: u64,
}

impl Load {
    pub fn add(&mut self, bytes: u32) {
        self.rows += 1;
        self.bytes += u64::from(bytes);
    }

    pub fn remove(&mut self, bytes: u32) {
        assert!(
            self.rows > 0 && self.bytes >= u64::from(bytes),
            "more ended than started"
        );
        self.rows -= 1;
        self.bytes -= u64::from(bytes);
    }

    /// Whether another row of `bytes` fits within the limits. The first row always fits, or a hook
    /// above the byte limit could never start.
    pub fn has_room(&self, bytes: u32, rows_max: u32, bytes_max: u64) -> bool {
        self.rows == 0 || (self.rows < rows_max && self.bytes + u64::from(bytes) <= bytes_max)
    }
}

/// One sink's queue.
pub(crate) struct Lane {
    pub(crate) state: LaneState,
    /// The owning tenant. It is kept after the sink is removed, because attempts in flight still
    /// count toward that tenant.
    tenant: TenantNo,
    /// The breaker and the `Retry-After` pause.
    pub(crate) gate: Gate,
    /// The lane's limits on rate and automatic concurrency, and which of its rows wait for the
    /// rate.
    pub(crate) pace: LanePace,
    /// The *ready* rows, which have no retry delay left and wait only for their turn.
    pub(crate) ready: ReadyRows,
    pub(crate) retry_options: RetryOptions,
    /// The failed rows that wait for a sign that the sink is back.
    pub(crate) outage: Outage,
    /// When the lane last went from having no ready rows to having some.
    pub(crate) waiting_since_ms: u64,
    /// When a row of the backlog last started. Rows for which a provider's request is waiting, the
    /// *awaited* rows, do not count.
    pub(crate) started_ms: u64,
    /// Whether the sink's source has `group_by`.
    pub(crate) is_grouped: bool,
    pub(crate) is_ordered: bool,
    /// Rows in flight that have failed before.
    pub(crate) retries_inflight: u32,
    pub(crate) inflight: Load,
    /// The credit that is left in the lane's turn. A large row can make it negative.
    pub(crate) deficit: i64,
    /// The next row did not fit within the sink's limits. The lane waits until an attempt ends or a
    /// shared limit has room.
    pub(crate) full: bool,
    /// All shards together have reached the sink's limit on concurrent retries.
    pub(crate) retries_full: bool,
}

impl Lane {
    fn new() -> Lane {
        Lane {
            state: LaneState::Unknown,
            tenant: TenantNo::default(),
            gate: Gate::default(),
            pace: LanePace::default(),
            ready: ReadyRows::default(),
            retry_options: RetryOptions::default(),
            outage: Outage::default(),
            waiting_since_ms: 0,
            started_ms: 0,
            is_grouped: false,
            is_ordered: false,
            retries_inflight: 0,
            inflight: Load::default(),
            deficit: 0,
            full: false,
            retries_full: false,
        }
    }

    pub(crate) fn tenant(&self) -> TenantNo {
        self.tenant
    }

    pub(crate) fn retry(&self) -> RetryPolicy {
        match self.state {
            LaneState::Live(config) => config.retry,
            LaneState::Unknown | LaneState::Gone => RetryPolicy::default(),
        }
    }

    /// Whether the rows are held because the sink is paused or not yet looked up.
    pub(crate) fn is_held(&self) -> bool {
        match self.state {
            LaneState::Unknown => true,
            LaneState::Live(config) => config.paused,
            LaneState::Gone => false,
        }
    }

    /// The limit on the sink's attempts in flight on all shards together. The node sets it when the
    /// consumer shows signs of overload. The hook that a half-open breaker tries may exceed it.
    pub(crate) fn window(&self) -> u32 {
        let window = self.gate.health.pacer.window();
        let window = window.filter(|_| self.gate.state() != BreakerState::HalfOpen);
        window.unwrap_or(u32::MAX)
    }

    /// Returns `config`, with the current limit of `concurrency: auto`, which follows the response
    /// time, in place of the configured one.
    pub(crate) fn in_force(&self, mut config: LaneConfig) -> LaneConfig {
        if let Some(auto) = &self.pace.auto
            && let Some(limit) = auto.origin_limit()
        {
            config.concurrency = limit;
        }
        config
    }

    /// The limit on the sink's attempts. Sinks with the same scheme, host and port share one automatic
    /// limit, so this is what the others leave of it.
    pub(crate) fn concurrency(&self, config: LaneConfig) -> u32 {
        let limit = self.in_force(config).concurrency;
        self.pace
            .auto
            .as_ref()
            .map_or(limit, |auto| auto.allowance(limit))
    }

    /// Notes when the lane's backlog began. Call it before a row becomes ready.
    pub(crate) fn note_arrival(&mut self, now_ms: u64) {
        if self.ready.count() == 0 {
            self.waiting_since_ms = self.waiting_since_ms.max(now_ms);
        }
    }

    fn may_start(&self) -> bool {
        self.ready.count() > 0 && self.next_queue().is_some()
    }

    /// The queue whose first row may start now. Decisions go first, then the other rows for which a
    /// provider's request waits, and then the backlog.
    pub(crate) fn next_queue(&self) -> Option<usize> {
        let config = match self.state {
            LaneState::Unknown => return None,
            LaneState::Gone => return self.ready.least_tried(),
            LaneState::Live(config) => self.in_force(config),
        };
        if config.paused || self.full || self.pace.waiting == Waiting::All {
            return None;
        }
        // The breaker does not hold awaited rows, because the consumer may have recovered since the
        // breaker last tried a hook. They may also exceed the current limit of `concurrency: auto`.
        // The scheduler's `may_exceed_limit` keeps them within the highest value of that limit.
        let has_room = self.pace.auto.is_some() || self.inflight.rows < config.concurrency;
        if has_room && self.ready.head(DECISIONS).is_some() {
            return Some(DECISIONS);
        }
        if self.gate.paused_until_ms().is_some() {
            return None;
        }
        if has_room && self.ready.head(AWAITED).is_some() {
            return Some(AWAITED);
        }
        // A half-open breaker tries one hook, even if attempts that hang have used up the
        // concurrency.
        if self.gate.state() == BreakerState::HalfOpen {
            return self.ready.least_tried();
        }
        if self.inflight.rows >= config.concurrency {
            return None;
        }
        let may_retry = !self.retries_full
            && self.pace.waiting == Waiting::None
            && self.retries_inflight < config.retries_max();
        // An open breaker has a scope, which says what it holds back. `All` holds every row of the
        // backlog. `Recent` lets those pass that have already waited through an earlier open period,
        // and `Retries` also lets first attempts pass.
        //
        // An ordered group has only its first row in the lane. A first attempt therefore belongs to
        // a group that has not failed, so an ordered lane treats `Recent` as `Retries`.
        let scope = match self.gate.scope() {
            Some(BreakerScope::Recent) if self.is_ordered => Some(BreakerScope::Retries),
            scope => scope,
        };
        self.ready.next_in_turn(scope, may_retry)
    }
}

/// One tenant's lanes.
#[derive(Default)]
pub(crate) struct Tenant {
    ring: Fifo,
    pub(crate) inflight: Load,
    deficit: i64,
    live_lanes_count: u32,
    /// The tenant has used up its share of the node's attempts, and waits for one of them to end.
    pub(crate) full: bool,
}

impl Tenant {
    /// Whether none of the tenant's lanes waits for a turn.
    pub(crate) fn is_idle(&self) -> bool {
        self.ring.is_empty()
    }
}

/// Every lane and tenant of the shard, and their rings.
#[derive(Default)]
pub(crate) struct Lanes {
    lanes: Vec<Lane>,
    lane_links: Links,
    tenants: Vec<Tenant>,
    tenant_links: Links,
    ring: Fifo,
    live_lanes_count: u32,
    live_tenants_count: u32,
}

impl Lanes {
    pub(crate) fn get(&self, lane: SinkNo) -> Option<&Lane> {
        self.lanes.get(usize::from(lane.0))
    }

    /// Returns the lane, creating it on first use.
    #[inline]
    pub(crate) fn get_mut(&mut self, lane: SinkNo) -> &mut Lane {
        let at = usize::from(lane.0);
        if self.lanes.len() <= at {
            self.grow(at + 1);
        }
        &mut self.lanes[at]
    }

    #[cold]
    fn grow(&mut self, count: usize) {
        self.lanes.resize_with(count, Lane::new);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SinkNo, &Lane)> {
        self.lanes
            .iter()
            .enumerate()
            .map(|(at, lane)| (SinkNo(at as u16), lane))
    }

    pub(crate) fn tenant_mut(&mut self, tenant: TenantNo) -> &mut Tenant {
        let at = tenant.0 as usize;
        while self.tenants.len() <= at {
            self.tenants.push(Tenant::default());
        }
        &mut self.tenants[at]
    }

    /// Whether the shard has several configured sinks, and whether they belong to several tenants. If
    /// so, no single one may use the node's whole limit on attempts and bytes in flight.
    pub(crate) fn is_shared(&self) -> (bool, bool) {
        (self.live_lanes_count > 1, self.live_tenants_count > 1)
    }

    /// Sets the state of a lane. The tenant is part of a sink's name, and must not change while deliveries
    /// are in flight.
    pub(crate) fn set_state(&mut self, no: SinkNo, state: LaneState) {
        self.leave_ring(no);
        self.count_live(no, -1);
        let lane = self.get_mut(no);
        lane.full = false;
        lane.state = state;
        if let LaneState::Live(config) = state {
            assert!(
                lane.tenant == config.tenant || lane.inflight.rows == 0,
                "sink {no} changed its tenant while in flight"
            );
            lane.tenant = config.tenant;
        }
        let tenant = lane.tenant;
        self.tenant_mut(tenant).full = false;
        self.count_live(no, 1);
        self.refresh(no);
    }

    fn count_live(&mut self, no: SinkNo, by: i32) {
        let LaneState::Live(config) = self.get_mut(no).state else {
            return;
        };
        let tenant = self.tenant_mut(config.tenant);
        let before = tenant.live_lanes_count;
        tenant.live_lanes_count = before.saturating_add_signed(by);
        let tenants_by = i32::from(tenant.live_lanes_count > 0) - i32::from(before > 0);
        self.live_lanes_count = self.live_lanes_count.saturating_add_signed(by);
        self.live_tenants_count = self.live_tenants_count.saturating_add_signed(tenants_by);
    }

    /// Puts a lane and its tenant on their rings if they may start a row. Call it after any change to the
    /// lane.
    pub(crate) fn refresh(&mut self, no: SinkNo) {
        let lane = self.get_mut(no);
        let (may_start, tenant_no) = (lane.may_start(), lane.tenant());
        let item = u32::from(no.0);
        self.tenant_mut(tenant_no);
        let tenant = &mut self.tenants[tenant_no.0 as usize];
        if may_start && self.lane_links.is_free(item) {
            tenant.ring.push(&mut self.lane_links, item);
        }
        if !tenant.full && !tenant.ring.is_empty() && self.tenant_links.is_free(tenant_no.0) {
            self.ring.push(&mut self.tenant_links, tenant_no.0);
        }
    }

    /// Returns the lane whose turn it is. Lanes and tenants that cannot start a row leave their rings.
    pub(crate) fn turn(&mut self) -> Option<SinkNo> {
        while let Some(tenant_at) = self.ring.head() {
            let tenant = &mut self.tenants[tenant_at as usize];
            if tenant.full || tenant.ring.is_empty() {
                self.ring.pop(&mut self.tenant_links);
                // A tenant that leaves the ring keeps its debt but loses unused credit, so that it
                // cannot save up for a burst.
                tenant.deficit = tenant.deficit.min(0);
                continue;
            }
            if tenant.deficit <= 0 {
                tenant.deficit += QUANTUM;
                self.ring.rotate(&mut self.tenant_links);
                continue;
            }
            while let Some(lane_at) = tenant.ring.head() {
                let lane = &mut self.lanes[lane_at as usize];
                if !lane.may_start() {
                    tenant.ring.pop(&mut self.lane_links);
                    lane.deficit = lane.deficit.min(0);
                } else if lane.deficit <= 0 {
                    lane.deficit += QUANTUM;
                    tenant.ring.rotate(&mut self.lane_links);
                } else {
                    return Some(SinkNo(lane_at as u16));
                }
            }
        }
        None
    }

    /// Charges a started row to the lane and its tenant.
    pub(crate) fn charge(&mut self, no: SinkNo, bytes: u32) {
        let cost = ROW_COST + i64::from(bytes);
        let lane = self.get_mut(no);
        lane.deficit -= cost;
        let tenant = lane.tenant();
        self.tenant_mut(tenant).deficit -= cost;
    }

    /// The memory used, in bytes.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.lanes.capacity() * size_of::<Lane>()
            + self.tenants.capacity() * size_of::<Tenant>()
            + self.lane_links.bytes()
            + self.tenant_links.bytes()
    }

    /// Takes a lane off its tenant's ring, keeping the others' order.
    fn leave_ring(&mut self, no: SinkNo) {
        let item = u32::from(no.0);
        if self.lane_links.is_free(item) {
            return;
        }
        let tenant_no = self.get_mut(no).tenant();
        let Some(tenant) = self.tenants.get_mut(tenant_no.0 as usize) else {
            return;
        };
        for _ in 0..tenant.ring.count() {
            match tenant.ring.pop(&mut self.lane_links) {
                Some(other) if other != item => tenant.ring.push(&mut self.lane_links, other),
                _ => {}
            }
        }
    }
}
