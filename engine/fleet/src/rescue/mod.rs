//! A *rescue* copies the undelivered hooks of another node into this one, from that node's backup and intake log.
//!
//! Its state is a numbered *record* in the backup store. The node that has created the newest record holds the *lease*,
//! the right to continue. The thread `fleet-rescue` decides when to rescue (`worker`), reads the hooks (`pass`), and
//! stores the copies (`writer`).
//!
//! A rescue only copies. It writes nothing to the other node's backups or log, so a rescue of a node that still runs
//! causes repeated deliveries and nothing else. For the same reason the lease only saves work: two nodes that both
//! think they have it lose no hook.

pub mod absent_logs;
mod held;
mod own_backup;
mod pass;
mod progress;
pub(crate) mod record;
mod router;
mod scratch;
mod signs;
mod sorter;
mod store;
mod worker;
mod writer;

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use ankusa_commit::rows::RowError;
use ankusa_host_loss::lost_periods::{self, Loss};
use ankusa_intake::AskError;
use ankusa_ring::lock;
use ankusa_runtime::objects::StoreError;
use ankusa_runtime::states::PeerState;
use ankusa_runtime::system::Signal;
use ankusa_runtime::text::size;

use self::record::Record;
use super::registry::Node;
use super::registry::directory::Directory;
use super::{Fleet, Timeout};

pub use own_backup::BackupHooks;
pub use record::Stage;
pub(super) use signs::has_records;
pub(super) use worker::run;

/// Why a rescue cannot begin or continue. The *rescuer* is the node that copies the hooks.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    /// A request for the fleet's objects failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The backups of the rescued node cannot be listed or downloaded.
    #[error("cannot read the backups: {0}")]
    Backups(io::Error),
    /// The backup is invalid or damaged, for this reason.
    #[error("the backup cannot be used: {0}")]
    Unusable(String),
    /// The intake log cannot be read.
    #[error(transparent)]
    Log(#[from] AskError),
    /// The downloaded files cannot be written or read.
    #[error("cannot use the scratch space in the data directory: {0}")]
    Scratch(io::Error),
    /// The download needs this many bytes, which the disk cannot spare.
    #[error("the scratch files need {}, which is more than half of the free disk space", size(*.0))]
    Space(u64),
    /// The rescuer keeps the other half of this limit for the hooks that it receives itself.
    #[error("the rescuer is at half of {0}")]
    Limit(store::Limit),
    /// The rescuer is short of disk space or memory.
    #[error("on the rescuer, {0}")]
    Shortage(#[from] ankusa_limits::budget::Shortage),
    /// A shard of the rescuer could not commit the copies.
    #[error("cannot store a hook: {0}")]
    Wal(#[from] RowError),
    /// The rescuer has no free number for a sink of the copied hooks.
    #[error("the store has reached its limit of sink names")]
    SinkNames,
    /// Redis could not be told that the dedupe keys of possibly lost hooks are invalid.
    #[error(
        "cannot write the lost period to Redis, so resent events would be dropped as duplicates: {0}"
    )]
    Redis(#[from] ankusa_fleet_dedupe::FleetError),
    /// The rescuer may not know the current managed sources.
    #[error("the rescuer cannot read the settings log")]
    Settings,
    /// A core of the rescuer did not answer in time.
    #[error(transparent)]
    Timeout(#[from] Timeout),
    /// Another node has written the next rescue record first.
    #[error("another node has taken over the rescue")]
    LeaseLost,
    /// The node that was being rescued has shown that it runs.
    #[error("the node is live again")]
    Returned,
    /// The request names the node that received it.
    #[error("a node cannot rescue itself; run the command on another node")]
    OwnId,
    /// The request names a node of which the store has no trace.
    #[error("the backup store has no heartbeat, backup or intake log of that node")]
    UnknownNode,
    /// This live node has the lease, and has not paused.
    #[error("node {0} is already rescuing it")]
    Held(String),
}

/// What this node's thread knows about a rescue beyond the stored record.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// The number of hooks that have been copied, which can be ahead of the stored record.
    pub copied: u64,
    /// Why the rescue makes no progress or does not begin.
    pub paused: Option<String>,
}

/// The handle of the `fleet-rescue` thread.
#[derive(Default)]
pub struct Service {
    wake: Signal,
    activity: Mutex<BTreeMap<String, Activity>>,
    pub(super) unsaved_counts: super::counts::Unsaved,
}

/// The right to write the next record of a rescue.
struct Lease<'a> {
    fleet: &'a Fleet,
    id: String,
    number: u64,
    record: Record,
}

impl Service {
    pub(super) fn wake(&self) {
        self.wake.set();
    }

    /// The latest report of this node's thread about the rescue of the node `id`, if it has one.
    pub fn activity(&self, id: &str) -> Option<Activity> {
        lock(&self.activity).get(id).cloned()
    }

    fn report(&self, id: &str, copied: u64, paused: Option<String>) {
        lock(&self.activity).insert(id.into(), Activity { copied, paused });
    }
}

impl<'a> Lease<'a> {
    /// Prepares the lease that follows the node's newest record. This node holds it only once [`Lease::save`] has
    /// succeeded.
    fn after(fleet: &'a Fleet, id: &str, node: &Node) -> Lease<'a> {
        let mut record = node.rescue.clone().unwrap_or_default();
        record.holder.clone_from(&fleet.id);
        Lease {
            fleet,
            id: id.into(),
            number: node.rescue_number,
            record,
        }
    }

    fn save(&mut self) -> Result<(), RescueError> {
        let place = self.fleet.place();
        if !Directory::of(&place).append_rescue(&self.id, self.number, &self.record)? {
            return Err(RescueError::LeaseLost);
        }
        self.number += 1;
        Ok(())
    }

    fn start(&mut self, is_automatic: bool) -> Result<(), RescueError> {
        let record = &mut self.record;
        record.rescuer.clone_from(&record.holder);
        (record.stage, record.is_automatic, record.paused) = (Stage::Running, is_automatic, None);
        self.save()
    }
}

/// Makes this node rescue `id`. With `allow_gap`, accepts the faults and warnings of a rescue that has ended.
/// Blocking.
pub fn request(fleet: &Fleet, id: &str, allow_gap: bool) -> Result<(), RescueError> {
    if id == fleet.id {
        return Err(RescueError::OwnId);
    }
    let view = fleet.registry.refresh(fleet, false)?;
    let node = view.get(id).cloned().unwrap_or_default();
    let backups = (fleet.place().backup_numbers(id)).map_err(RescueError::Backups)?;
    if node.beat == 0
        && backups.iter().flatten().all(|number| *number == 0)
        && !fleet
            .place()
            .knows_log_of(id)
            .map_err(RescueError::Backups)?
    {
        return Err(RescueError::UnknownNode);
    }
    let mut lease = Lease::after(fleet, id, &node);
    let is_live = |id: &str| view.get(id).is_some_and(|n| n.state() == PeerState::Live);
    match node.current_rescue() {
        Some(record) if record.stage == Stage::Running && record.holder == fleet.id => {}
        Some(record)
            if record.stage == Stage::Running
                && record.paused.is_none()
                && fleet.is_shared
                && is_live(&record.holder) =>
        {
            return Err(RescueError::Held(record.holder.clone()));
        }
        Some(record) if record.stage == Stage::Complete && allow_gap => {
            lease.record.is_gap_allowed = true;
            lease.save()?;
        }
        _ => {
            if let Some(stop_ms) = node
                .current_rescue()
                .filter(|record| record.stage == Stage::Complete)
                .and_then(Record::trusted_stop_ms)
            {
                // A repeated request means that the node may have run after its clean stop, so the providers will
                // resend events. Their dedupe keys are declared lost, or those events would be dropped as duplicates.
                let loss = Loss {
                    backup_ms: Some(stop_ms),
                    oldest_quarantined: None,
                };
                lost_periods::publish_of_peer(&fleet.system, &fleet.config(), id, loss)?;
            }
            // Another node, or this one after a repair, may be able to read what was missing.
            if !lease.record.faults.is_empty() && !lease.record.is_gap_allowed {
                lease.record.cursor = Default::default();
            }
            lease.start(false)?;
        }
    }
    fleet.registry.refresh(fleet, false)?;
    fleet.rescues.wake();
    Ok(())
}

/// Identifies a backup of this node for a rescue record. `backup` is its number and its start time.
fn own_backup(fleet: &Fleet, backup: Option<(u64, u64)>) -> Option<record::OwnBackup> {
    backup.map(|(number, began_at_ms)| record::OwnBackup {
        incarnation: fleet.node.keeper.facts().incarnation,
        number,
        began_at_ms,
    })
}
