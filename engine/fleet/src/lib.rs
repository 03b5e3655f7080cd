//! What the nodes of a fleet share in the primary backup store, and how they take over each other's hooks.
//!
//! A *fleet* is the nodes that use one backup store and have `fleet.shared` set. Each node has its own *prefix* in that
//! store, and the common objects are under [`SHARED`]. A single node with backups uses this crate too, for its
//! configuration, its erasures and manual rescues.
//!
//! - [`registry`] knows the nodes from their heartbeats, and [`peers`] carries signed admin requests between them.
//! - [`settings`] replicates the [`managed`] sources, the rate limit [`overrides`] and the pauses of sinks.
//! - [`configuration`] stores the node's configuration, and `erasures` the ids of erased hooks.
//! - [`rescue`] copies the undelivered hooks of another node, [`retire`] takes a node out of service, and [`counts`]
//!   keeps the counts of the nodes that have left.
//! - [`startup`] applies all of this before the node serves.
//!
//! [`start`] returns a [`Membership`], the handle of the node's [`Fleet`]. [`Place`] gives access to the stores, and
//! `engine/formats.md` describes the objects. Shared dedupe keys are in `ankusa-fleet-dedupe`.
//!
//! Requests to the store block, so they run on threads whose names begin with `fleet-`. Those threads send work to the
//! cores as messages. No hook waits for them: once the node serves, an unavailable store or peer stops neither ingest
//! nor delivery.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod configuration;
pub mod counts;
mod erasures;
pub mod inspect;
mod keys;
pub mod managed;
pub mod overrides;
pub mod owner;
pub mod peers;
mod place;
pub mod registry;
pub mod rescue;
pub mod retire;
pub mod settings;
mod source_cipher;
pub mod startup;

use std::rc::Rc;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_backup::Backups;
use ankusa_backup::stores::SetupError;
use ankusa_config::Config;
use ankusa_config::sharing::Sharing;
use ankusa_cores::log::Intake;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_cores::{Core, Message, NodeState};
use ankusa_events::history::Writers;
use ankusa_ring::lock;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::system::{Deadline, System};
use ankusa_runtime::{Pool, objects};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Host, TaskClass};
use futures_lite::FutureExt;

pub use erasures::ErasuresError;
pub use place::{Place, SHARED, Sealed, SealedError, is_node_id};
pub use source_cipher::Unreadable;

/// The limit on admin requests that wait for the store.
const REQUESTS_MAX: usize = 8;

/// Why the fleet's threads cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration does not give a usable backup store and signing key.
    #[error(transparent)]
    Store(#[from] SetupError),
    /// The certificates for requests to other nodes cannot be loaded.
    #[error("admin.tls.ca: {0}")]
    Trust(#[from] peers::TrustError),
    /// The operating system refused a new thread.
    #[error("cannot start a fleet thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A thread of the fleet or a core did not answer in time.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the request timed out; check that backup.store answers")]
pub struct Timeout;

/// The parts of the node that the fleet uses.
pub struct NodeParts {
    /// Keeps the facts of the node's store, such as its incarnation and where it was backed up.
    pub keeper: HomeKeeper,
    /// Carries work from the fleet's threads to the cores.
    pub mesh: Mesh<Message>,
    /// The number of cores that run shards.
    pub cores: usize,
    /// Accounts for the free disk space, from which a rescue takes its scratch files.
    pub headroom: Arc<ankusa_limits::budget::Headroom>,
    /// The node's own backups, which make rescued hooks safe.
    pub backups: Backups,
    /// The intake log, in `dual` mode.
    pub intake: Option<Arc<Intake>>,
    /// The archive, the history and the ids of erased hooks.
    pub events: ankusa_events::Events,
    /// The readiness and the uptime, which the node reports to its peers.
    pub health: ankusa_health::Health,
    /// The recent possible losses of hooks, which the node reports to its peers.
    pub losses: ankusa_host_loss::Losses,
    /// Keeps old hooks until the newest configuration is known.
    pub retention: Arc<ankusa_runtime::retention::RetentionHold>,
    /// Stops the node at the end of its retirement.
    pub main_thread: std::sync::mpsc::Sender<ankusa_cores::Event>,
    /// Replaces the sockets in a simulation.
    pub network: Option<Box<dyn peers::Network>>,
}

/// The fleet state of a node that has backups, whether or not `fleet.shared` is set.
pub struct Fleet {
    /// This node's id.
    pub id: String,
    /// Whether `fleet.shared` is set, so that the node sends heartbeats and shares its settings.
    pub is_shared: bool,
    /// A reference to this value, from which a thread makes a [`Membership`]. It is set before the first thread starts.
    this: std::sync::OnceLock<std::sync::Weak<Fleet>>,
    system: System,
    /// A random id of this process.
    process: String,
    started_ms: u64,
    gaps: Arc<ankusa_runtime::gaps::Gaps>,
    /// Whether the data directory had never been backed up when the process started. Such a node may be replacing one
    /// with another ID.
    is_new: bool,
    node: NodeParts,
    current: Mutex<(Arc<Config>, Arc<Place>)>,
    /// Follows the settings log. `None` unless `fleet.shared` is set or the node has an intake log.
    pub settings: Option<settings::Service>,
    /// Stores this node's configuration, and compares it with the stored ones.
    pub configuration: configuration::Service,
    /// Set when another host has asked to take over this id. That host is reported as waiting until the deadline.
    replacement_waits: Mutex<Option<Deadline>>,
    /// The nodes that this one knows, and their states.
    pub registry: registry::Registry,
    /// Follows the list of erased hooks in the backup store.
    pub erasures: erasures::Service,
    /// The rescues of other nodes' hooks that this node works on.
    pub rescues: rescue::Service,
    /// The state of the signed admin requests to and from other nodes.
    pub peers: peers::Peers,
    startup: startup::Gate,
    retirement: retire::Progress,
    /// Runs the admin requests that need the store.
    requests: Pool,
}

/// The handle of a node's [`Fleet`], which only a node with backups has.
#[derive(Clone)]
pub struct Membership(Option<Arc<Fleet>>);

impl Membership {
    /// The node's fleet state. `None` if it has no backups.
    pub fn get(&self) -> Option<&Arc<Fleet>> {
        self.0.as_ref()
    }

    /// The node's fleet state if `fleet.shared` is set.
    pub fn shared(&self) -> Option<&Arc<Fleet>> {
        self.get().filter(|fleet| fleet.is_shared)
    }

    /// Whether this node runs the jobs that only one node should run. A node without backups is its own leader.
    pub fn is_leader(&self) -> bool {
        self.get().is_none_or(|fleet| fleet.is_leader())
    }

    /// The nodes whose objects in the archive this node searches. Each live node searches its own, and the one with the
    /// lowest id also those of the nodes that are not live.
    pub fn history_writers(&self, core: &Core) -> Writers {
        match self.shared().map(|fleet| (fleet.live_nodes(), fleet)) {
            Some((live, fleet)) if live.first() == Some(&fleet.id) => {
                Writers::AllExcept(live[1..].into())
            }
            _ => Writers::Only(core.config().store_prefix()),
        }
    }
}

/// Starts the threads, if the node has backups. The threads are idle until
/// [`startup::pass`].
pub fn start(
    state: &NodeState,
    config: &Arc<Config>,
    node: NodeParts,
) -> Result<Membership, StartError> {
    if !config.backup.enabled || !config.has_wal() {
        return Ok(Membership(None));
    }
    let system = state.system();
    let (place, is_shared) = (Place::open(system, config)?, config.sharing.is_shared);
    let (service, settings) = (is_shared || config.intake.is_some())
        .then(settings::Service::new)
        .unzip();
    let fleet = Arc::new(Fleet {
        id: place.node().into(),
        is_shared,
        this: Default::default(),
        system: system.clone(),
        process: keys::random_id(),
        started_ms: system.wall_ms(),
        gaps: Arc::clone(state.gaps()),
        is_new: node.keeper.facts().backed_up_to.is_none(),
        current: Mutex::new((Arc::clone(config), Arc::new(place))),
        settings: service,
        replacement_waits: Mutex::default(),
        configuration: configuration::Service::new(Arc::clone(&node.retention)),
        registry: registry::Registry::default(),
        erasures: erasures::Service::new(Arc::clone(node.events.erased())),
        rescues: rescue::Service::default(),
        peers: peers::Peers::new(config, system.now())?,
        startup: startup::Gate::new(config, system.wall_ms()),
        retirement: retire::Progress::default(),
        requests: Pool::start(system, "fleet-requests", 1, REQUESTS_MAX)?,
        node,
    });
    fleet.this.get_or_init(|| Arc::downgrade(&fleet));
    fleet.spawn("fleet-config", configuration::run)?;
    fleet.spawn("fleet-owner", owner::run)?;
    fleet.spawn("fleet-erasures", erasures::run)?;
    fleet.spawn("fleet-rescue", rescue::run)?;
    fleet.spawn("fleet-search", registry::search::run)?;
    if let Some(inbox) = settings {
        fleet.spawn("fleet-settings", move |fleet| settings::run(fleet, &inbox))?;
    }
    if is_shared {
        fleet.spawn("fleet-heartbeat", registry::run)?;
    }
    Ok(Membership(Some(fleet)))
}

impl Fleet {
    fn spawn(
        self: &Arc<Self>,
        name: &str,
        work: impl FnOnce(&Fleet) + Send + 'static,
    ) -> std::io::Result<()> {
        let fleet = Arc::clone(self);
        self.system.spawn(name, move || work(&fleet))
    }

    /// Whether this node runs the jobs that only one node should run: no live and ready node has a lower
    /// id, or `fleet.shared` is not set. For a short time, two ready nodes can both be the leader.
    fn is_leader(&self) -> bool {
        let view = self.registry.view();
        let mut lower = view.iter().take_while(|(id, _)| **id < self.id);
        !self.is_shared || !lower.any(|(_, node)| node.can_lead())
    }

    /// A handle that work on a core can keep.
    fn membership(&self) -> Membership {
        Membership(self.this.get().and_then(std::sync::Weak::upgrade))
    }

    fn config(&self) -> Arc<Config> {
        Arc::clone(&lock(&self.current).0)
    }

    fn sharing(&self) -> Sharing {
        self.config().sharing.clone()
    }

    /// The backup stores and the keys in use. A reload can replace them.
    pub fn place(&self) -> Arc<Place> {
        Arc::clone(&lock(&self.current).1)
    }

    /// Applies a reloaded configuration, including new credentials for the stores.
    pub fn reload(&self, config: &Arc<Config>) {
        let mut place = self.place();
        if !config.has_backup_stores_of(&self.config()) {
            match Place::open(&self.system, config) {
                Ok(opened) => place = Arc::new(opened),
                Err(error) => tracing::error!("{error}. The previous credentials stay in use"),
            }
        }
        *lock(&self.current) = (Arc::clone(config), place);
        self.erasures.wake();
        self.configuration.wake.set();
    }

    /// Fails if the store is a directory that is missing, or that has lost this node's backups.
    fn check_store(&self, place: &Place) -> Result<(), objects::StoreError> {
        let own = place.objects(place.node());
        let has_backups = self.node.backups.newest().is_some()
            || self.node.keeper.facts().backed_up_to == Some(own.0.describe());
        own.check_mounted(has_backups.then_some(ankusa_recovery::backup::layout::OWNER))
    }

    /// Whether another process has taken over this node's id.
    fn is_superseded(&self) -> bool {
        (self.node.intake.as_ref()).is_some_and(|intake| intake.log.overlap.is_superseded())
    }

    /// Runs `work` on core 0 and blocks until it ends. After a timeout it still runs.
    fn on_core<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce(Rc<Core>) -> LocalFuture<T> + Send + 'static,
    ) -> Result<T, Timeout> {
        self.on_core_at(0, timeout, work)
    }

    fn on_core_at<T: Send + 'static>(
        &self,
        index: usize,
        timeout: Duration,
        work: impl FnOnce(Rc<Core>) -> LocalFuture<T> + Send + 'static,
    ) -> Result<T, Timeout> {
        let (reply, result) = sync_channel(1);
        let message = Message::Call(Box::new(move |core: &Rc<Core>| {
            let work = work(Rc::clone(core));
            let task = async move { drop(reply.try_send(work.await)) };
            core.host().start(TaskClass::Dispatch, task);
        }));
        self.node.mesh.send_blocking(&self.system, index, message);
        (self.system.recv_timeout(&result, timeout)).map_err(|_| Timeout)
    }

    /// Runs blocking `work` for a core. Work that has started continues after a timeout.
    pub async fn off_core<T: Send + 'static>(
        self: &Arc<Self>,
        host: &dyn Host,
        timeout: Duration,
        work: impl FnOnce(&Fleet) -> T + Send + 'static,
    ) -> Result<T, Timeout> {
        let fleet = Arc::clone(self);
        let result = self.requests.run(host, timeout, move || work(&fleet));
        result.await.map_err(|_| Timeout)
    }
}

/// Waits for `work` up to `timeout`, and then drops it.
pub async fn within<T>(
    host: &dyn Host,
    timeout: Duration,
    work: impl Future<Output = T>,
) -> Result<T, Timeout> {
    let late = async {
        host.sleep(timeout).await;
        Err(Timeout)
    };
    async { Ok(work.await) }.or(late).await
}
