//! Copies the undelivered hooks of another node into this one.
//!
//! A rescue only copies. It writes nothing to the other node's backups or log, so a rescue of a node
//! that still runs causes repeated deliveries and nothing else. For the same reason the lease only
//! saves work: two nodes that both think they have it lose no hook.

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

#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot read the backups: {0}")]
    Backups(io::Error),
    #[error("the backup cannot be used: {0}")]
    Unusable(String),
    #[error(transparent)]
    Log(#[from] AskError),
    #[error("cannot use the scratch space in the data directory: {0}")]
    Scratch(io::Error),
    #[error("the scratch files need {}, which is more than half of the free disk space", size(*.0))]
    Space(u64),
    #[error("the rescuer is at half of {0}")]
    Limit(store::Limit),
    #[error("on the rescuer, {0}")]
    Shortage(#[from] ankusa_limits::budget::Shortage),
    #[error("cannot store a hook: {0}")]
    Wal(#[from] RowError),
    #[error("the store has reached its limit of sink names")]
    SinkNames,
    #[error(
        "cannot write the lost period to Redis, so resent events would be dropped as duplicates: {0}"
    )]
    Redis(#[from] ankusa_fleet_dedupe::FleetError),
    #[error("the rescuer cannot read the settings log")]
    Settings,
    #[error(transparent)]
    Timeout(#[from] Timeout),
    #[error("another node has taken over the rescue")]
    LeaseLost,
    #[error("the node is live again")]
    Returned,
    #[error("a node cannot rescue itself; run the command on another node")]
    OwnId,
    #[error("the backup store has no heartbeat, backup or intake log of that node")]
    UnknownNode,
    #[error("node {0} is already rescuing it")]
    Held(String),
}

/// What this node's thread knows about a rescue beyond the stored record.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    pub copied: u64,
    /// Why the rescue makes no progress or does not begin.
    pub paused: Option<String>,
}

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

    pub fn activity(&self, id: &str) -> Option<Activity> {
        lock(&self.activity).get(id).cloned()
    }

    fn report(&self, id: &str, copied: u64, paused: Option<String>) {
        lock(&self.activity).insert(id.into(), Activity { copied, paused });
    }
}

impl<'a> Lease<'a> {
    /// The lease as it will be once [`Lease::save`] has succeeded.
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
                // The operator follows the warning, and the resent events must not count as duplicates.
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

/// `backup` is a number and a start time.
fn own_backup(fleet: &Fleet, backup: Option<(u64, u64)>) -> Option<record::OwnBackup> {
    backup.map(|(number, began_at_ms)| record::OwnBackup {
        incarnation: fleet.node.keeper.facts().incarnation,
        number,
        began_at_ms,
    })
}
