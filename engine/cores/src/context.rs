//! A core as the services see it: its clock and configuration, its shards, and its pipeline for requests.
//!
//! A core passes through four phases. It *opens* its shards, recovers, *serves* requests, and *stops*. Its *home*
//! shard takes its new hooks. It has further shards only if the store was made on a host with more cores.
//!
//! A [`Core`] never leaves its thread. Code on another core reaches it with [`Core::send`].

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::claims::ClaimRouter;
use ankusa_config::Config;
use ankusa_limits::budget::Headroom;
use ankusa_net::dns::Resolver;
use ankusa_routing::order::NodeOrder;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::gaps::Gaps;
use ankusa_runtime::mesh::Port;
use ankusa_runtime::metrics::{CoreMetrics, Registry};
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::StoreFacts;

use crate::ask::Asks;
use crate::ingest::{Ingest, Quarantine, SourceTable};
use crate::log::Intake;
use crate::shard::home::HomeKeeper;
use crate::shard::{CoreObserver, Shard};
use crate::{Direct, Message, NodeState, Outside};

/// One core, shared by its tasks. Only its [`Control`](crate::Control) changes it.
pub struct Core {
    pub(crate) index: usize,
    pub(crate) host: Rc<CoreHost>,
    pub(crate) config: RefCell<Arc<Config>>,
    pub(crate) node: Arc<NodeState>,
    pub(crate) observer: Rc<CoreObserver>,
    pub(crate) port: Rc<Port<Message>>,
    pub(crate) asks: Asks,
    pub(crate) claims: Rc<ClaimRouter>,
    pub(crate) shards: RefCell<Vec<Rc<Shard<NodeDisk>>>>,
    pub(crate) facts_at_start: StoreFacts,
    pub(crate) store: HomeKeeper,
    pub(crate) intake: Option<Arc<Intake>>,
    pub(crate) direct: Option<Rc<Direct>>,
    pub(crate) ingest: RefCell<Option<Rc<Ingest<NodeDisk>>>>,
    pub(crate) outside: Outside,
    pub(crate) resolver: Resolver,
    pub(crate) is_open: Cell<bool>,
    pub(crate) is_serving: Cell<bool>,
    pub(crate) is_stopping: Cell<bool>,
}

/// What every task needs: the clock, the configuration, the metrics and the core's phase.
impl Core {
    /// The core's number, from 0.
    pub fn index(&self) -> usize {
        self.index
    }

    /// How many cores the node has.
    pub fn cores(&self) -> usize {
        self.port.cores()
    }

    /// The core's clocks, tasks and random numbers.
    pub fn host(&self) -> &CoreHost {
        &self.host
    }

    /// [`Core::host`], for a task that outlives the borrow.
    pub fn shared_host(&self) -> Rc<CoreHost> {
        Rc::clone(&self.host)
    }

    /// Starts threads and tells the time, also in a simulation.
    pub fn system(&self) -> &System {
        &self.node.system
    }

    /// The configuration in effect. A later reload does not change the returned value.
    pub fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.borrow())
    }

    /// The metrics that only this core writes.
    pub fn metrics(&self) -> &Rc<CoreMetrics> {
        &self.observer.metrics
    }

    /// The metrics of the whole node.
    pub fn registry(&self) -> &Arc<Registry> {
        self.observer.metrics.registry()
    }

    /// The periods in which the node may have missed events.
    pub fn gaps(&self) -> &Arc<Gaps> {
        &self.node.gaps
    }

    /// Tells background work whether it may use more disk space or memory.
    pub fn headroom(&self) -> &Arc<Headroom> {
        self.node.headroom()
    }

    /// Whether the core's shards are open. They may still be recovering.
    pub fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// Whether the core has begun to accept hooks. It stays true during the stop.
    pub fn is_serving(&self) -> bool {
        self.is_serving.get()
    }

    /// Whether the core is closing its shards.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// Runs `call` on the core `to`, without waiting. [`ask`](crate::ask) also returns a result.
    pub fn send(&self, to: usize, call: impl FnOnce(&Rc<Core>) + Send + 'static) {
        self.port.send(to, Message::Call(Box::new(call)));
    }
}

/// The storage engine on this core.
impl Core {
    /// The core's open shards, beginning with the home shard.
    pub fn shards(&self) -> Vec<Rc<Shard<NodeDisk>>> {
        self.shards.borrow().clone()
    }

    /// The shard that takes this core's new hooks.
    pub fn home(&self) -> Result<Rc<Shard<NodeDisk>>, String> {
        let home = self.shards.borrow().first().cloned();
        home.ok_or_else(|| format!("core {} has no shard", self.index))
    }

    /// How many shards the node had before its recovery, which can add some.
    pub fn shards_at_start(&self) -> u16 {
        self.facts_at_start.shards
    }

    /// The metadata of the node's store.
    pub fn store(&self) -> &HomeKeeper {
        &self.store
    }

    /// Finds the hook that has a dedupe key, on whichever core owns the key.
    pub fn claims(&self) -> &Rc<ClaimRouter> {
        &self.claims
    }

    /// The secret with which dedupe keys are hashed.
    pub fn hash_key(&self) -> [u8; 16] {
        self.facts_at_start.hash_key.0
    }

    /// The node's intake log, in `dual` mode.
    pub fn intake(&self) -> Option<&Arc<Intake>> {
        self.intake.as_ref()
    }

    /// The state with which the shards deliver the hooks of an ordered sink in their order of arrival. `None` with one
    /// shard, and before deliveries start.
    pub fn order(&self) -> Option<&Arc<NodeOrder>> {
        self.node.order.get()?.as_ref()
    }

    /// The microseconds since a write of this core last failed. `None` if none has.
    pub fn since_failure_us(&self) -> Option<u64> {
        self.observer
            .since_failure_us(ankusa_wal::Host::mono_us(self.host()))
    }

    /// The component that delivers hooks without storing them. Set only under `wal.type: none`.
    pub fn direct(&self) -> Option<&Rc<Direct>> {
        self.direct.as_ref()
    }
}

/// The pipeline for requests. The methods that return an `Option` return `None` until the core serves.
impl Core {
    /// The pipeline. Services use it to submit test hooks, and hooks that are released from quarantine.
    pub fn ingest(&self) -> Option<Rc<Ingest<NodeDisk>>> {
        self.ingest.borrow().clone()
    }

    /// Counts requests in the metrics of their sources. It exists from the start.
    pub fn observer(&self) -> &Rc<CoreObserver> {
        &self.observer
    }

    /// The sources in effect.
    pub fn sources(&self) -> Option<Rc<SourceTable>> {
        Some(self.ingest()?.sources())
    }

    /// Stores the requests that fail verification. Also `None` without a WAL.
    pub fn quarantine(&self) -> Option<Rc<Quarantine<NodeDisk>>> {
        self.ingest()?.services.quarantine.clone()
    }
}
