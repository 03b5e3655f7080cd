//! Keeps a node's own copy of the settings equal to the log.
//!
//! The copy is a set of rows:
//!
//! | key | value |
//! |---|---|
//! | The key of a setting | The value in effect on this node |
//! | `head` | The last applied entry |
//! | `entry/<number>` | One of the last entries |
//! | `conflict/<key>` | The log's value, if the import found another one on this node |
//!
//! The first time that a node reads a log, it *imports* the local settings that the log lacks. A setting that the log
//! has with another value is a *conflict*: the local value stays in effect until the log changes it. The functions
//! block, so they must not run on a core.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::SettingsError;
use super::log::{Change, Head, Log, Remote, Values};

pub(super) const HEAD: &str = "head";
const ENTRY: &str = "entry/";
const CONFLICT: &str = "conflict/";
/// Marks a set of local settings, by its hash, as imported.
const IMPORTED: &str = "imported/";
/// The size at which an entry of an import ends. A row must hold the entry in base64.
const IMPORT_BYTES: usize = 64 << 10;

/// A key, and its new value or `None` to delete it.
pub(super) type Row = (String, Option<Vec<u8>>);

/// Writes rows in order, durably, and puts their settings into effect.
pub(super) type WriteRows<'a> = &'a mut dyn FnMut(Vec<Row>) -> Result<(), SettingsError>;

/// The row `head`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    #[serde(flatten)]
    head: Head,
    /// Whether this is the fleet's shared log, and not the node's own.
    pub(super) is_shared: bool,
    /// The store's incarnation when it last read the log. It differs after a restore.
    pub(super) incarnation: u32,
}

/// Changes that take effect together.
#[derive(Default)]
pub struct Proposal {
    /// The key of each setting, with its new value or `None` to delete it.
    pub changes: Vec<Change>,
    /// The key of a source, and the revision that the changes replace.
    pub expected: Option<(String, Option<u64>)>,
}

pub(super) struct Replica {
    /// `None` until the local settings are imported.
    log: Option<Log>,
    /// The settings in effect that are not in the log: all before the import, and then the conflicts.
    local: Values,
    /// The keys that have a `conflict/` row.
    stored_conflicts: BTreeSet<String>,
    /// The numbers of the `entry/` rows.
    stored_entries: BTreeSet<u64>,
    stored: Option<Position>,
}

impl Position {
    pub(super) fn read(row: impl Fn(&str) -> Option<Vec<u8>>) -> Option<Position> {
        serde_json::from_slice(&row(HEAD)?).ok()
    }
}

impl Replica {
    pub(super) fn from_rows(mut rows: BTreeMap<String, Vec<u8>>, is_shared: bool) -> Replica {
        let stored = Position::read(|key| rows.get(key).cloned());
        let stored = stored.filter(|position| position.is_shared == is_shared);
        rows.remove(HEAD);
        let (mut log, mut conflicts) = (Log::default(), Values::new());
        for (key, bytes) in rows {
            if let Some(number) = key.strip_prefix(ENTRY) {
                log.entries.extend(number.parse().map(|n| (n, bytes)));
            } else if let Ok(value) = serde_json::from_slice(&bytes) {
                match key.strip_prefix(CONFLICT) {
                    Some(key) => conflicts.insert(key.into(), value),
                    None => log.values.insert(key, value),
                };
            }
        }
        let mut replica = Replica {
            log: None,
            local: Values::new(),
            stored_conflicts: conflicts.keys().cloned().collect(),
            stored_entries: log.entries.keys().copied().collect(),
            stored,
        };
        let Some(position) = &replica.stored else {
            replica.local = log.values;
            return replica;
        };
        for (key, logged) in conflicts {
            let own = log.values.insert(key.clone(), logged);
            replica.local.extend(own.map(|own| (key, own)));
        }
        log.head = position.head.clone();
        // A crash can leave rows of entries that the head does not include yet.
        log.entries.split_off(&(log.head.number + 1));
        replica.log = Some(log);
        replica
    }

    /// The number of the last entry that is in effect.
    pub(super) fn number(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.head.number)
    }

    /// The keys whose local value differs from the log's.
    pub(super) fn conflicts(&self) -> Vec<String> {
        let keys = self.local.keys().filter(|_| self.log.is_some());
        keys.cloned().collect()
    }

    /// The changes that [`Replica::sync`] would apply. Writes nothing to the store.
    pub(super) fn preview(self, remote: &Remote<'_>) -> Result<Vec<Change>, SettingsError> {
        let mut log = self.log.unwrap_or_default();
        log.read(remote)?;
        let change = |key: &String| (key.clone(), log.values.get(key).cloned());
        Ok(log.changed.iter().map(change).collect())
    }

    /// Forgets the log, so that the next [`Replica::sync`] imports the settings in effect.
    pub(super) fn leave(&mut self) {
        if let Some(mut log) = self.log.take() {
            log.values.append(&mut self.local);
            (self.local, self.stored) = (log.values, None);
        }
    }

    /// Reads the log and applies it. With `is_thorough`, it also checks and repairs the store; see [`Log::check`].
    pub(super) fn sync(
        &mut self,
        remote: &Remote<'_>,
        is_thorough: bool,
        incarnation: u32,
        write: WriteRows<'_>,
    ) -> Result<(), SettingsError> {
        let read = match &mut self.log {
            None => self.import(remote),
            Some(log) => {
                let read = match is_thorough {
                    true => log.check(remote),
                    false => log.catch_up(remote),
                };
                // A change in the log resolves a conflict.
                self.local.retain(|key, _| !log.changed.contains(key));
                read
            }
        };
        // The entries that were read before a failure are applied too. The old incarnation is then kept, so that a
        // restored copy does not yet count as current.
        let stored = self.stored.as_ref().map(|stored| stored.incarnation);
        match (&read, stored) {
            (Ok(()), _) => self.write(remote.is_shared, incarnation, write),
            (Err(_), Some(stored)) => self.write(remote.is_shared, stored, write).and(read),
            (Err(_), None) => read,
        }
    }

    /// Appends a proposal to the log. The caller must call `sync` before, and apply the new entry afterwards. Returns
    /// false if another node has appended first.
    pub(super) fn propose(
        &mut self,
        remote: &Remote<'_>,
        proposal: &Proposal,
    ) -> Result<bool, SettingsError> {
        let Some(log) = &mut self.log else {
            return Ok(false);
        };
        if let Some((key, revision)) = &proposal.expected {
            let current = self.local.get(key).or(log.values.get(key));
            if current.and_then(|value| value["revision"].as_u64()) != *revision {
                return Err(SettingsError::Concurrent);
            }
        }
        let is_new = |(key, value): &Change| {
            self.local.contains_key(key) || log.values.get(key) != value.as_ref()
        };
        if !proposal.changes.iter().any(is_new) {
            return Ok(true);
        }
        let is_appended = log.append(remote, &proposal.changes)?;
        self.local.retain(|key, _| !log.changed.contains(key));
        Ok(is_appended)
    }

    /// Reads the log and appends the local settings that it lacks. One that it has with another value
    /// stays in effect, as a conflict.
    fn import(&mut self, remote: &Remote<'_>) -> Result<(), SettingsError> {
        let mut log = Log::default();
        log.check(remote)?;
        let mut own = self.local.clone();
        own.retain(|key, _| !key.starts_with(IMPORTED));
        let mark = format!("{IMPORTED}{}", fingerprint(&own));
        let is_conflict = |log: &Log, key: &String, value: &Value| {
            (log.values.get(key)).is_some_and(|logged| content(logged) != content(value))
        };
        // The log has `mark` if exactly this set of settings was imported before. They are then not imported again,
        // because the log may have changed or deleted them since.
        while !log.values.contains_key(&mark) {
            let (mut changes, mut bytes) = (Vec::new(), 0);
            for (key, value) in own.iter().filter(|(key, _)| !log.values.contains_key(*key)) {
                bytes += key.len() + value.to_string().len();
                if bytes > IMPORT_BYTES && !changes.is_empty() {
                    break;
                }
                changes.push((key.clone(), Some(value.clone())));
            }
            if changes.is_empty() {
                if own.is_empty() || own.iter().any(|(key, value)| is_conflict(&log, key, value)) {
                    break;
                }
                changes.push((mark.clone(), Some(true.into())));
            }
            if !log.append(remote, &changes)? {
                log.catch_up(remote)?;
            }
        }
        own.retain(|key, value| !log.values.contains_key(&mark) && is_conflict(&log, key, value));
        let keys = self.local.keys().chain(log.values.keys());
        let differs = |key: &&String| self.local.get(*key) != log.values.get(*key);
        log.changed = keys
            .filter(|key| differs(key) && !own.contains_key(*key))
            .cloned()
            .collect();
        (self.local, self.log) = (own, Some(log));
        Ok(())
    }

    /// Writes what the log has gained since the last call. The head is last, so a crash only causes
    /// entries to be applied again.
    pub(super) fn write(
        &mut self,
        is_shared: bool,
        incarnation: u32,
        write: WriteRows<'_>,
    ) -> Result<(), SettingsError> {
        let Some(log) = &mut self.log else {
            return Ok(());
        };
        let json = |value: &Value| value.to_string().into_bytes();
        let value_row = |key: &String| (key.clone(), log.values.get(key).map(json));
        let mut rows: Vec<Row> = log.changed.iter().map(value_row).collect();
        let is_import = self.stored.is_none();
        let conflicts: BTreeSet<String> = self.local.keys().cloned().collect();
        for key in conflicts.union(&self.stored_conflicts) {
            let logged = log.values.get(key).filter(|_| conflicts.contains(key));
            if is_import || logged.is_none() {
                rows.push((format!("{CONFLICT}{key}"), logged.map(json)));
            }
        }
        let entries: BTreeSet<u64> = log.entries.keys().copied().collect();
        for number in entries.union(&self.stored_entries) {
            let bytes = log.entries.get(number);
            if is_import || bytes.is_none() || !self.stored_entries.contains(number) {
                rows.push((format!("{ENTRY}{number:010}"), bytes.cloned()));
            }
        }
        let position = Position {
            head: log.head.clone(),
            is_shared,
            incarnation,
        };
        // A node that has never had a setting writes no row, so its store stays in format 1.
        let is_unused = !is_shared && log.head.number == 0;
        if self.stored.as_ref() != Some(&position) && !is_unused {
            rows.push((HEAD.into(), serde_json::to_vec(&position).ok()));
        }
        if !rows.is_empty() {
            write(rows)?;
        }
        log.changed.clear();
        (self.stored_conflicts, self.stored_entries) = (conflicts, entries);
        self.stored = Some(position);
        Ok(())
    }
}

/// A value without the revision that a source has on one node.
fn content(value: &Value) -> &Value {
    value.get("settings").unwrap_or(value)
}

fn fingerprint(values: &Values) -> String {
    let contents: Vec<_> = values
        .iter()
        .map(|(k, value)| (k, content(value)))
        .collect();
    let text = serde_json::to_vec(&contents).unwrap_or_default();
    hex::encode(digest(&SHA256, &text))
}
