//! Decides whether this process is *superseded*, which means that another one has the right to its node ID.
//!
//! The decision compares this process's store with the owner file in the node's *prefix*, its folder in the backup
//! store. A store is identified by its UUID, and each restore raises its *incarnation*. A plain copy of a data
//! directory keeps both, so it is noticed only when it takes the prefix from a process that has owned it. Pure.

use ankusa_recovery::backup::Owner;
use ankusa_wal::data_dir::StoreFacts;

use crate::DRAIN_THEN_RESTORE;

const TAKE_BACK: &str = "Only if the providers still send to this host, stop this node and run `ankusa take-over` instead. That keeps the hooks of both, and makes the other host refuse new ones";
const STOP: &str = "Stop this node when it has no waiting hooks; the other one also recovers them from the intake log";
const ONLY_COPY: &str = "This data directory may have the only copy of its hooks. Stop this node. To keep the hooks of both";

/// Why another process has the right to this node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Superseded {
    #[error("a store restored from this node's backup (incarnation {0})")]
    Restored(u32),
    #[error("a copy of this data directory that started later")]
    Copy,
    #[error("a different store")]
    OtherStore,
    #[error("another copy of this store")]
    InSecondary,
}

/// Returns why `owner`, which is another process, supersedes this one, or `None` if this process may take the
/// prefix. `has_backups` tells whether the prefix has a backup, and `was_owner` whether this process owned it
/// earlier.
pub(super) fn judge(
    store: &StoreFacts,
    owner: &Owner,
    has_backups: bool,
    was_owner: bool,
) -> Option<Superseded> {
    if owner.store != store.uuid {
        // A store that was lost before its first backup must not block its replacement.
        (has_backups || was_owner).then_some(Superseded::OtherStore)
    } else if owner.incarnation > store.incarnation {
        Some(Superseded::Restored(owner.incarnation))
    } else {
        (was_owner && owner.incarnation == store.incarnation).then_some(Superseded::Copy)
    }
}

impl Superseded {
    /// Returns the text for `/ready` and the log. `shares_log` is true if the other process can find all of this
    /// store's hooks in the intake log.
    pub(super) fn message(self, node: &str, prefix: &str, shares_log: bool) -> String {
        let is_same_store = self != Superseded::OtherStore;
        let step = match shares_log && is_same_store {
            true => format!("{STOP}. {TAKE_BACK}"),
            false => format!(
                "{ONLY_COPY}, {DRAIN_THEN_RESTORE}. Omit that last start if the other node still runs"
            ),
        };
        format!(
            "intake_superseded: {self} has taken over intake.node_id `{node}` and its backups in \
             {prefix}. This node answers 503 to new hooks. {step}"
        )
    }
}

#[cfg(test)]
mod tests {
    use ankusa_wal::data_dir::HexBytes;

    use super::*;

    #[test]
    fn only_a_later_owner_or_another_store_with_backups_supersedes() {
        let store = StoreFacts {
            incarnation: 2,
            ..StoreFacts::fresh(1)
        };
        for (uuid, incarnation, has_backups, was_owner, expected) in [
            (0, 2, true, false, None),
            (0, 1, true, false, None),
            (0, 1, true, true, None),
            (0, 2, true, true, Some(Superseded::Copy)),
            (0, 3, true, false, Some(Superseded::Restored(3))),
            (1, 1, false, false, None),
            (1, 1, false, true, Some(Superseded::OtherStore)),
            (1, 1, true, false, Some(Superseded::OtherStore)),
        ] {
            let owner = Owner {
                format: 1,
                node: "a".into(),
                store: HexBytes([uuid; 16]),
                incarnation,
                writer: "other".into(),
                since_ms: 0,
            };
            assert_eq!(
                judge(&store, &owner, has_backups, was_owner),
                expected,
                "{owner:?}"
            );
        }
    }
}
