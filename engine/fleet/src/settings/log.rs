//! The settings log in the backup store: reads it, appends to it and repairs it.
//!
//! Entry `n` holds changes and the hash of entry `n - 1`. It is created only if absent, so of two
//! nodes that append at once, one succeeds and the other reads its entry first. A snapshot holds all
//! values up to one entry. Neither is ever deleted.
//!
//! The *head* is the last entry that a node has applied. The log has *forked* if the store has another entry with that
//! number. Each node keeps the last entries, and uploads them again if the store has lost them. The functions block, so
//! they must not run on a core.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_runtime::objects::Objects;
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::SettingsError;
use crate::keys::{self, Invalid, Keys};

const ENTRIES: &str = "settings";
const SNAPSHOTS: &str = "snapshots";
/// The entries that a node keeps, to upload them again.
const ENTRIES_KEPT: usize = 256;
/// The lowest number of entries between two snapshots.
const SNAPSHOT_ENTRIES: u64 = 256;

pub(super) type Values = BTreeMap<String, Value>;
/// A key, and its new value or `None` to delete it.
pub(super) type Change = (String, Option<Value>);

/// The end of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// A random id that the first entry chose.
    pub(super) log: String,
    /// The number of the last entry, or 0.
    pub(super) number: u64,
    /// The SHA-256 hash of that entry.
    pub(super) hash: String,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    log: String,
    number: u64,
    previous: String,
    node: String,
    /// Encrypted pairs of a key and a value, or null.
    changes: String,
}

#[derive(Serialize, Deserialize)]
struct Snapshot {
    #[serde(flatten)]
    head: Head,
    /// The encrypted values of all settings.
    values: String,
}

/// Where a log is stored, and who reads it.
pub(super) struct Remote<'a> {
    pub(super) objects: Objects,
    pub(super) keys: &'a Keys,
    pub(super) node: &'a str,
    pub(super) is_shared: bool,
    /// Whether lost entries may be uploaded again. False if the store may be an unmounted directory, which also looks
    /// empty.
    pub(super) may_upload: &'a dyn Fn() -> bool,
}

/// A log up to its head, as one node knows it.
#[derive(Default)]
pub(super) struct Log {
    pub(super) head: Head,
    pub(super) values: Values,
    /// The last entries, as they are stored.
    pub(super) entries: BTreeMap<u64, Vec<u8>>,
    /// The keys that have changed since the caller last cleared this set.
    pub(super) changed: BTreeSet<String>,
}

/// The numbers and key ids of the snapshots, ascending.
struct Snapshots(Vec<(u64, String)>);

fn entry_path(number: u64) -> String {
    format!("{ENTRIES}/{number:010}.entry")
}

fn snapshot_path(number: u64, key: &str) -> String {
    format!("{SNAPSHOTS}/{number:010}-{key}.snapshot")
}

fn hash(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

impl Remote<'_> {
    fn snapshots(&self) -> Result<Snapshots, SettingsError> {
        let parse = |name: String| {
            let (number, key) = name.strip_suffix(".snapshot")?.split_once('-')?;
            Some((number.parse().ok()?, key.to_owned()))
        };
        let names = self.objects.list(SNAPSHOTS)?.into_iter();
        let mut found: Vec<_> = names.filter_map(parse).collect();
        found.sort();
        Ok(Snapshots(found))
    }

    fn invalid(&self, path: &str, why: Invalid) -> SettingsError {
        SettingsError::Invalid(self.objects.describe(path), why)
    }

    fn open_entry(&self, number: u64, bytes: &[u8]) -> Result<(Entry, Vec<Change>), Invalid> {
        let entry: Entry = self.keys.open(&entry_path(number), bytes)?;
        let changes = self.keys.decrypt(&entry.changes)?;
        Ok((entry, changes))
    }

    /// The error for an entry that differs from this node's entry with that number.
    fn mismatch(&self, number: u64, bytes: &[u8]) -> SettingsError {
        match self.open_entry(number, bytes) {
            Ok(_) => SettingsError::Fork(number),
            Err(why) => self.invalid(&entry_path(number), why),
        }
    }
}

impl Snapshots {
    /// The number of the newest snapshot whose key is accepted, or 0.
    fn newest(&self, accept: impl Fn(&str) -> bool) -> u64 {
        let mut accepted = self.0.iter().filter(|(_, key)| accept(key));
        accepted.next_back().map_or(0, |(number, _)| *number)
    }
}

impl Log {
    /// Reads new entries. With no new entry, this is one request.
    pub(super) fn catch_up(&mut self, remote: &Remote<'_>) -> Result<(), SettingsError> {
        loop {
            let number = self.head.number + 1;
            let Some(bytes) = remote.objects.get(&entry_path(number))? else {
                return Ok(());
            };
            match remote.open_entry(number, &bytes) {
                Ok((entry, _)) if entry.previous != self.head.hash => {
                    return Err(SettingsError::Fork(self.head.number));
                }
                Ok((entry, changes)) => self.apply(entry.log, changes, bytes),
                Err(_) if self.skip_to_snapshot(remote, &remote.snapshots()?)? => {}
                Err(why) => return Err(remote.invalid(&entry_path(number), why)),
            }
        }
    }

    /// Like [`Log::catch_up`], and also checks that the store has this log, repairs a store that has
    /// lost its end, and writes a snapshot if one is due.
    pub(super) fn check(&mut self, remote: &Remote<'_>) -> Result<(), SettingsError> {
        let snapshots = remote.snapshots()?;
        if self.head.number > 0 {
            self.check_head(remote, &snapshots)?;
        }
        self.read_to_end(remote, &snapshots)?;
        match self.is_snapshot_due(remote.keys, &snapshots) {
            true => self.write_snapshot(remote),
            false => Ok(()),
        }
    }

    /// Reads the log to its end, and writes nothing.
    pub(super) fn read(&mut self, remote: &Remote<'_>) -> Result<(), SettingsError> {
        self.read_to_end(remote, &remote.snapshots()?)
    }

    fn read_to_end(
        &mut self,
        remote: &Remote<'_>,
        snapshots: &Snapshots,
    ) -> Result<(), SettingsError> {
        if self.head.number > 0 {
            self.catch_up(remote)?;
        }
        // Continue from a snapshot that is beyond the head, because the entries before it are missing if the store was
        // emptied. A node that has applied no entry and finds no snapshot reads from entry 1.
        if self.skip_to_snapshot(remote, snapshots)? || self.head.number == 0 {
            self.catch_up(remote)?;
        }
        self.check_keys(remote, snapshots)
    }

    /// Appends an entry. Returns false if another node has appended one first.
    pub(super) fn append(
        &mut self,
        remote: &Remote<'_>,
        changes: &[Change],
    ) -> Result<bool, SettingsError> {
        let entry = Entry {
            log: match self.head.number {
                0 => keys::random_id(),
                _ => self.head.log.clone(),
            },
            number: self.head.number + 1,
            previous: self.head.hash.clone(),
            node: remote.node.into(),
            changes: remote.keys.encrypt(&changes),
        };
        let path = entry_path(entry.number);
        let bytes = remote.keys.sign(&path, &entry);
        let is_created = remote.objects.create(&path, &bytes)?;
        if is_created {
            self.apply(entry.log, changes.to_vec(), bytes);
        }
        Ok(is_created)
    }

    fn apply(&mut self, log: String, changes: Vec<Change>, bytes: Vec<u8>) {
        for (key, value) in changes {
            match value {
                Some(value) => self.values.insert(key.clone(), value),
                None => self.values.remove(&key),
            };
            self.changed.insert(key);
        }
        self.head = Head {
            log,
            number: self.head.number + 1,
            hash: hash(&bytes),
        };
        self.entries.insert(self.head.number, bytes);
        if self.entries.len() > ENTRIES_KEPT {
            self.entries.pop_first();
        }
    }

    fn check_head(&self, remote: &Remote<'_>, snapshots: &Snapshots) -> Result<(), SettingsError> {
        let number = self.head.number;
        match remote.objects.get(&entry_path(number))? {
            Some(bytes) if hash(&bytes) == self.head.hash => Ok(()),
            Some(bytes) => Err(remote.mismatch(number, &bytes)),
            None if snapshots.newest(|_| true) > number => Ok(()),
            None => self.upload(remote),
        }
    }

    /// Uploads the end of the log to a store that was emptied or rolled back.
    fn upload(&self, remote: &Remote<'_>) -> Result<(), SettingsError> {
        if !(remote.may_upload)() {
            return Err(SettingsError::Missing(remote.objects.describe(ENTRIES)));
        }
        let mut missing = Vec::new();
        for (&number, own) in &self.entries {
            match remote.objects.get(&entry_path(number))? {
                Some(stored) if stored != *own => return Err(remote.mismatch(number, &stored)),
                Some(_) => {}
                None => missing.push(number),
            }
        }
        let before = missing.first().map_or(self.head.number, |first| first - 1);
        if before > 0 && remote.objects.get(&entry_path(before))?.is_none() {
            if let Some(first) = remote.objects.get(&entry_path(1))?
                && (remote.open_entry(1, &first)).is_ok_and(|(entry, _)| entry.log != self.head.log)
            {
                return Err(SettingsError::Fork(1));
            }
            // IMPORTANT: the snapshot comes first. Without it, a new node would see an empty log.
            self.write_snapshot(remote)?;
        }
        for &number in &missing {
            let (path, own) = (entry_path(number), &self.entries[&number]);
            if !remote.objects.create(&path, own)?
                && let Some(stored) = remote.objects.get(&path)?.filter(|stored| stored != own)
            {
                return Err(remote.mismatch(number, &stored));
            }
        }
        if !missing.is_empty() {
            tracing::warn!(
                entries = missing.len(),
                "the backup store had lost entries of the settings log; uploaded them again"
            );
        }
        Ok(())
    }

    /// Continues from the newest readable snapshot beyond the head. Returns false if there is none.
    fn skip_to_snapshot(
        &mut self,
        remote: &Remote<'_>,
        snapshots: &Snapshots,
    ) -> Result<bool, SettingsError> {
        let newer = snapshots.0.iter().rev();
        for (number, key) in newer.take_while(|(number, _)| *number > self.head.number) {
            let path = snapshot_path(*number, key);
            let Some(bytes) = remote.objects.get(&path)? else {
                continue;
            };
            let opened = remote
                .keys
                .open(&path, &bytes)
                .and_then(|snapshot: Snapshot| {
                    Ok((
                        remote.keys.decrypt::<Values>(&snapshot.values)?,
                        snapshot.head,
                    ))
                });
            let Ok((values, head)) = opened else { continue };
            if self.head.number > 0 && head.log != self.head.log {
                return Err(SettingsError::Fork(self.head.number));
            }
            let old = std::mem::replace(&mut self.values, values);
            let keys = old.keys().chain(self.values.keys());
            let changed = keys.filter(|key| old.get(*key) != self.values.get(*key));
            self.changed.extend(changed.cloned());
            self.entries.clear();
            let last = remote.objects.get(&entry_path(head.number));
            let last = last.ok().flatten().filter(|bytes| hash(bytes) == head.hash);
            self.entries.extend(last.map(|bytes| (head.number, bytes)));
            self.head = head;
            return Ok(true);
        }
        Ok(false)
    }

    /// Fails if the log continues in a snapshot that this node cannot read. For a shared log, it also fails if none of
    /// this node's keys can read the head. The other nodes then use another key, and could not read the entries that
    /// this node would append.
    fn check_keys(&self, remote: &Remote<'_>, snapshots: &Snapshots) -> Result<(), SettingsError> {
        if let Some((number, key)) = snapshots.0.last().filter(|(n, _)| *n > self.head.number) {
            let why = match remote.keys.has(key) {
                true => Invalid::Signature,
                false => Invalid::UnknownKey,
            };
            return Err(remote.invalid(&snapshot_path(*number, key), why));
        }
        let last = self.entries.get(&self.head.number);
        let signer = last.and_then(|bytes| keys::signer(bytes));
        let is_readable = signer.is_none_or(|key| remote.keys.has(key))
            || snapshots.newest(|key| remote.keys.has(key)) == self.head.number;
        match is_readable || !remote.is_shared {
            true => Ok(()),
            false => Err(remote.invalid(&entry_path(self.head.number), Invalid::UnknownKey)),
        }
    }

    /// A snapshot is due after many entries, and if the log cannot be read with the signing key alone.
    fn is_snapshot_due(&self, keys: &Keys, snapshots: &Snapshots) -> bool {
        let own = snapshots.newest(|key| key == keys.id());
        let mut newer = self.entries.range(own + 1..);
        let interval = SNAPSHOT_ENTRIES.max(self.values.len() as u64 / 4);
        newer.any(|(_, bytes)| keys::signer(bytes) != Some(keys.id()))
            || snapshots.newest(|_| true) > own
            || self.head.number >= own + interval
    }

    fn write_snapshot(&self, remote: &Remote<'_>) -> Result<(), SettingsError> {
        let snapshot = Snapshot {
            head: self.head.clone(),
            values: remote.keys.encrypt(&self.values),
        };
        let path = snapshot_path(self.head.number, remote.keys.id());
        let bytes = remote.keys.sign(&path, &snapshot);
        Ok(remote.objects.create(&path, &bytes).map(drop)?)
    }
}
