//! Stores which gaps an operator has dealt with. Runs on core 0.
//!
//! A *gap* is a period in which an event may not have been stored. After the provider has sent those events again, the
//! operator *settles* it. A [`Settlement`] belongs to one source, and each of its [`Cover`]s selects some gaps. A gap's
//! *stamp* orders the gaps of a node by when they last grew, so that a settlement does not hide a gap that is recorded
//! later.
//!
//! Settlements are stored as settings. They are therefore in the backups, reach all nodes of a fleet, and also apply to
//! a node that has left.

use std::ops::Range;

use ankusa_commit::rows::table;
use ankusa_cores::Core;
use ankusa_runtime::gaps::{Cause, Gap};
use ankusa_runtime::names::SourceId;
use ankusa_wal::State;
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const PREFIX: &str = "settled/";
/// The limit on the settlements of one source. A further settlement replaces the oldest.
const SETTLEMENTS_MAX: usize = 200;
/// The most expired rows that one request deletes.
const EXPIRED_MAX: usize = 200;

/// A key, and its new value or `None` to delete it.
type Change = (String, Option<Value>);

/// The stored statement of an operator that some gaps of one source need no further action.
#[derive(Serialize, Deserialize)]
pub struct Settlement {
    /// The start of the period, in milliseconds since 1970. This field, `until_ms` and `node` are all that release
    /// 0.9.0 reads, and it applies them to every cause. Later releases use `covers` if it is set.
    pub from_ms: u64,
    /// The end of the period, in milliseconds since 1970. `expire` compares this time with its cutoff.
    pub until_ms: u64,
    /// Set if it applies to only one node of a fleet.
    pub node: Option<String>,
    /// What it covers. `None` if release 0.9.0 has written it.
    #[serde(default)]
    pub covers: Option<Vec<Cover>>,
}

/// The gaps that a settlement covers. A member that is `None` excludes no gap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cover {
    /// The start of the settled period, in milliseconds since 1970.
    pub from_ms: u64,
    /// The end of the settled period, which is not included.
    pub until_ms: u64,
    /// The node whose gaps are settled.
    pub node: Option<String>,
    /// The cause of the gaps that are settled.
    pub cause: Option<Cause>,
    /// The highest stamp among the gaps that the operator was shown. A gap that was recorded later has a higher stamp.
    pub stamp: Option<u64>,
}

impl Cover {
    fn applies_to(&self, gap: &Gap) -> bool {
        // A gap gets a higher stamp when it grows. If it now extends past the settled period, the cover still applies,
        // so that the part within that period stays settled.
        let was_listed = |stamp| gap.stamp.0 <= stamp || gap.until_ms > self.until_ms;
        self.cause.is_none_or(|cause| cause == gap.cause) && self.stamp.is_none_or(was_listed)
    }
}

/// The periods in which `covers` settle `gap`.
pub fn periods(covers: &[Cover], gap: &Gap) -> Vec<Range<u64>> {
    let own = covers.iter().filter(|cover| cover.applies_to(gap));
    own.map(|cover| cover.from_ms..cover.until_ms).collect()
}

impl Settlement {
    /// Returns the covers that apply to `node`. Without a fleet, `is_shared` is false and the node ID in a cover is
    /// ignored, because the node may have been renamed since.
    fn covers_on(self, node: &str, is_shared: bool) -> Vec<Cover> {
        let is_own = |id: &Option<String>| id.as_ref().is_none_or(|id| id == node);
        match self.covers {
            Some(mut covers) => {
                covers.retain(|cover| !is_shared || is_own(&cover.node));
                covers
            }
            None => Vec::from_iter(is_own(&self.node).then(|| Cover {
                from_ms: self.from_ms,
                until_ms: self.until_ms,
                ..Cover::default()
            })),
        }
    }
}

fn prefix_of(names: &SourceId) -> String {
    format!("{PREFIX}{}/{}/", names.tenant, names.source)
}

fn rows<'a>(state: &'a State, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let rows = state.table(table::SETTINGS).after(Some(prefix.as_bytes()));
    rows.take_while(|(key, _)| key.starts_with(prefix.as_bytes()))
        .filter_map(|(key, value)| Some((str::from_utf8(key).ok()?, value)))
}

/// What is settled for a source on the node with this ID.
pub fn covers(core: &Core, names: &SourceId, node: &str) -> Vec<Cover> {
    let Ok(home) = core.home() else {
        return Vec::new();
    };
    let is_shared = core.config().sharing.is_shared;
    let state = home.store.state();
    rows(&state, &prefix_of(names))
        .filter_map(|(_, value)| serde_json::from_slice::<Settlement>(value).ok())
        .flat_map(|own| own.covers_on(node, is_shared))
        .collect()
}

/// The changes that add a settlement. Its key depends on all of its content, so two nodes cannot write conflicting values.
pub fn add(state: &State, names: &SourceId, new: &Settlement) -> Vec<Change> {
    let prefix = prefix_of(names);
    let node = new.node.as_deref().unwrap_or_default();
    let hash = digest(&SHA256, json!(new.covers).to_string().as_bytes());
    let hash = hex::encode(&hash.as_ref()[..8]);
    let key = format!("{prefix}{:015}-{}-{node}-{hash}", new.until_ms, new.from_ms);
    let others = || rows(state, &prefix).filter(|(own, _)| *own != key);
    let oldest = others().take((others().count() + 1).saturating_sub(SETTLEMENTS_MAX));
    let mut changes = Vec::from_iter(oldest.map(|(key, _)| (key.to_owned(), None)));
    changes.push((key, Some(json!(new))));
    changes
}

/// The changes that delete settlements from before `cutoff_ms`.
pub fn expire(state: &State, cutoff_ms: u64) -> Vec<Change> {
    let cutoff = format!("{cutoff_ms:015}");
    let expired =
        rows(state, PREFIX).filter(|(key, _)| key.rsplit('/').next() < Some(cutoff.as_str()));
    expired
        .take(EXPIRED_MAX)
        .map(|(key, _)| (key.to_owned(), None))
        .collect()
}

#[cfg(test)]
mod tests {
    use ankusa_runtime::gaps::Record;

    use super::*;

    fn settles(row: &str, node: &str, gap: &Gap) -> serde_json::Result<bool> {
        let covers = serde_json::from_str::<Settlement>(row)?.covers_on(node, true);
        Ok(!periods(&covers, gap).is_empty())
    }

    #[test]
    fn a_settlement_covers_only_its_node_and_cause_and_nothing_recorded_later()
    -> serde_json::Result<()> {
        const OLD: &str = r#"{"from_ms":0,"until_ms":9000,"node":null}"#;
        const NEW: &str = r#"{"from_ms":0,"until_ms":9000,"node":null,
            "covers":[{"from_ms":0,"until_ms":9000,"node":"a","cause":"stop","stamp":9000}]}"#;
        let mut record = Record::default();
        record.add(None, Gap::new(Cause::Crash, 10..20));
        record.add(None, Gap::new(Cause::Stop, 8000..9000));
        // The clock has gone back.
        record.add(None, Gap::new(Cause::Stop, 50..60));
        let stored: Record = serde_json::from_value(json!(record))?;
        for (gap, expected) in stored.of_node().zip([false, false, true]) {
            assert_eq!(settles(NEW, "a", &gap)?, expected, "{gap:?}");
            assert!(!settles(NEW, "b", &gap)?);
            assert!(settles(OLD, "b", &gap)?);
        }
        Ok(())
    }
}
