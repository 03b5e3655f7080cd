//! The object `configuration` in a node's prefix, and the comparison of a node with it.
//!
//! The object is encrypted and signed. Its *bundle* has the configuration's files and secrets, which a new host needs.
//! A configuration is *shared* if the nodes of a fleet follow each other's changes, and the one with the highest number
//! is then the newest. The functions that take a [`Place`] block, so they must not run on a core.

use std::net::IpAddr;

use ankusa_config::snapshot::Snapshot;
use ankusa_runtime::text::time;
use serde::{Deserialize, Serialize};

use crate::place::{Place, SealedError};
use crate::registry::directory::Directory;

pub(super) const OBJECT: &str = "configuration";
/// The file that `ankusa config share` adds. The nodes that have it follow each other's configuration.
pub const FLEET_CERTIFICATE: &str = "ankusa.fleet-certificate";
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A node's configuration as it is kept in the backup store.
#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    /// The id of the node that stored it.
    pub node: String,
    /// Counts the changes. A node that adopts another node's configuration stores it under the same number.
    pub number: u64,
    pub(super) at_ms: u64,
    pub(super) release: String,
    /// The node's `admin.ip`.
    pub address: IpAddr,
    /// The settings, and the files and secrets if the node stores those too.
    pub snapshot: Snapshot,
}

/// Why the backup store has no configuration that a new host can use.
#[derive(Debug, thiserror::Error)]
pub enum FindError {
    /// The store with this description cannot be listed.
    #[error("cannot list {0}: {1}")]
    List(String, std::io::Error),
    /// An object cannot be read, verified or decrypted.
    #[error(transparent)]
    Object(#[from] SealedError),
    /// No prefix of the store with this description belongs to a node.
    #[error("{0} has no node. Check the bucket and the prefix, which is that of --dual")]
    NoNodes(String),
    /// The store has these nodes, and the operator must name one.
    #[error("the store has the nodes {0}. Choose one of them with --node-id")]
    Choose(String),
    /// This node has no stored configuration that includes its files.
    #[error(
        "node {0} has not stored its configuration. Run `ankusa config push` on its host, or copy its files"
    )]
    NotStored(String),
    /// No node was named, and no stored configuration is shared.
    #[error(
        "no node in the store shares its configuration. Run `sudo ankusa config share --address IP` on the first host"
    )]
    NotShared,
    /// This release stored the configuration. Its major or minor version is higher than that of the running one.
    #[error(
        "the configuration is from release {0}, and this is release {RELEASE}. Install the newer release"
    )]
    Newer(String),
}

/// Whether the nodes follow each other's changes of this configuration, because it has the [`FLEET_CERTIFICATE`].
pub fn is_shared(snapshot: &Snapshot) -> bool {
    snapshot
        .bundle
        .as_ref()
        .is_some_and(|bundle| bundle.files.contains_key(FLEET_CERTIFICATE))
}

impl std::fmt::Display for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "configuration {}, which node {} stored at {}",
            self.number,
            self.node,
            time(self.at_ms)
        )
    }
}

impl Record {
    /// Orders the stored configurations. If two nodes have stored the same number, the higher node ID wins.
    fn rank(&self) -> (u64, &str) {
        (self.number, &self.node)
    }

    /// Reads the stored configuration of `node`. `None` if it has none. Blocking.
    pub fn read(place: &Place, node: &str) -> Result<Option<Record>, SealedError> {
        Ok(place.read_sealed(node, OBJECT)?.map(|sealed| sealed.value))
    }

    /// The newest shared configuration of `nodes`. Blocking.
    pub(super) fn newest_shared<'a>(
        place: &Place,
        nodes: impl IntoIterator<Item = &'a String>,
    ) -> Result<Option<Record>, SealedError> {
        let mut records = Vec::new();
        for node in nodes {
            match Record::read(place, node) {
                // It belongs to another installation, or to a node that left before the key was changed.
                Err(error) if error.is_unknown_key() => {}
                record => records.extend(record?.filter(|record| is_shared(&record.snapshot))),
            }
        }
        Ok(records.into_iter().max_by(|a, b| a.rank().cmp(&b.rank())))
    }

    /// The configuration for a replacement of `node`, or for an additional host. Blocking.
    pub fn find(place: &Place, node: Option<&str>) -> Result<Record, FindError> {
        let record = match node {
            Some(node) => {
                match Record::read(place, node)?.filter(|own| own.snapshot.bundle.is_some()) {
                    Some(own) if is_shared(&own.snapshot) => {
                        Record::newest_shared(place, &nodes(place)?)?.unwrap_or(own)
                    }
                    own => own.ok_or_else(|| FindError::NotStored(node.into()))?,
                }
            }
            None => {
                let nodes = nodes(place)?;
                let wrong_key = || {
                    nodes
                        .iter()
                        .find_map(|node| Record::read(place, node).err())
                };
                Record::newest_shared(place, &nodes)?
                    .ok_or_else(|| wrong_key().map_or(FindError::NotShared, FindError::Object))?
            }
        };
        match is_newer(&record.release) {
            true => Err(FindError::Newer(record.release)),
            false => Ok(record),
        }
    }
}

/// The IDs that have a prefix in the store. Never empty. Blocking.
pub fn nodes(place: &Place) -> Result<Vec<String>, FindError> {
    let store = place.stores.describe();
    let mut nodes = Vec::new();
    for prefix in place
        .prefixes()
        .map_err(|error| FindError::List(store.clone(), error))?
    {
        let owner = place
            .objects(&prefix)
            .get(ankusa_recovery::backup::layout::OWNER);
        nodes.extend(owner.map_err(SealedError::from)?.map(|_| prefix));
    }
    match nodes.is_empty() {
        true => Err(FindError::NoNodes(store)),
        false => Ok(nodes),
    }
}

/// Whether the store has no trace of this node ID. A node in `dual` mode registers under its prefix before it accepts
/// a hook, and its heartbeats remain if that prefix is deleted.
pub fn is_unused(place: &Place, node: &str) -> Result<bool, FindError> {
    let prefixes = place
        .prefixes()
        .map_err(|error| FindError::List(place.stores.describe(), error))?;
    let members = Directory::of(place).list().map_err(SealedError::from)?;
    Ok(!prefixes.iter().any(|prefix| prefix == node) && !members.contains_key(node))
}

fn is_newer(release: &str) -> bool {
    let numbers =
        |text: &str| Vec::from_iter(text.split('.').take(2).map(|part| part.parse::<u64>().ok()));
    numbers(release) > numbers(RELEASE)
}

/// Returns the newest stored configuration, if this data directory has never run with it. `known` is the number of the
/// configuration that the directory last ran with, `own` is this node's record, and `shared` is the newest record of
/// the other nodes.
pub(super) fn unknown<'a>(
    known: u64,
    own: Option<&'a Record>,
    shared: Option<&'a Record>,
) -> Option<&'a Record> {
    let is_ahead = |other: &&Record| {
        own.is_none_or(|own| {
            other.rank() > own.rank() && !own.snapshot.differences(&other.snapshot).is_empty()
        })
    };
    shared
        .filter(is_ahead)
        .or(own.filter(|own| own.number > known))
}

/// The number under which a node that is not behind stores `snapshot`.
pub(super) fn next_number(
    snapshot: &Snapshot,
    known: u64,
    own: Option<&Record>,
    shared: Option<&Record>,
) -> u64 {
    match own
        .into_iter()
        .chain(shared)
        .max_by_key(|record| record.rank())
    {
        Some(newest) if newest.snapshot == *snapshot => newest.number,
        newest => newest.map_or(0, |newest| newest.number).max(known) + 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(node: &str, number: u64, days: u64) -> Record {
        let mut snapshot = Snapshot::default();
        snapshot.retention_days.insert("days".into(), days);
        Record {
            node: node.into(),
            number,
            at_ms: 0,
            release: RELEASE.into(),
            address: [127, 0, 0, 1].into(),
            snapshot,
        }
    }

    #[test]
    fn of_two_differing_nodes_exactly_one_is_behind() {
        let behind = |known, own, shared| unknown(known, own, shared).map(Record::rank);
        let first = record("a", 2, 7);
        let [follower, simultaneous, older] =
            [record("b", 2, 7), record("b", 2, 8), record("b", 1, 8)];
        assert_eq!(behind(0, Some(&first), None), Some((2, "a")));
        assert_eq!(behind(0, None, Some(&first)), Some((2, "a")));
        assert_eq!(behind(2, Some(&first), Some(&follower)), None);
        assert_eq!(behind(2, Some(&first), Some(&simultaneous)), Some((2, "b")));
        assert_eq!(behind(2, Some(&simultaneous), Some(&first)), None);
        assert_eq!(behind(2, Some(&first), Some(&older)), None);
        assert_eq!(behind(1, Some(&older), Some(&first)), Some((2, "a")));
    }

    #[test]
    fn a_copy_from_a_newer_release_is_refused() -> Result<(), Box<dyn std::error::Error>> {
        let dir = tempfile::tempdir()?;
        std::fs::create_dir(dir.path().join("a"))?;
        let yaml = format!(
            "backup: {{ signing_key: a-key-of-some-length, store: {{ type: local, root: {:?} }} }}",
            dir.path()
        );
        let place = Place::open(
            &Default::default(),
            &ankusa_config::testing::for_test(&yaml),
        )?;
        let mut stored = record("a", 1, 7);
        stored.snapshot.bundle = Some(Default::default());
        for (release, is_refused) in [(RELEASE, false), ("0.6.0", false), ("10.0.0", true)] {
            stored.release = release.into();
            place.write_sealed("a", OBJECT, &stored)?;
            assert_eq!(
                matches!(Record::find(&place, Some("a")), Err(FindError::Newer(_))),
                is_refused
            );
        }
        Ok(())
    }
}
