//! Creates a core, moves it through its phases, and applies a reloaded configuration.
//!
//! The code that runs a core holds its only [`Control`]. Services get the [`Core`], which cannot do these things. The
//! phases are, in order: opening the shards, recovery, serving and stopping. A reload is applied without a yield, so
//! no task of the core sees half of it. Runs on the core's thread.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_commit::claims::ClaimRouter;
use ankusa_config::Config;
use ankusa_config::descriptors::Shares;
use ankusa_net::dns::Resolver;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::hasher::Hasher;
use ankusa_runtime::mesh::{Mesh, Port};
use ankusa_runtime::metrics::Registry;
use ankusa_wal::Host;
use ankusa_wal::data_dir::StoreFacts;

use crate::ingest::{Ingest, IngestLimits, Room};
use crate::log::Intake;
use crate::shard::home::HomeKeeper;
use crate::shard::{CoreObserver, Shard};
use crate::{Core, Direct, Message, NodeState, Outside, Prepared};

/// What a core is made from. Each core of a node gets a clone.
#[derive(Clone)]
pub struct CoreParts {
    /// The configuration at the start.
    pub config: Arc<Config>,
    /// What the cores share.
    pub node: Arc<NodeState>,
    /// The metadata of the store.
    pub store: HomeKeeper,
    /// A copy of the store's metadata from before any core started.
    pub facts: StoreFacts,
    /// The inboxes of all cores.
    pub mesh: Mesh<Message>,
    /// The node's metrics.
    pub registry: Arc<Registry>,
    /// The resources for outgoing connections and file sinks.
    pub outside: Outside,
    /// The node's intake log, in `dual` mode.
    pub intake: Option<Arc<Intake>>,
    /// How to hash several bodies at once, if that is faster on this CPU.
    pub hashing: Option<ankusa_sha256::Method>,
}

/// The owner of a [`Core`].
pub struct Control {
    core: Rc<Core>,
    hasher: Option<Rc<Hasher>>,
}

impl Deref for Control {
    type Target = Rc<Core>;

    fn deref(&self) -> &Rc<Core> {
        &self.core
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        // The pipeline and the shards refer to their core, which would otherwise never be freed.
        drop((self.core.ingest.take(), self.core.shards.take()));
    }
}

impl Control {
    /// Creates the core `index` on the current thread. It has no shard yet.
    pub fn new(index: usize, parts: CoreParts) -> Result<Control, String> {
        let (config, node) = (&parts.config, &parts.node);
        let host = CoreHost::on(&node.system);
        let port = Rc::new(Port::new(parts.mesh, index));
        let observer = CoreObserver::new(&parts.registry, index, config)?;
        let claims = Rc::new(claim_router(config, index, &port));
        let hasher = parts
            .hashing
            .map(|method| Hasher::new(method, Rc::clone(&host) as _));
        let direct = (!config.has_wal()).then(|| {
            let host = Rc::clone(&host) as Rc<dyn Host>;
            let metrics = Rc::clone(&observer.metrics);
            Rc::new(Direct::new(
                host,
                hasher.clone(),
                metrics,
                &node.limits.budgets,
            ))
        });
        let core = Rc::new(Core {
            index,
            host,
            config: RefCell::new(parts.config),
            node: parts.node,
            observer,
            port,
            asks: Default::default(),
            claims,
            shards: RefCell::default(),
            facts_at_start: parts.facts,
            store: parts.store,
            intake: parts.intake,
            direct,
            ingest: RefCell::new(None),
            resolver: Resolver::new(parts.outside.resolver.clone()),
            outside: parts.outside,
            is_open: Cell::new(false),
            is_serving: Cell::new(false),
            is_stopping: Cell::new(false),
        });
        Ok(Control { core, hasher })
    }

    /// The core's end of the *mesh*, through which the cores send each other messages. The holder of the `Control` must
    /// receive this core's messages from it.
    pub fn port(&self) -> &Rc<Port<Message>> {
        &self.core.port
    }

    /// Hashes the bodies of concurrent requests together.
    pub fn hasher(&self) -> Option<Rc<Hasher>> {
        self.hasher.clone()
    }

    /// The metadata of the store before any core had started.
    pub fn facts_at_start(&self) -> &StoreFacts {
        &self.core.facts_at_start
    }

    /// How the limit on open files is divided.
    pub fn file_shares(&self) -> Shares {
        self.core.outside.shares
    }

    /// The limits that the pipeline applies when it splits a large request into several hooks.
    pub fn batch_room(&self) -> Room {
        Room {
            shared: Arc::clone(&self.core.node.limits.large_batches),
            log: self.core.intake().map(|intake| Arc::clone(&intake.log)),
        }
    }

    /// Adds an open shard. The first becomes the *home shard*, which takes the core's new hooks.
    pub fn add_shard(&self, shard: Rc<Shard<NodeDisk>>) {
        self.core.shards.borrow_mut().push(shard);
    }

    /// Records that the shards are open.
    pub fn set_open(&self) {
        self.core.is_open.set(true);
    }

    /// Installs the pipeline for requests.
    pub fn set_ingest(&self, ingest: Rc<Ingest<NodeDisk>>) {
        *self.core.ingest.borrow_mut() = Some(ingest);
    }

    /// Records that the core accepts hooks.
    pub fn set_serving(&self) {
        self.core.is_serving.set(true);
    }

    /// Makes the services' tasks end.
    pub fn begin_stop(&self) {
        self.core.is_stopping.set(true);
    }

    /// Switches this core to the prepared configuration.
    pub fn apply(&self, prepared: Prepared) {
        let core = &self.core;
        let Prepared {
            config,
            sources,
            sinks,
        } = prepared;
        let counted = core.observer.replace_sources(&config);
        // The rate limits are node-wide, so one core applies them.
        if core.index() == 0 {
            core.rate_limits().configure(&config.rate_limits);
        }
        if let Some(ingest) = core.ingest() {
            let (old, host) = (ingest.sources(), core.shared_host());
            ingest.set_sources(sources);
            core.host()
                .start(ankusa_wal::TaskClass::Dispatch, async move {
                    old.free_managed(&*host).await;
                    for () in counted {
                        ankusa_routing::yield_if_due(&*host).await;
                    }
                });
            ingest.set_limits(IngestLimits::of(&config));
        }
        if let Some(direct) = core.direct() {
            direct.configure(&config, core.deliveries(&config, &sinks));
        }
        for shard in core.shards() {
            let (table, limits) = core.deliveries(&config, &sinks);
            shard.dispatch.set_table(table);
            shard.dispatch.set_limits(limits);
        }
        *core.config.borrow_mut() = config;
    }
}

fn claim_router(config: &Config, index: usize, port: &Rc<Port<Message>>) -> ClaimRouter {
    let for_claims = Rc::clone(port);
    let for_keys = Rc::clone(port);
    let router = ClaimRouter::new(
        index as u16,
        port.cores(),
        (config.dedupe.max_keys as usize).div_ceil(port.cores()),
        config.http.limits.request_deadline_ms * 1000,
        Box::new(move |to, message| for_claims.send(to, Message::Claim(message))),
    );
    router.with_send_keys(Box::new(move |to, block| {
        let receive = move |there: &Rc<Core>| {
            let now_s = (there.host().steady_ms() / 1000) as u32;
            there.claims().receive_keys(block.keys(), now_s);
        };
        for_keys.send(to, Message::Call(Box::new(receive)));
    }))
}

impl IngestLimits {
    /// The limits that a configuration sets.
    pub fn of(config: &Config) -> IngestLimits {
        IngestLimits {
            body_bytes_max: config.http.max_body_bytes,
            intake_retry_after_s: config.intake.as_ref().map_or(2, |i| i.retry_after_s),
        }
    }
}
