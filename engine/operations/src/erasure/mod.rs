//! Erases hooks: records their IDs in the backup store, removes them, and clears their bytes.
//!
//! [`erase()`] does the first two steps, after which no hook is shown or delivered. Background tasks then remove the
//! bytes: [`bytes`] from the WAL, the backups and the intake log, and `archive` from the archive. [`copies`] lists what
//! may still keep a copy. Runs on core 0.

mod archive;
pub mod bytes;
pub mod copies;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_events::erase::{self, EraseError, Erased};
use ankusa_fleet::{ErasuresError, Fleet};
use ankusa_wal::HookId;

const RECORD_TIMEOUT: Duration = Duration::from_secs(8);

/// The erasures in progress on a node, and the handles of the services that keep copies of a hook. Clones share them.
#[derive(Clone)]
pub struct Erasures {
    events: ankusa_events::Events,
    membership: ankusa_fleet::Membership,
    backups: ankusa_backup::Backups,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The reference count shows whether an erasure is running. Each erasure holds a clone until it has requested the
    /// removal of its bytes.
    running: Arc<()>,
    /// What last delayed the removal of erased bytes.
    delay: std::sync::Mutex<Option<String>>,
}

impl Erasures {
    /// Creates the handle of a node on which no erasure is running.
    pub fn new(
        events: ankusa_events::Events,
        membership: ankusa_fleet::Membership,
        backups: ankusa_backup::Backups,
    ) -> Erasures {
        Erasures {
            events,
            membership,
            backups,
            progress: Arc::default(),
        }
    }
}

/// An erasure is incomplete and must be repeated.
#[derive(Debug, thiserror::Error)]
pub enum Incomplete {
    /// The hooks are erased on this node, but the backup store lacks their IDs, so a rescue could copy them again.
    #[error("cannot record the erasure in the backup store: {0}")]
    Record(#[from] ErasuresError),
    /// This node could not remove the hooks, or could not store the request to clear their bytes.
    #[error(transparent)]
    Local(#[from] EraseError),
}

/// Erases the sorted `ids` on this node. They are first recorded in the backup store, so that a *rescue*, which
/// copies the hooks of an absent node, does not store them again.
pub async fn erase(
    core: &Rc<Core>,
    erasures: &Erasures,
    ids: Arc<[HookId]>,
) -> Result<Erased, Incomplete> {
    let _running = Arc::clone(&erasures.progress.running);
    let mut recorded = Ok(());
    if let Some(fleet) = erasures.membership.get() {
        let ids = Arc::clone(&ids);
        let record = move |fleet: &Fleet| fleet.record_erasure(&ids);
        let result = fleet.off_core(core.host(), RECORD_TIMEOUT, record).await;
        recorded = result.unwrap_or_else(|timeout| Err(timeout.into()));
    }
    // The hooks are erased on this node even if the backup store has failed. That failure is returned at the end.
    erasures.events.erased().extend(&ids);
    let erased = erase::erase(core, &erasures.events, Arc::clone(&ids)).await?;
    bytes::request(core, erasures, &ids)
        .await
        .map_err(EraseError::from)?;
    Ok(recorded.map(|()| erased)?)
}
