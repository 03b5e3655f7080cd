//! Connects the storage engine to the sockets.
//!
//! [`ingest`] turns a request into a commit and a response. [`shard`] assembles a store, its committer and its
//! dispatcher. [`log`] opens the node's intake log. [`Core`] is the state of one core, and the cores exchange messages.
//!
//! Everything runs on a core, except the threads of the log in a bucket. This crate starts no service. A new service
//! owns its state, and adds its handle to `NodeState` instead of a field to `Core`.

#![warn(unreachable_pub, clippy::print_stderr)]
#![allow(missing_docs)]

mod archive;
pub mod ask;
mod backups;
mod direct;
mod fetch;
pub mod ingest;
pub mod log;
mod message;
mod node_state;
mod outside;
mod pins;
mod ready;
mod reload;
mod retention;
pub mod shard;
mod share;
mod trim_limit;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use ankusa_commit::claims::ClaimRouter;
use ankusa_commit::dual::CoreLog;
use ankusa_config::Config;
use ankusa_net::dns::Resolver;
use ankusa_net::server::Gauges;
use ankusa_net::web::WebServer;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::executor::CoreHost;
use ankusa_runtime::mesh::Port;
use ankusa_wal::data_dir::StoreFacts;

use self::ask::Asks;
use crate::ingest::Ingest;
use crate::log::{Intake, LazyPublisher};
use crate::shard::Shard;
use crate::shard::home::HomeKeeper;
use crate::shard::observe::CoreObserver;

pub use archive::{ArchiveReaders, LastUploadError, SharedStore};
pub use backups::{
    BackupRequest, Backups, Completed, Conflict, CopyMark, Coverage, LastRun, Shared, Trigger,
};
pub use direct::Direct;
pub use fetch::{FetchError, Outbound};
pub use message::{Event, Message};
pub use node_state::{ErasedIds, Network, NodeState};
pub use outside::Outside;
pub use pins::Pins;
pub use ready::{Own, ReadyCache};
pub use reload::{Place, Prepared, ReloadNo, Round};
pub use retention::{Hold, RetentionHold};

/// The state of one core, shared by its tasks.
pub struct Core {
    /// The core's number.
    pub index: usize,
    /// The core's clocks, task queues and random numbers.
    pub host: Rc<CoreHost>,
    pub hasher: Option<Rc<ankusa_runtime::hasher::Hasher>>,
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
    pub archive: RefCell<Option<archive::ArchiveReaders>>,
    /// Shared with the archive writer of this core.
    pub archive_error: RefCell<archive::LastUploadError>,
    /// Metrics of this core. Only this core writes them.
    pub observer: Rc<CoreObserver>,
    /// The ingest pipeline, once the core serves.
    pub ingest: RefCell<Option<Rc<Ingest<NodeDisk>>>>,
    /// The cached readiness results.
    pub ready: ReadyCache,
    pub events: Sender<Event>,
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
    pub direct: Option<Rc<crate::direct::Direct>>,
    pub server: RefCell<Option<Arc<Gauges>>>,
    pub node: Arc<NodeState>,
    /// The state of each shard during the startup recovery. Its type belongs to a higher layer.
    pub recovering: RefCell<std::collections::BTreeMap<ankusa_wal::ShardId, Rc<dyn std::any::Any>>>,
    pub is_serving: Cell<bool>,
    pub stopping: Cell<bool>,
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
    pub fn service<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.node.services.get()
    }

    /// The core's quarantine, once it serves. `None` without a WAL.
    pub fn quarantine(&self) -> Option<Rc<ingest::Quarantine<NodeDisk>>> {
        self.ingest.borrow().as_ref()?.services.quarantine.clone()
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
    pub fn begin_stop(&self) {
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
