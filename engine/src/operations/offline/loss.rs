//! Records the lost period of `ankusa recover`.
//!
//! A run that has passed a gap cannot find it again. The period is therefore recorded before the
//! run, and withdrawn if the run completes without a loss. Blocking; runs offline.

use std::path::Path;
use std::rc::Rc;

use ankusa_recovery::Summary;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::{Disk, State};
use serde_json::Value;

use crate::host_loss::lost_periods::{Loss, LostPeriods, WriteError};
use crate::shard::Shard;

pub(super) struct PossibleLoss<'a> {
    dir: &'a Path,
    /// The file before this run, if the run may still turn out to lose nothing.
    previous: Option<LostPeriods>,
}

impl<'a> PossibleLoss<'a> {
    pub(super) fn record<D: Disk>(
        dir: &'a Path,
        origin: StoreOrigin,
        shards: &[Rc<Shard<D>>],
        allow_gap: bool,
        is_repair: bool,
    ) -> Result<Self, WriteError> {
        let previous = (allow_gap && !is_repair).then(|| LostPeriods::read(dir));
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

    /// Withdraws the period if the run passed no gap and discarded no hook of a newer release.
    pub(super) fn settle(self, summary: &Summary) -> Result<(), WriteError> {
        let is_complete = summary.gap.is_none() && summary.newer + summary.counts.held == 0;
        match self.previous {
            Some(previous) if is_complete => previous.write(self.dir),
            _ => Ok(()),
        }
    }
}

/// When the last restored backup began, according to the audit trail.
fn backup_time(state: &State) -> Option<u64> {
    let rows = state.meta().audit_before(u64::MAX);
    let mut records = rows.filter_map(|row| serde_json::from_slice::<Value>(&row.body).ok());
    records.find(|record| record["action"] == "backup.restore")?["detail"]["backup_began_at"]
        .as_u64()
}
