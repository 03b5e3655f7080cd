//! Records the period in which `ankusa recover` may lose hooks, so that the status and the report can show it. Blocks;
//! runs while the node is stopped.
//!
//! A *gap* is a range of records that the store needs and the intake log no longer has. Once a run has continued past a
//! gap, no later run can detect it. The period is therefore recorded before the run, and withdrawn if the run completes
//! without a loss. The repair of a damaged shard loses nothing if there is a backup and the log has every record since
//! that backup.

use std::path::Path;
use std::rc::Rc;

use ankusa_backup::log_trim::first_needed;
use ankusa_cores::shard::Shard;
use ankusa_health::QuarantineLoss;
use ankusa_host_loss::lost_periods::{Loss, LostPeriods, WriteError, newest_quarantined_ms};
use ankusa_intake::{From, IntakeLog, ReplayRequest, gap_start};
use ankusa_recovery::backup::Manifest;
use ankusa_recovery::{Options, Summary};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{Disk, State};
use serde_json::Value;

pub(super) struct PossibleLoss<'a> {
    dir: &'a Path,
    /// The recorded periods from before this run, which `settle` writes back. `None` if there is nothing to
    /// withdraw, or if the period must stay.
    previous: Option<LostPeriods>,
}

impl<'a> PossibleLoss<'a> {
    /// Records the period if the run may pass a gap or is a repair. `is_covered` says that every damaged shard has a
    /// complete backup; otherwise the period is never withdrawn.
    pub(super) fn record<D: Disk>(
        dir: &'a Path,
        origin: StoreOrigin,
        shards: &[Rc<Shard<D>>],
        allow_gap: bool,
        is_repair: bool,
        is_covered: bool,
    ) -> Result<Self, WriteError> {
        let previous = ((allow_gap || is_repair) && is_covered).then(|| LostPeriods::read(dir));
        let mut loss = Loss::default();
        if origin == StoreOrigin::Restored && !is_repair {
            loss.backup_ms = (shards.first()).and_then(|shard| backup_time(&shard.store.state()));
            for shard in shards {
                loss.add_quarantine(&shard.store.state());
            }
        }
        if allow_gap || is_repair {
            LostPeriods::record(dir, loss)?;
        }
        Ok(PossibleLoss { dir, previous })
    }

    /// Withdraws the period if the run passed no gap, and skipped no log record because a newer release had written it.
    pub(super) fn settle(self, summary: &Summary) -> Result<(), WriteError> {
        let is_complete = summary.gap.is_none() && summary.newer + summary.counts.held == 0;
        match self.previous {
            Some(previous) if is_complete => previous.write(self.dir),
            _ => Ok(()),
        }
    }
}

/// Whether the log has every record that follows a backup. An error counts as a gap.
pub(super) async fn log_continues(
    log: &dyn IntakeLog,
    options: &Options,
    backup: &Manifest,
) -> bool {
    let read = async {
        let identity = log.verify(options.expected).await.ok()?.identity;
        (backup.store.intake_log.as_ref() == Some(&identity)).then_some(())?;
        let mut replay = log.replay(ReplayRequest {
            node: options.node.clone(),
            partition: backup.store.intake_partition?,
            from: From::Position(first_needed(backup, &identity)),
            below: None,
            chunk_records: options.chunk_records,
            chunk_bytes: options.chunk_bytes,
            is_urgent: false,
        });
        while let Some(chunk) = replay.next().await {
            chunk
                .ok()
                .filter(|chunk| gap_start(chunk).is_none() && chunk.malformed.is_empty())?;
        }
        Some(())
    };
    read.await.is_some()
}

/// Records that the hooks which were quarantined after a backup may be lost. The release that took the backup did not
/// write quarantined hooks to the intake log.
pub(super) fn record_quarantine<D: Disk>(
    dir: &Path,
    shards: &[Rc<Shard<D>>],
    backup_ms: u64,
    now_ms: u64,
) -> Result<(), WriteError> {
    let mut file = LostPeriods::read(dir);
    let newest = shards
        .iter()
        .filter_map(|shard| newest_quarantined_ms(&shard.store.state()));
    file.quarantine = Some(QuarantineLoss {
        backup_ms,
        restored_ms: now_ms,
        newest_ms: newest.max(),
    });
    file.write(dir)
}

/// When the last restored backup began, according to the audit trail.
fn backup_time(state: &State) -> Option<u64> {
    let rows = state.meta().audit_before(u64::MAX);
    let mut records = rows.filter_map(|row| serde_json::from_slice::<Value>(&row.body).ok());
    records.find(|record| record["action"] == "backup.restore")?["detail"]["backup_began_at"]
        .as_u64()
}
