//! Connects a core and its shards to the limits that the whole node shares.
//!
//! Limits such as `queue.max_bytes` and `wal.max_live_hooks` apply to all shards together, so that one busy shard can
//! use the whole of them. [`NodeLimits`] is created once for the node. Each core attaches its shards to it on its own
//! thread, when it has opened them.

use std::rc::Rc;
use std::sync::Arc;

use ankusa_config::Config;
use ankusa_delivery::dispatch::{self, Limits, SinkTable};
use ankusa_delivery::sinks::CoreSinks;
use ankusa_limits::budget::Budgets;
use ankusa_routing::order::NodeOrder;
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::{Host, TaskClass};

use crate::Core;
use crate::ingest::limits::{Limiter, RateLimits};
use crate::shard::Shard;
use crate::shard::dedupe_files::DedupeFiles;

/// The limits that all cores share.
pub(crate) struct NodeLimits {
    pub budgets: Arc<Budgets>,
    dedupe_files: Arc<DedupeFiles>,
    rates: Arc<RateLimits>,
    pub large_batches: Arc<crate::ingest::batch::Shared>,
}

impl NodeLimits {
    pub(crate) fn new(config: &Config, shards: usize) -> NodeLimits {
        let budgets = Budgets::new(shards);
        budgets
            .headroom
            .set_reserve(config.hook_reserve_bytes(shards), config.wal.segment_bytes);
        NodeLimits {
            dedupe_files: DedupeFiles::new(&budgets, config.dedupe.max_keys),
            rates: RateLimits::new(Arc::clone(&budgets), &config.rate_limits),
            large_batches: crate::ingest::batch::Shared::new(config, &budgets),
            budgets,
        }
    }
}

/// The delivery schedulers of the node: one per shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Schedulers(usize);

impl Schedulers {
    /// The number of schedulers.
    pub(crate) fn count(self) -> usize {
        self.0
    }

    /// Returns how many concurrent attempts one scheduler may make to a sink. That is the node's whole limit,
    /// `concurrency`, which is not divided among the schedulers.
    pub(crate) fn concurrency(self, concurrency: u64) -> u32 {
        u32::try_from(concurrency).unwrap_or(u32::MAX)
    }
}

impl Core {
    /// The schedulers of the node.
    pub(crate) fn schedulers(&self) -> Schedulers {
        Schedulers(self.port.cores().max(self.shards_at_start().into()))
    }

    /// The sinks and delivery limits of a shard. They are the same for every shard.
    pub fn deliveries(
        &self,
        config: &Config,
        sinks: &Rc<CoreSinks>,
    ) -> (Rc<dyn SinkTable>, Limits) {
        let limits = dispatch::limits(&config.dispatch, self.outside.shares.inflight(config), 1);
        (Rc::clone(sinks) as Rc<dyn SinkTable>, limits)
    }

    /// Counts a newly opened shard in the node's limits.
    pub fn share_limits(&self, shard: &Shard<NodeDisk>) {
        let limits = &self.node.limits;
        shard.share_limits(&limits.budgets, self.config.borrow().wal.max_live_hooks);
        let host = Rc::clone(&self.host) as Rc<dyn Host>;
        let trim = Arc::clone(&limits.dedupe_files).trim(host, shard.store.clone());
        self.host.start(TaskClass::Maintenance, trim);
    }

    /// Connects this core's shards to the node-wide state that keeps the deliveries of ordered sinks in order. The
    /// first call fixes the number of shards, so with a new or restored store it must follow the recovery, which can
    /// add some.
    pub fn share_order(&self) {
        let create = || {
            let shards = usize::from(self.store.facts().shards);
            (shards > 1).then(|| Arc::new(NodeOrder::new(shards)))
        };
        for shard in self.shards.borrow().iter() {
            if let Some(order) = self.node.order.get_or_init(create) {
                shard.dispatch.share_order(order);
            }
        }
    }

    /// The rate limits of the node.
    pub fn rate_limits(&self) -> &Arc<RateLimits> {
        &self.node.limits.rates
    }

    /// Creates the rate limiter for this core's requests.
    pub fn limiter(&self) -> Limiter {
        Limiter {
            node: Arc::clone(self.rate_limits()),
            host: Rc::clone(&self.host) as Rc<dyn Host>,
            metrics: Rc::clone(&self.observer.metrics),
        }
    }
}

/// The limit on request bodies in memory: `queue.max_bytes` divided by `cores`, and at least one body. Pass 1 if the
/// HTTP servers of all cores share one limit. A reload does not change the limit of a running listener.
pub fn body_bytes_held_max(config: &Config, cores: usize) -> u64 {
    let share = config.queue.max_bytes / cores.max(1) as u64;
    share.max(config.largest_body().0)
}
