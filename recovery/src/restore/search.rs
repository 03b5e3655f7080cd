//! Finds the backups of a node and decides the order in which a restore tries them.
//!
//! A node writes below `intake.node_id` in dual mode and below `node.name` in disk mode, so after a
//! mode switch its backups are in two prefixes. [`scan`] reads the prefixes that may be the node's
//! and blocks. [`select`] and [`order`] are pure.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};

use ankusa_wal::data_dir::HexBytes;

use crate::backup::folder::read_small;
use crate::backup::layout::{NODE_NAME, OWNER, OWNER_BYTES_MAX};
use crate::backup::{CatalogError, Folder, Manifest, Owner, SigningKey, catalog};
use crate::objects::BackupStore;

/// The names under which a node may have written backups.
#[derive(Clone, Debug)]
pub struct NodeNames {
    /// The prefix that the node writes to in its current mode.
    pub prefix: String,
    /// `node.name`.
    pub name: String,
    /// `intake.node_id`, if it is set. It may be set in disk mode too.
    pub node_id: Option<String>,
}

/// One prefix in one backup store.
#[derive(Debug)]
pub struct Found {
    /// The index of the backup store. A lower index is preferred.
    pub store: usize,
    /// The name of the prefix.
    pub prefix: String,
    /// Whether the prefix matches a configured name, and not only the uuid in another prefix.
    is_named: bool,
    owner: Option<Owner>,
    /// Backup numbers, newest first.
    backups: VecDeque<(u64, State)>,
}

/// A backup that a restore can try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The index of the backup store.
    pub store: usize,
    /// The name of the prefix.
    pub prefix: String,
    /// The number of the backup in that prefix.
    pub number: u64,
}

/// The names of the node match the backups of more than one data store.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "backup_ambiguous: the prefixes {} hold backups of different stores, and each matches this node. \
     Give every node its own node.name, or set intake.node_id to the prefix to restore",
    .0.join(", ")
)]
pub struct Ambiguous(Vec<String>);

#[derive(Debug)]
enum State {
    Signed(Summary),
    Invalid,
    /// The manifest could not be read, or has a newer format. It may be the newest backup.
    Unknown,
}

#[derive(Debug)]
struct Summary {
    uuid: HexBytes,
    node_id: Option<String>,
    incarnation: u32,
    began_at_ms: u64,
    durable_lsns: Vec<u64>,
}

/// Reads the prefixes of `store` that may hold backups of the node. `index` labels the results.
pub fn scan(
    store: &dyn BackupStore,
    index: usize,
    key: &SigningKey,
    names: &NodeNames,
) -> io::Result<Vec<Found>> {
    let configured = [&names.prefix, &names.name].into_iter();
    let configured: Vec<String> = configured.chain(&names.node_id).cloned().collect();
    let mut prefixes = unless_denied(store.nodes())?.unwrap_or_default();
    prefixes.extend_from_slice(&configured);
    prefixes.sort();
    prefixes.dedup();
    let mut found = Vec::new();
    for prefix in prefixes {
        let folder = store.folder(&prefix);
        let owner = match read_optional(&*folder, OWNER) {
            // Access may be limited to the node's own prefix.
            Err(e) if e.kind() == ErrorKind::PermissionDenied && prefix != names.prefix => continue,
            owner => owner?.and_then(|bytes| serde_json::from_slice::<Owner>(&bytes).ok()),
        };
        let is_named = configured.contains(&prefix)
            || (names.node_id.is_none()
                && read_optional(&*folder, NODE_NAME)?.as_deref() == Some(names.name.as_bytes()));
        found.push(Found {
            store: index,
            prefix,
            is_named,
            owner,
            backups: VecDeque::new(),
        });
    }
    let uuid = |found: &Found| found.owner.as_ref().map(|owner| owner.store);
    let uuids: Vec<_> = found
        .iter()
        .filter(|f| f.is_named)
        .filter_map(uuid)
        .collect();
    found.retain(|f| f.is_named || uuid(f).is_some_and(|uuid| uuids.contains(&uuid)));
    for found in &mut found {
        let folder = store.folder(&found.prefix);
        for number in catalog::numbers(&*folder)? {
            let state = State::of(catalog::read(&*folder, key, number));
            found.backups.push_back((number, state));
        }
    }
    found.retain(|found| found.owner.is_some() || !found.backups.is_empty());
    Ok(found)
}

/// Keeps the prefixes that belong to the node.
pub fn select(mut found: Vec<Found>, names: &NodeNames) -> Result<Vec<Found>, Ambiguous> {
    let is_current = |found: &Found| found.prefix == names.prefix;
    // A store that has run under another node id is that node's, including its disk-mode backups.
    let has_other_id =
        |s: &&Summary| names.node_id.is_some() && s.node_id.is_some() && s.node_id != names.node_id;
    let newest = found.iter().filter_map(Found::newest);
    let taken: Vec<HexBytes> = newest.filter(has_other_id).map(|s| s.uuid).collect();
    found.retain(|found| match found.newest() {
        _ if is_current(found) => true,
        None => found.is_named,
        Some(s) if s.node_id.is_some() => !has_other_id(&s),
        // Without a node id, the same uuid under another name is a cloned disk, not a mode switch.
        Some(s) => found.is_named && !taken.contains(&s.uuid),
    });
    // The most specific name decides which data store is the node's.
    let uuid_in = |prefix: &String| {
        let mut named = found.iter().filter(|found| found.prefix == *prefix);
        named.find_map(Found::uuid)
    };
    let uuid = uuid_in(&names.prefix).or_else(|| names.node_id.as_ref().and_then(uuid_in));
    if let Some(uuid) = uuid {
        found.retain(|found| is_current(found) || found.uuid().is_none_or(|other| other == uuid));
        return Ok(found);
    }
    let uuids: Vec<HexBytes> = found.iter().filter_map(Found::uuid).collect();
    if uuids.windows(2).any(|pair| pair[0] != pair[1]) {
        return Err(Ambiguous(found.into_iter().map(|f| f.prefix).collect()));
    }
    Ok(found)
}

/// The node's newest backup, if it is in the prefix of the other mode.
pub fn newest_in_other_prefix(
    store: &dyn BackupStore,
    key: &SigningKey,
    names: &NodeNames,
) -> io::Result<Option<Manifest>> {
    let mut found = select(scan(store, 0, key, names)?, names).unwrap_or_default();
    found.retain(|found| found.is_named);
    let newest = order(found, names).into_iter().next();
    let other = newest.filter(|newest| newest.prefix != names.prefix);
    Ok(
        other
            .and_then(|other| catalog::read(&*store.folder(&other.prefix), key, other.number).ok()),
    )
}

/// The highest incarnation that has written to any of the prefixes.
pub fn incarnation_max(found: &[Found]) -> u32 {
    let owners = found
        .iter()
        .filter_map(|f| Some(f.owner.as_ref()?.incarnation));
    let backups = found.iter().filter_map(|f| Some(f.newest()?.incarnation));
    owners.chain(backups).max().unwrap_or(0)
}

/// Lists every backup, newest first. Within a prefix the backup number decides, so a clock that was
/// set back does not matter. Of two backups with the same content, the preferred store comes first.
pub fn order(mut found: Vec<Found>, names: &NodeNames) -> Vec<Candidate> {
    found.sort_by_key(|found| (found.store, found.prefix != names.prefix));
    let uuid = found.iter().find_map(Found::uuid);
    let rank = |found: &Found| {
        let first = (true, u32::MAX, u64::MAX);
        Some(match found.backups.front()?.1 {
            // The age is unknown. Trying the backup first makes sure that its failure is reported.
            State::Unknown => first,
            State::Invalid if found.prefix == names.prefix => first,
            _ => found.newest().map_or((false, 0, 0), |s| {
                (Some(s.uuid) == uuid, s.incarnation, s.began_at_ms)
            }),
        })
    };
    let mut candidates = Vec::new();
    loop {
        let ranked = (0..found.len()).filter_map(|at| Some((rank(&found[at])?, Reverse(at))));
        let Some((_, Reverse(newest))) = ranked.max() else {
            return candidates;
        };
        let same = found
            .iter()
            .position(|f| f.has_same_content(&found[newest]));
        let next = &mut found[same.unwrap_or(newest)];
        candidates.extend(next.backups.pop_front().map(|(number, _)| Candidate {
            store: next.store,
            prefix: next.prefix.clone(),
            number,
        }));
    }
}

impl Found {
    /// The newest backup with a valid signature.
    fn newest(&self) -> Option<&Summary> {
        self.backups.iter().find_map(|(_, state)| match state {
            State::Signed(summary) => Some(summary),
            State::Invalid | State::Unknown => None,
        })
    }

    fn uuid(&self) -> Option<HexBytes> {
        self.newest().map(|summary| summary.uuid)
    }

    fn has_same_content(&self, other: &Found) -> bool {
        let (Some((_, State::Signed(a))), Some((_, State::Signed(b)))) =
            (self.backups.front(), other.backups.front())
        else {
            return false;
        };
        self.prefix == other.prefix
            && (a.uuid, a.incarnation, &a.durable_lsns) == (b.uuid, b.incarnation, &b.durable_lsns)
    }
}

impl State {
    fn of(read: Result<Manifest, CatalogError>) -> State {
        match read {
            Ok(manifest) => State::Signed(Summary {
                uuid: manifest.store.uuid,
                node_id: manifest.store.intake_node,
                incarnation: manifest.store.incarnation,
                began_at_ms: manifest.began_at_ms,
                durable_lsns: manifest.shards.iter().map(|s| s.durable_lsn).collect(),
            }),
            Err(error) if error.is_damage() => State::Invalid,
            Err(_) => State::Unknown,
        }
    }
}

fn read_optional(folder: &dyn Folder, path: &str) -> io::Result<Option<Vec<u8>>> {
    match read_small(folder, path, OWNER_BYTES_MAX) {
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::FileTooLarge) => Ok(None),
        read => read.map(Some),
    }
}

fn unless_denied<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}
