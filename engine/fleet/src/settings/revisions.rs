//! Remembers the last revision of deleted sources, so that a source that is created again does not repeat one. A client
//! that has read the deleted source could otherwise overwrite the new one. Runs on core 0.
//!
//! The record of a deletion is a setting, so it reaches every node of a fleet.

use ankusa_commit::rows::table;
use ankusa_config::managed::{ManagedSource, key};
use ankusa_cores::Core;
use ankusa_wal::{Host, State};
use serde::{Deserialize, Serialize};

use super::DELETED_SOURCE;
use super::log::Change;

/// The number of deletions that are remembered. A further one replaces the oldest.
const DELETIONS_MAX: usize = 1000;

/// The stored record of a deletion.
#[derive(Default, Deserialize, Serialize)]
struct Deletion {
    revision: u64,
    at_ms: u64,
    /// An import compares only this member, so two records of the same source are no conflict.
    settings: (),
}

impl Deletion {
    fn parse(row: &[u8]) -> Deletion {
        serde_json::from_slice(row).unwrap_or_default()
    }
}

fn key_of(tenant: &str, name: &str) -> String {
    format!("{DELETED_SOURCE}{}", key(tenant, name))
}

/// The last revision of a deleted source of this name.
fn last_revision(state: &State, tenant: &str, name: &str) -> Option<u64> {
    let row = state
        .table(table::SETTINGS)
        .get(key_of(tenant, name).as_bytes())?;
    Some(Deletion::parse(row).revision)
}

/// The revision of a source that is created now.
pub fn first(core: &Core, tenant: &str, name: &str) -> u64 {
    let home = core.home().ok();
    let last = home.and_then(|home| last_revision(&home.store.state(), tenant, name));
    last.unwrap_or(0) + 1
}

/// The changes that record the deletion of `source`.
pub(crate) fn record_deletion(core: &Core, source: &ManagedSource) -> Vec<Change> {
    let deletion = Deletion {
        revision: source.revision,
        at_ms: core.host().wall_ms(),
        settings: (),
    };
    let own = key_of(source.tenant(), source.name());
    let outdated = core
        .home()
        .ok()
        .map(|home| beyond_limit(&home.store.state()));
    let mut changes = Vec::from_iter(outdated.into_iter().flatten().map(|key| (key, None)));
    changes.retain(|(key, _)| *key != own);
    changes.push((own, serde_json::to_value(deletion).ok()));
    changes
}

/// The change that deletes the record of an earlier source with the name of `source`, if there is one.
pub(crate) fn forget_deletion(core: &Core, source: &ManagedSource) -> Option<Change> {
    let (tenant, name) = (source.tenant(), source.name());
    last_revision(&core.home().ok()?.store.state(), tenant, name)?;
    Some((key_of(tenant, name), None))
}

/// The keys of the oldest records that must go to make room for a new one. There are at most two, so that a change
/// stays small.
fn beyond_limit(state: &State) -> Vec<String> {
    let prefix = DELETED_SOURCE.as_bytes();
    let rows = state.table(table::SETTINGS).after(Some(prefix));
    let rows = rows.take_while(|(key, _)| key.starts_with(prefix));
    let mut records = Vec::from_iter(rows.map(|(key, row)| (Deletion::parse(row).at_ms, key)));
    records.sort_unstable();
    records.truncate((records.len() + 1).saturating_sub(DELETIONS_MAX).min(2));
    Vec::from_iter(
        records
            .iter()
            .map(|(_, key)| String::from_utf8_lossy(key).into_owned()),
    )
}
