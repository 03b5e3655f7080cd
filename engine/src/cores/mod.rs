//! The state of one core ([`Core`]) and the messages between cores.
//!
//! Also holds the state that services keep on a core. It starts no service. `Core` gains no more
//! fields: a new service owns its state and is handed only what it uses.
//!
//! May import: `shard` and the modules below it.

pub(crate) mod archive;
pub mod ask;
pub(crate) mod backups;
mod fetch;
pub mod message;
pub mod outside;
pub(crate) mod pins;
pub(crate) mod ready;
pub(crate) mod reload;
pub(crate) mod share;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use ankusa_net::dns::Resolver;
use ankusa_net::server::Gauges;
use ankusa_net::web::WebServer;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::disk::glommio::GlommioDisk;

use self::ask::Asks;
use self::backups::Backups;
use self::message::{Event, Message};
use self::outside::Outside;
use self::pins::Pins;
use self::ready::ReadyCache;
use self::reload::{Place, Prepared};
use crate::commit::dual::CoreLog;
use crate::commit::log::{Intake, Way};
use crate::config::Config;
use crate::dedupe::claims::Desk;
use crate::ingest::Ingest;
use crate::platform::mesh::Port;
use crate::platform::runtime::CoreHost;
use crate::shard::Shard;
use crate::shard::home::HomeKeeper;
use crate::shard::observe::CoreObserver;

/// A core, as its own tasks see it.
pub struct Core {
    /// Its number.
    pub index: usize,
    /// Time, tasks and randomness.
    pub host: Rc<CoreHost>,
    /// The configuration in force.
    pub config: RefCell<Arc<Config>>,
    /// Its place in the mesh.
    pub port: Rc<Port<Message>>,
    /// Its claims.
    pub desk: Rc<Desk>,
    /// Its shards, the home shard first.
    pub shards: RefCell<Vec<Rc<Shard<GlommioDisk>>>>,
    /// How many shards the node has.
    pub shards_of_node: usize,
    /// The node-wide facts of the store, as it was opened.
    pub facts: StoreFacts,
    /// Where they are kept and changed.
    pub keeper: HomeKeeper,
    /// The node's intake log, where the mode has one.
    pub intake: Option<Arc<Intake>>,
    /// This core's side of it.
    pub log: RefCell<Option<Rc<CoreLog>>>,
    /// Its publisher, open or not.
    pub way: RefCell<Option<Rc<Way>>>,
    /// Its shards are open.
    pub is_open: Cell<bool>,
    /// The steps before the node serves are done.
    pub may_serve: Flag,
    /// The node's backups.
    pub backups: Backups,
    /// What it keeps for one that is under way.
    pub pins: Pins,
    /// Set if the node has an archive store.
    pub(crate) archive: RefCell<Option<archive::ArchiveReaders>>,
    /// Shared with the archive writer of this core.
    pub(crate) archive_error: RefCell<archive::LastUploadError>,
    /// Metrics of this core. Only this core writes them.
    pub observer: Rc<CoreObserver>,
    /// The pipeline, once it serves.
    pub ingest: RefCell<Option<Rc<Ingest<GlommioDisk>>>>,
    /// The last answer to who asked whether it is ready.
    pub ready: ReadyCache,
    pub(crate) events: Sender<Event>,
    /// What it reaches the world with.
    pub outside: Outside,
    /// Its names and addresses: a reload forgets none.
    pub resolver: Resolver,
    /// A configuration that it has made ready, and waits to put in place.
    pub prepared: Place<Prepared>,
    /// Its questions to other cores.
    pub asks: Asks,
    /// The admin port, on the core that serves it.
    pub admin: RefCell<Option<WebServer>>,
    /// Replaces the shards under `wal.type: none`.
    pub(crate) direct: Option<Rc<crate::delivery::direct::Direct>>,
    pub(crate) server: RefCell<Option<Arc<Gauges>>>,
    pub(crate) is_serving: Cell<bool>,
    pub(crate) stopping: Cell<bool>,
}

impl Core {
    /// The shard that takes this core's new hooks.
    pub fn home(&self) -> Result<Rc<Shard<GlommioDisk>>, String> {
        let shards = self.shards.borrow();
        shards
            .first()
            .cloned()
            .ok_or_else(|| format!("core {} has no shard", self.index))
    }

    /// Tells the main thread something.
    pub fn tell(&self, event: Event) {
        // It is gone only when the process ends.
        let _ = self.events.send(event);
    }

    /// Whether the core takes hooks.
    pub fn is_serving(&self) -> bool {
        self.is_serving.get()
    }

    /// It is on its way down from here on.
    pub(crate) fn begin_stop(&self) {
        self.stopping.set(true);
    }

    /// Whether the core is on its way down.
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

/// Set once; waited for by one task.
#[derive(Default)]
pub struct Flag {
    set: Cell<bool>,
    waker: RefCell<Option<std::task::Waker>>,
}

impl Flag {
    /// Sets it.
    pub fn set(&self) {
        self.set.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Completes once it is set.
    ///
    /// # Cancel safety
    /// May be dropped.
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
