//! The failpoints of the dual commit, recovery, backup and restore, and how the drill reaches each.
//!
//! As in [`crate::kill::points`], a failpoint that is in neither table fails a test, and one that is not
//! reached fails the drill.

use crate::kill::points::times;

/// The scenario that reaches a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Normal load.
    Load,
    /// Load while the log briefly refuses records.
    Refused,
    /// Load with repeated backups.
    Backup,
    /// A startup on the existing store.
    Boot,
    /// A startup without a data directory, from the log alone.
    Lost,
    /// `ankusa restore` into an empty data directory.
    Restore,
    /// `ankusa recover` on a store that was just restored.
    Recover,
    /// `ankusa recover` on a store whose acked hooks are damaged.
    Heal,
    /// The log is recreated under a serving node. This runs last, because it destroys the log's records.
    Anew,
}

/// One failpoint.
#[derive(Clone, Copy, Debug)]
pub struct DualPoint {
    /// The failpoint's name in the code.
    pub name: &'static str,
    /// The scenario that reaches it.
    pub way: Way,
    /// The process dies on a random pass through the failpoint, from the first up to this one.
    pub count_max: u64,
}

impl DualPoint {
    /// The `count_max` for a node with this many cores.
    pub fn count_max(&self, cores: usize) -> u64 {
        times(self.count_max, cores)
    }
}

const fn at(name: &'static str, way: Way, count_max: u64) -> DualPoint {
    DualPoint {
        name,
        way,
        count_max,
    }
}

/// All failpoints. One name may be listed with several scenarios.
pub const POINTS: &[DualPoint] = &[
    // Publishing a group to the log.
    at("dual.published", Way::Load, 300),
    at("dual.answered", Way::Load, 300),
    at("dual.marks_due", Way::Load, 3),
    // A carried hook.
    at("dual.carried", Way::Refused, 3),
    at("dual.republished", Way::Refused, 2),
    at("dual.completed", Way::Refused, 3),
    // Recovery, at startup and offline.
    at("recover.identified", Way::Boot, 1),
    at("recover.verified", Way::Boot, 1),
    at("recover.stamped", Way::Boot, 1),
    at("recover.replayed", Way::Boot, 1),
    at("recover.ended", Way::Boot, 1),
    at("recover.republished", Way::Boot, 1),
    at("recover.done", Way::Boot, 1),
    at("recover.stamped", Way::Lost, 1),
    at("recover.read", Way::Lost, 3),
    at("recover.applied", Way::Lost, 3),
    at("recover.ended", Way::Lost, 1),
    at("recover.republished", Way::Lost, 1),
    at("recover.identified", Way::Recover, 1),
    at("recover.stamped", Way::Recover, 1),
    at("recover.read", Way::Recover, 1),
    at("recover.applied", Way::Recover, 1),
    at("recover.ended", Way::Recover, 1),
    at("recover.done", Way::Recover, 1),
    // Repairing a damaged shard from the log.
    at("heal.noted", Way::Heal, 1),
    at("repair.copied", Way::Heal, 1),
    at("repair.replaced", Way::Heal, 1),
    at("heal.repaired", Way::Heal, 1),
    at("recover.applied", Way::Heal, 1),
    at("recover.ended", Way::Heal, 1),
    // A backup.
    at("backup.pinned", Way::Backup, 2),
    at("backup.object_written", Way::Backup, 3),
    at("backup.object_named", Way::Backup, 3),
    at("backup.manifest_written", Way::Backup, 2),
    at("backup.manifest_named", Way::Backup, 2),
    at("backup.manifests_removed", Way::Backup, 2),
    at("backup.pruned", Way::Backup, 2),
    // A restore.
    at("restore.begun", Way::Restore, 1),
    at("restore.file_written", Way::Restore, 2),
    at("restore.unpacked", Way::Restore, 1),
    at("restore.shard_stamped", Way::Restore, 2),
    at("restore.facts_written", Way::Restore, 1),
    at("restore.finished", Way::Restore, 1),
    // A recreated log.
    at("dual.log_forgotten", Way::Anew, 2),
    at("dual.published_again", Way::Anew, 2),
];
