//! The state of one core ([`Core`]) and the messages between cores.
//!
//! Also holds the state that services keep on a core. It starts no service. A new service owns
//! its state, and adds its handle to `NodeState` instead of a field to `Core`.
//!
//! May import: `shard` and the modules below it.

pub(crate) mod archive;
pub(crate) mod ask;
pub(crate) mod backups;
pub(crate) mod fetch;
pub(crate) mod message;
pub(crate) mod node_state;
pub(crate) mod outside;
pub(crate) mod pins;
pub(crate) mod ready;
pub(crate) mod reload;
pub(crate) mod retention;
pub(crate) mod share;
mod trim_limit;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use ankusa_net::dns::Resolver;
use ankusa_net::server::Gauges;
use ankusa_net::web::WebServer;
use ankusa_wal::data_dir::StoreFacts;

use self::ask::Asks;
use self::backups::Backups;
use self::message::{Event, Message};
use self::node_state::NodeState;
use self::outside::Outside;
use self::pins::Pins;
use self::ready::ReadyCache;
use self::reload::{Place, Prepared};
use crate::commit::dual::CoreLog;
use crate::commit::log::{Intake, LazyPublisher};
use crate::config::Config;
use crate::dedupe::claims::ClaimRouter;
use crate::ingest::Ingest;
use crate::platform::disk::NodeDisk;
use crate::platform::mesh::Port;
use crate::platform::runtime::CoreHost;
use crate::shard::Shard;
use crate::shard::home::HomeKeeper;
use crate::shard::observe::CoreObserver;

/// The state of one core, shared by its tasks.
pub struct Core {
    /// The core's number.
    pub index: usize,
    /// The core's clocks, task queues and random numbers.
    pub host: Rc<CoreHost>,
    pub(crate) hasher: Option<Rc<crate::platform::hasher::Hasher>>,
    /// The configuration in effect.
    pub config: RefCell<Arc<Config>>,
    /// The core's endpoint for messages between cores.
    pub port: Rc<Port<Message>>,
    /// The core's dedupe claims.
    pub desk: Rc<ClaimRouter>,
    /// The core's shards. The first is the home shard, which takes new hooks.
    pub shards: RefCell<Vec<Rc<Shard<NodeDisk>>>>,
    /// How many shards the node has.
    pub shards_of_node: usize,
    /// The store's node-wide metadata at the time that it was opened.
    pub facts: StoreFacts,
    /// Reads and changes the store's current metadata.
    pub keeper: HomeKeeper,
    /// The node's intake log, in `dual` mode.
    pub intake: Option<Arc<Intake>>,
    /// This core's client of the intake log.
    pub log: RefCell<Option<Rc<CoreLog>>>,
    /// This core's publisher to the intake log. It fails every record until its client has started.
    pub way: RefCell<Option<Rc<LazyPublisher>>>,
    /// Whether the core's shards are open.
    pub is_open: Cell<bool>,
    /// Set when the startup recovery is complete and the core may serve.
    pub may_serve: Flag,
    /// The node's backups.
    pub backups: Backups,
    /// Segments pinned by running backups.
    pub pins: Pins,
    /// Set if the node has an archive store.
    pub(crate) archive: RefCell<Option<archive::ArchiveReaders>>,
    /// Shared with the archive writer of this core.
    pub(crate) archive_error: RefCell<archive::LastUploadError>,
    /// Metrics of this core. Only this core writes them.
    pub observer: Rc<CoreObserver>,
    /// The ingest pipeline, once the core serves.
    pub ingest: RefCell<Option<Rc<Ingest<NodeDisk>>>>,
    /// The cached readiness results.
    pub ready: ReadyCache,
    pub(crate) events: Sender<Event>,
    /// Node-wide resources for outgoing connections and file sinks.
    pub outside: Outside,
    /// The core's DNS cache, which survives a reload.
    pub resolver: Resolver,
    /// A reloaded configuration that is prepared but not yet applied.
    pub prepared: Place<Prepared>,
    /// The core's open requests to other cores.
    pub asks: Asks,
    /// The admin port, on the core that serves it.
    pub admin: RefCell<Option<WebServer>>,
    /// Replaces the shards under `wal.type: none`.
    pub(crate) direct: Option<Rc<crate::delivery::direct::Direct>>,
    pub(crate) server: RefCell<Option<Arc<Gauges>>>,
    pub(crate) node: Arc<NodeState>,
    /// The state of each shard during the startup recovery. Its type belongs to a higher layer.
    pub(crate) recovering:
        RefCell<std::collections::BTreeMap<ankusa_wal::ShardId, Rc<dyn std::any::Any>>>,
    pub(crate) is_serving: Cell<bool>,
    pub(crate) stopping: Cell<bool>,
}

impl Core {
    /// The shard that takes this core's new hooks.
    pub fn home(&self) -> Result<Rc<Shard<NodeDisk>>, String> {
        let shards = self.shards.borrow();
        shards
            .first()
            .cloned()
            .ok_or_else(|| format!("core {} has no shard", self.index))
    }

    /// The handle of one of the node's services, if it is running.
    pub(crate) fn service<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.node.services.get()
    }

    /// Sends an event to the main thread.
    pub fn tell(&self, event: Event) {
        // The receiver is dropped only when the process exits.
        let _ = self.events.send(event);
    }

    /// Whether the core accepts hooks.
    pub fn is_serving(&self) -> bool {
        self.is_serving.get()
    }

    /// Marks the core as shutting down.
    pub(crate) fn begin_stop(&self) {
        self.stopping.set(true);
    }

    /// Whether the core is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.stopping.get()
    }
}

/// The limit on request bodies in memory: `queue.max_bytes` divided by `cores`, and at least one body.
/// Pass 1 for servers that share the limit as a group. Fixed when the listener starts.
pub fn body_bytes_held_max(config: &Config, cores: usize) -> u64 {
    let share = config.queue.max_bytes / cores.max(1) as u64;
    share.max(config.largest_body().0)
}

/// A flag that is set once, and that one task can wait for.
#[derive(Default)]
pub struct Flag {
    set: Cell<bool>,
    waker: RefCell<Option<std::task::Waker>>,
}

impl Flag {
    /// Sets the flag and wakes the waiting task.
    pub fn set(&self) {
        self.set.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Completes when the flag is set.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait(&self) {
        std::future::poll_fn(|cx| {
            if self.set.get() {
                return std::task::Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            std::task::Poll::Pending
        })
        .await;
    }
}
