//! The *settings* that the admin API changes while a node runs: managed sources, rate limit overrides and sink pauses.
//!
//! A node serves from its own copy in shard 0, which core 0 writes (`local`). In `dual` mode or with `fleet.shared`, a
//! change first goes into the *settings log* in the backup store (`log`). The thread `fleet-settings` keeps the copy
//! equal to that log (`replica`, `worker`).
//!
//! When a node first meets a log, it *imports* its own settings into it. A setting that the log has with another value
//! is a *conflict*, and keeps its local value until it is changed. The log has *forked* if the store has other entries
//! than those that this node has applied.

mod local;
mod log;
pub mod pauses;
mod replica;
pub mod revisions;
#[cfg(test)]
mod tests;
mod worker;

pub use replica::Proposal;
pub(super) use worker::run;

use std::rc::Rc;
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use ankusa_commit::rows::{Batch, RowError, table};
use ankusa_config::Config;
use ankusa_cores::Core;
use ankusa_cores::ask::NoAnswer;
use ankusa_intake::question;
use ankusa_ring::lock;
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::with_polling;
use ankusa_wal::data_dir::{StoreFacts, StoreOrigin};
use ankusa_wal::{State, TaskClass};

use self::replica::Position;
use self::worker::{Request, Task};
use super::keys::Invalid;
use super::place::{Place, SHARED};
use super::{Timeout, within};
use crate::Membership;
use crate::managed::TooManySinks;

/// The prefixes of the keys. They are followed by `tenant/source`, `tenant` or `tenant/source/sink`.
pub(crate) const SOURCE: &str = "source/";
pub(crate) const LIMIT: &str = "limit/";
const PAUSE: &str = "pause/";
/// The last revision of a source that was deleted.
const DELETED_SOURCE: &str = "deleted-source/";
/// Marks a pause that a tenant's credential cannot end.
const PAUSE_LOCK: &str = "pause-lock/";
/// A pause that is in effect on this node and is not in the log yet.
const PENDING_PAUSE: &str = "pending-pause/";

/// How long a request waits for the log. One that has not begun by then is dropped.
const TIMEOUT: Duration = Duration::from_secs(10);
const REQUESTS_MAX: usize = 256;

/// Reads the fleet's log without applying it.
pub(super) fn verify(place: &Place) -> Result<(), SettingsError> {
    log::Log::default().read(&log::Remote {
        objects: place.objects(SHARED),
        keys: &place.keys,
        node: place.node(),
        is_shared: true,
        may_upload: &|| false,
    })
}

/// Why settings were not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// A request to the backup store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The thread that follows the log is busy, or did not answer in time.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// The object at this location cannot be verified or decoded.
    #[error("{0} cannot be used: {1}")]
    Invalid(String, Invalid),
    /// The store has another entry with this number than the one that this node has applied.
    #[error(
        "the settings log has forked: its entry {0} differs from the one that this node applied"
    )]
    Fork(u64),
    /// The directory of the backup store has lost both the log and this node's backups.
    #[error("{0} is missing, and so are this node's backups; check that the directory is mounted")]
    Missing(String),
    /// The source no longer has the revision that the change replaces.
    #[error("another node has changed this source meanwhile; read it and try again")]
    Concurrent,
    /// The log has a setting that this node cannot apply. The fields are its key and the reason.
    #[error("this release cannot apply the setting {0}: {1}")]
    Unusable(String, String),
    /// The store has no free number for a new sink.
    #[error(transparent)]
    Sinks(#[from] TooManySinks),
    /// Shard 0 could not store the node's own copy.
    #[error(transparent)]
    Wal(#[from] RowError),
    /// A core did not answer in time.
    #[error(transparent)]
    Core(#[from] NoAnswer),
}

/// What kind of fault keeps the node from following the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The log cannot be reached or applied at the moment.
    Unavailable,
    /// The log has content that this node cannot use.
    Invalid,
    /// The log differs from what this node has applied. [`Service::rejoin`] ends that.
    Fork,
}

/// The state of this node's copy, as of the last attempt to read the log.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Whether this process has read the log to its end.
    pub was_read: bool,
    /// The last entry that is in effect.
    pub number: u64,
    /// Why the last attempt failed, with the message of its error.
    pub fault: Option<(Fault, String)>,
    /// The keys for which this node keeps its own value, because the log had another one when the node joined it.
    pub conflicts: Vec<String>,
}

/// The handle of the thread that follows the log.
pub struct Service {
    requests: SyncSender<Request>,
    report: Mutex<Report>,
}

/// How current the node's copy is when the process starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freshness {
    /// It has every change up to the node's last run.
    Own,
    /// It is from a backup, or the store is new.
    Unverified,
    /// The node is new and must not serve without the fleet's settings.
    Absent,
}

impl Service {
    pub(super) fn new() -> (Service, Receiver<Request>) {
        let (requests, inbox) = sync_channel(REQUESTS_MAX);
        let report = Mutex::default();
        (Service { requests, report }, inbox)
    }

    /// The result of the last attempt to read the log. It sends no request.
    pub fn report(&self) -> Report {
        lock(&self.report).clone()
    }

    async fn ask(&self, core: &Core, task: Task) -> Result<u64, SettingsError> {
        let (reply, asked) = question();
        let request = Request {
            task,
            deadline: core.system().now() + TIMEOUT,
            reply,
        };
        self.requests.try_send(request).map_err(|_| Timeout)?;
        with_polling(core.host(), asked)
            .await
            .map_err(|_| Timeout)?
    }

    /// Applies the log up to its current end, and returns the number of that entry.
    pub async fn sync(&self, core: &Core) -> Result<u64, SettingsError> {
        within(core.host(), TIMEOUT, self.ask(core, Task::Sync)).await?
    }

    /// Ends a fork: imports this node's settings into the log that the store has.
    pub async fn rejoin(&self, core: &Core) -> Result<u64, SettingsError> {
        within(core.host(), TIMEOUT, self.ask(core, Task::Rejoin)).await?
    }
}

fn service(membership: &Membership) -> Option<&Service> {
    membership.get()?.settings.as_ref()
}

/// Makes changes durable in the log, if the node has one, and then on this node together with `batch`.
/// There is no timeout. Runs on core 0.
///
/// # Cancel safety
/// Must not be dropped: the store would have a change that is not in effect.
pub async fn commit(
    core: &Rc<Core>,
    membership: &Membership,
    proposal: Proposal,
    batch: Batch,
) -> Result<(), SettingsError> {
    if let Some(service) = service(membership) {
        let task = Task::Commit(proposal, batch);
        return service.ask(core, task).await.map(drop);
    }
    let mut rows: Vec<_> = (proposal.changes.into_iter())
        .map(|(key, value)| (key, value.map(|value| value.to_string().into_bytes())))
        .collect();
    // The node once had a settings log. Its position is deleted, so that it imports this change if it gets a log again.
    if let Ok(home) = core.home()
        && position(&home.store.state()).is_some()
    {
        rows.push((replica::HEAD.into(), None));
    }
    local::write(core, rows, batch).await
}

/// Runs a change in a task of its own, which continues after a timeout or a cancellation.
pub async fn detached(
    core: &Rc<Core>,
    membership: &Membership,
    change: impl AsyncFnOnce(Rc<Core>, Membership) -> Result<(), SettingsError> + 'static,
) -> Result<(), SettingsError> {
    let (done, result) = futures_channel::oneshot::channel();
    let (own, own_membership) = (Rc::clone(core), membership.clone());
    let task = async move { drop(done.send(change(own, own_membership).await)) };
    core.host().start(TaskClass::Dispatch, task);
    match within(core.host(), TIMEOUT, result).await {
        Ok(Ok(result)) => result,
        // Without a log, only the disk can be slow.
        _ if service(membership).is_none() => Err(RowError::Unavailable.into()),
        _ => Err(Timeout.into()),
    }
}

fn position(state: &State) -> Option<Position> {
    Position::read(|key| Some(state.table(table::SETTINGS).get(key.as_bytes())?.into()))
}

/// Tells how current the node's copy of the settings is. `state` is that of shard 0.
pub(super) fn freshness(state: &State, facts: &StoreFacts, is_shared: bool) -> Freshness {
    let is_new = facts.origin == StoreOrigin::Fresh && facts.backed_up_to.is_none();
    match position(state).filter(|position| position.is_shared == is_shared) {
        Some(position) if position.incarnation == facts.incarnation => Freshness::Own,
        None if is_new && is_shared => Freshness::Absent,
        None if !is_new && facts.origin != StoreOrigin::Restored => Freshness::Own,
        _ => Freshness::Unverified,
    }
}

/// Adds the log's managed sources to the catalog of a stopped node, whose shard 0 has `state`. If a
/// restored node cannot read the log, its managed sources count as unknown. Writes nothing. Blocking.
pub fn load_offline(config: &Config, facts: &StoreFacts, state: &State) {
    let is_shared = config.sharing.is_shared;
    if let Err(error) = worker::read_sources(config, local::read(config, state))
        && freshness(state, facts, is_shared) != Freshness::Own
    {
        tracing::warn!(
            "cannot read the settings log, so recovered hooks of managed sources become dead \
             letters until the node has read it: {error}"
        );
        config.managed.pauses().set_held(true);
    }
}
