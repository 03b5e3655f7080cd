//! Tells what can keep a copy of an erased body after the node has removed its own.

use ankusa_cores::Core;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::states::PeerState;

use crate::erasure::Erasures;

/// Describes the features of a bucket that can keep a deleted object. `key` is the store's configuration key. Soft
/// delete is always named for Google Cloud Storage and Azure, because it is their default and the node may lack the
/// permission to read the setting.
fn kept_by_store(store: &dyn BackupStore, key: &str) -> impl Iterator<Item = String> + use<> {
    let url = store.describe();
    let may_soft_delete = url.starts_with("gs://") || url.starts_with("az://");
    let versions = store
        .keeps_versions()
        .then(|| format!("the versioning of {key}"));
    let deleted = may_soft_delete
        .then(|| format!("the soft delete of {key}, usually for 7 more days, unless it is off"));
    versions.into_iter().chain(deleted)
}

/// The settings and stores that can keep a copy for a time that the node does not limit. Sends no request.
pub fn kept_by(core: &Core, erasures: &Erasures) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(store) = erasures.events.archive().store() {
        found.extend(kept_by_store(&*store.get(), "archive.store"));
    }
    if let Some(intake) = core.intake()
        && intake.adapter.bucket().is_none()
    {
        found.push("the intake log, until the brokers' retention ends".into());
    }
    if let Some(fleet) = erasures.membership.get() {
        for store in &fleet.place().stores.list {
            found.extend(kept_by_store(&*store.objects, store.role.key()));
        }
        let view = fleet.registry.view();
        let mut others = view.iter().filter(|(id, _)| **id != fleet.id);
        if others.any(|(_, node)| node.state() != PeerState::Live) {
            found.push("the disks and backups of absent nodes, until you delete them".into());
        }
    }
    found
}
