//! What nodes share through the primary backup store: their [`settings`], the [`registry`] of nodes,
//! their [`erasures`], and the [`rescue`] of a node's hooks.
//! [`peers`] carries admin requests between nodes.
//!
//! Nothing here is on a hook's path. Requests to the store block, so they run on the fleet's own
//! threads, which reach the cores through the mesh. An unavailable store or peer stops neither ingest
//! nor delivery. `docs/internals/fleet.md` describes the objects.
//!
//! May import: `records` and the modules below it.

pub(crate) mod backfill;
pub(crate) mod erasures;
mod keys;
pub(crate) mod managed;
mod objects;
pub(crate) mod overrides;
pub(crate) mod peers;
mod place;
pub(crate) mod registry;
pub mod reload;
pub(crate) mod rescue;
pub(crate) mod retire;
pub(crate) mod settings;
pub(crate) mod startup;

pub(crate) use place::is_node_id;

use std::rc::Rc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ankusa_intake::question;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::{Host, TaskClass};
use futures_lite::FutureExt;

use self::place::Place;
use crate::commit::log::Intake;
use crate::config::Config;
use crate::config::sharing::Sharing;
use crate::cores::Core;
use crate::cores::backups::Backups;
use crate::cores::message::Message;
use crate::host_loss::backup::stores::SetupError;
use crate::host_loss::recovery::with_polling;
use crate::platform::mesh::Mesh;
use crate::shard::home::HomeKeeper;

/// The limit on admin requests that wait for the store.
const REQUESTS_MAX: usize = 8;

/// A process runs one node, so process-wide state is node-wide.
static FLEET: OnceLock<Fleet> = OnceLock::new();

type Request = Box<dyn FnOnce(&'static Fleet) + Send>;

/// Why the fleet's threads cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Store(#[from] SetupError),
    #[error("admin.tls.ca: {0}")]
    Trust(#[from] peers::TrustError),
    #[error("cannot start a fleet thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// A thread of the fleet or a core did not answer in time.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the request timed out; check that backup.store answers")]
pub(crate) struct Timeout;

/// The parts of the node that the fleet uses.
pub(crate) struct NodeParts {
    pub(crate) keeper: HomeKeeper,
    pub(crate) mesh: Mesh<Message>,
    pub(crate) cores: usize,
    pub(crate) backups: Backups,
    pub(crate) intake: Option<Arc<Intake>>,
}

/// The fleet state of a node that has backups, whether or not `fleet.shared` is set.
pub(crate) struct Fleet {
    /// This node's id.
    pub(crate) id: String,
    pub(crate) is_shared: bool,
    /// A random id of this process.
    process: String,
    node: NodeParts,
    current: Mutex<(Arc<Config>, Arc<Place>)>,
    pub(crate) settings: Option<settings::Service>,
    pub(crate) registry: registry::Registry,
    pub(crate) erasures: erasures::Service,
    pub(crate) rescues: rescue::Service,
    pub(crate) peers: peers::Peers,
    startup: startup::Gate,
    retirement: retire::Progress,
    requests: SyncSender<Request>,
}

/// The node's fleet state. `None` if it has no backups.
pub(crate) fn get() -> Option<&'static Fleet> {
    FLEET.get()
}

/// The node's fleet state if `fleet.shared` is set.
pub(crate) fn shared() -> Option<&'static Fleet> {
    get().filter(|fleet| fleet.is_shared)
}

/// Whether this node runs the jobs that only one node should run: no live and ready node has a lower
/// id, or `fleet.shared` is not set. For a short time, two ready nodes can both be the leader.
pub(crate) fn is_leader() -> bool {
    shared().is_none_or(|fleet| {
        let view = fleet.registry.view();
        let mut lower = view.iter().take_while(|(id, _)| **id < fleet.id);
        !lower.any(|(_, node)| node.can_lead())
    })
}

/// Starts the threads if the node has backups. They are idle until [`startup::pass`].
pub(crate) fn start(config: &Arc<Config>, node: NodeParts) -> Result<(), StartError> {
    if !config.backup.enabled || !config.has_wal() {
        return Ok(());
    }
    let (place, is_shared) = (Place::open(config)?, config.sharing().is_shared);
    let (requests, inbox) = sync_channel::<Request>(REQUESTS_MAX);
    let (service, settings) = (is_shared || config.intake.is_some())
        .then(settings::Service::new)
        .unzip();
    let fleet = Fleet {
        id: place.node().into(),
        is_shared,
        process: keys::random_id(),
        node,
        current: Mutex::new((Arc::clone(config), Arc::new(place))),
        settings: service,
        registry: registry::Registry::default(),
        erasures: erasures::Service::default(),
        rescues: rescue::Service::default(),
        peers: peers::Peers::new(config)?,
        startup: startup::Gate::default(),
        retirement: retire::Progress::default(),
        requests,
    };
    let fleet = FLEET.get_or_init(|| fleet);
    spawn("fleet-requests", move || {
        inbox.into_iter().for_each(|request| request(fleet));
    })?;
    spawn("fleet-erasures", move || erasures::run(fleet))?;
    spawn("fleet-rescue", move || rescue::run(fleet))?;
    if let Some(inbox) = settings {
        spawn("fleet-settings", move || settings::run(fleet, &inbox))?;
    }
    if is_shared {
        spawn("fleet-heartbeat", move || registry::run(fleet))?;
    }
    Ok(())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name(name.into());
    thread.spawn(work).map(drop)
}

impl Fleet {
    fn config(&self) -> Arc<Config> {
        Arc::clone(&lock(&self.current).0)
    }

    fn sharing(&self) -> Sharing {
        self.config().sharing().clone()
    }

    fn place(&self) -> Arc<Place> {
        Arc::clone(&lock(&self.current).1)
    }

    /// Applies a reloaded configuration, including new credentials for the stores.
    pub(crate) fn reload(&self, config: &Arc<Config>) {
        let mut place = self.place();
        if self.config().backup != config.backup {
            match Place::open(config) {
                Ok(opened) => place = Arc::new(opened),
                Err(error) => tracing::error!("{error}. The previous credentials stay in use"),
            }
        }
        *lock(&self.current) = (Arc::clone(config), place);
        self.erasures.wake();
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
        let mut message = Message::Call(Box::new(move |core: &Rc<Core>| {
            let work = work(Rc::clone(core));
            let task = async move { drop(reply.try_send(work.await)) };
            core.host.start(TaskClass::Dispatch, task);
        }));
        while let Err(back) = self.node.mesh.inbox(index).push(message) {
            message = back;
            std::thread::sleep(Duration::from_millis(1));
        }
        result.recv_timeout(timeout).map_err(|_| Timeout)
    }

    /// Runs blocking `work` for a core. After a timeout it still runs.
    pub(crate) async fn off_core<T: Send + 'static>(
        &self,
        host: &dyn Host,
        timeout: Duration,
        work: impl FnOnce(&'static Fleet) -> T + Send + 'static,
    ) -> Result<T, Timeout> {
        let (answering, asked) = question();
        let request: Request = Box::new(move |fleet| answering.answer(Ok(work(fleet))));
        self.requests.try_send(request).map_err(|_| Timeout)?;
        let answer = async { with_polling(host, asked).await.map_err(|_| Timeout) };
        within(host, timeout, answer).await?
    }
}

/// Waits for `work` up to `timeout`, and then drops it.
async fn within<T>(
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

/// Ends the wait of a thread early.
#[derive(Default)]
struct Signal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    fn set(&self) {
        *lock(&self.is_set) = true;
        self.changed.notify_all();
    }

    /// Waits until the signal is set or `timeout` has passed, and clears it.
    fn wait(&self, timeout: Duration) {
        let waited = (self.changed).wait_timeout_while(lock(&self.is_set), timeout, |set| !*set);
        *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
