//! The periods whose gaps an operator has dealt with. They are settings, so they are in the backups, reach all nodes
//! of a fleet, and also apply to a node that has left. Runs on core 0.

use std::ops::Range;

use ankusa_wal::State;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::commit::rows::table;
use crate::cores::Core;
use crate::platform::names::SourceId;

const PREFIX: &str = "settled/";
/// A further settlement of a source replaces its oldest.
const SETTLEMENTS_MAX: usize = 200;
/// The expired rows that one request deletes.
const EXPIRED_MAX: usize = 200;

/// A key, and its new value or `None` to delete it.
type Change = (String, Option<Value>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Settlement {
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
    /// Set if it applies to only one node of a fleet.
    pub(crate) node: Option<String>,
}

fn prefix_of(names: &SourceId) -> String {
    format!("{PREFIX}{}/{}/", names.tenant, names.source)
}

fn rows<'a>(state: &'a State, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let rows = state.table(table::SETTINGS).after(Some(prefix.as_bytes()));
    rows.take_while(|(key, _)| key.starts_with(prefix.as_bytes()))
        .filter_map(|(key, value)| Some((str::from_utf8(key).ok()?, value)))
}

/// The settled periods of a source on the node with this ID.
pub(crate) fn periods(core: &Core, names: &SourceId, node: &str) -> Vec<Range<u64>> {
    let Ok(home) = core.home() else {
        return Vec::new();
    };
    let state = home.store.state();
    rows(&state, &prefix_of(names))
        .filter_map(|(_, value)| serde_json::from_slice::<Settlement>(value).ok())
        .filter(|own| own.node.as_ref().is_none_or(|id| id == node))
        .map(|own| own.from_ms..own.until_ms)
        .collect()
}

/// The changes that add a settlement. Its key has all of its content, so two nodes cannot write conflicting values.
pub(crate) fn add(state: &State, names: &SourceId, new: &Settlement) -> Vec<Change> {
    let prefix = prefix_of(names);
    let node = new.node.as_deref().unwrap_or_default();
    let key = format!("{prefix}{:015}-{}-{node}", new.until_ms, new.from_ms);
    let others = || rows(state, &prefix).filter(|(own, _)| *own != key);
    let oldest = others().take((others().count() + 1).saturating_sub(SETTLEMENTS_MAX));
    let mut changes = Vec::from_iter(oldest.map(|(key, _)| (key.to_owned(), None)));
    changes.push((key, Some(json!(new))));
    changes
}

/// The changes that delete settlements from before `cutoff_ms`.
pub(crate) fn expire(state: &State, cutoff_ms: u64) -> Vec<Change> {
    let cutoff = format!("{cutoff_ms:015}");
    let expired =
        rows(state, PREFIX).filter(|(key, _)| key.rsplit('/').next() < Some(cutoff.as_str()));
    expired
        .take(EXPIRED_MAX)
        .map(|(key, _)| (key.to_owned(), None))
        .collect()
}
