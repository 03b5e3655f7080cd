//! What the counts and the uptime need to know about hooks that were lost with a host.
//!
//! A restore *loses* the hooks that are neither in its backup nor in the intake log. The counts of the hours since that
//! backup are then inexact. This file only judges whether that has probably happened; `ankusa-host-loss` reports the
//! loss. It does no I/O.

use ankusa_cores::Core;
use ankusa_runtime::metrics::Metric;
use serde::{Deserialize, Serialize};

use crate::Health;

/// How long after its last quarantined hook a node counts as still quarantining.
const QUARANTINING_MS: u64 = 10 * 60 * 1000;

/// How long `status` reports a loss. `AnkusaHooksMayBeLost` in alerts.yml has the same duration.
pub const WARNING_MS: u64 = 24 * 3600 * 1000;

/// Describes a restore that may have lost quarantined hooks. That happens in `dual` mode with a backup from before
/// 0.13.0, because those releases did not write quarantined hooks to the intake log.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QuarantineLoss {
    /// The time of the restored backup, in milliseconds since 1970.
    pub backup_ms: u64,
    /// The time of the restore, in milliseconds since 1970.
    pub restored_ms: u64,
    /// When the newest quarantined hook of the backup was received.
    #[serde(default)]
    pub newest_ms: Option<u64>,
}

/// Whether a node was still quarantining hooks when it was last seen, so that it has probably lost some.
pub fn was_quarantining(newest_ms: Option<u64>, seen_ms: u64) -> bool {
    newest_ms.is_some_and(|at_ms| seen_ms.saturating_sub(at_ms) < QUARANTINING_MS)
}

/// Whether the restore of this store has probably lost hooks. Runs on any core.
pub(crate) fn was_restore_lossy(core: &Core, health: &Health) -> bool {
    ankusa_wal::planted!(EveryRestoreIsLossy)
        || core.registry().total(Metric::PossibleLoss, 0) > 0
        || health
            .quarantine_loss
            .is_some_and(|loss| was_quarantining(loss.newest_ms, loss.backup_ms))
}
