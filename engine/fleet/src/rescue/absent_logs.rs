//! Finds and trims the intake logs of absent nodes in `backup.store`, which may hold erased hooks.
//!
//! An erasure cannot reach the log of a node that does not run, so the operator is told of it. After a rescue, the
//! rescuer normally *watches* that log for two days before it deletes the copied records. Once a hook has been erased,
//! it deletes them as soon as every backup has the copies. The functions block, so they must not run on a core.

use ankusa_recovery::backup::catalog;
use ankusa_runtime::states::PeerState;

use super::record::Record;
use super::{RescueError, has_records};
use crate::registry::Node;
use crate::{Fleet, retire};

/// Returns a message that names an absent node whose log has hooks or cannot be read. `None` if there is no such node.
pub fn find(fleet: &Fleet) -> Option<String> {
    let own = fleet.node.intake.as_ref()?.adapter.bucket()?;
    let has_hooks = |id: &str| -> Result<bool, RescueError> {
        let log = own.of_node(id);
        let bounds = log.prefix().bounds()?;
        has_records(&fleet.system, &log, id, 0, bounds.earliest..bounds.head)
    };
    for (id, node) in fleet.registry.view().iter() {
        let is_absent = *id != fleet.id && node.state() != PeerState::Live && !node.has_left();
        let has_log = node.intake_log() == fleet.intake_log().as_ref();
        if is_absent && has_log && has_hooks(id).unwrap_or(true) {
            return Some(format!(
                "the intake log of node {id} stays until that node runs again, or is rescued and retired"
            ));
        }
    }
    None
}

/// Deletes the copied records from the log of a retired node, once any hook has been erased. This does not wait for the
/// end of the two days for which the rescuer watches that log.
pub(super) fn trim(fleet: &Fleet, id: &str, node: &Node) {
    let is_due = node.state() == PeerState::Retired && !fleet.erasures.ids().is_empty();
    let is_safe = |record: &Record| record.faults.is_empty() && is_in_every_backup(fleet, record);
    if is_due && node.current_rescue().is_some_and(is_safe) {
        retire::remove_rescued_log(fleet, id, node);
    }
}

/// Whether every backup of the rescuer has the copies. Until then the log must stay, because a rescuer that is restored
/// from an older backup reads it again.
fn is_in_every_backup(fleet: &Fleet, record: &Record) -> bool {
    let Some(saved) = record.saved_in else {
        return record.copied == 0;
    };
    let place = fleet.place();
    let oldest = |store: usize| {
        let folder = place.folder(store, &record.rescuer);
        let number = catalog::numbers(&*folder).ok()?.pop()?;
        catalog::read(&*folder, &place.stores.key, number).ok()
    };
    (0..place.stores.list.len()).all(|store| {
        oldest(store).is_some_and(|backup| {
            backup.store.incarnation == saved.incarnation && backup.began_at_ms >= saved.began_at_ms
        })
    })
}
