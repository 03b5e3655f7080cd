//! Writes a backup: first the objects, then a sync of their directories, and last the manifest.
//!
//! Invariants:
//!
//! - No object that a kept manifest names is overwritten or deleted.
//! - The manifest gets its final name only when all its objects are durable, so a crash at any
//!   point leaves the earlier backups intact.
//! - The owner file is checked before every write.
//!
//! The caller decides when to run, and limits the rate through [`Meter`].
//! Blocking; runs on a background thread.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::{BackupSource, ShardId, mutations, planted};

use super::folder::Condition;
use super::layout::{self, MANIFESTS};
use super::manifest::{MANIFEST_FORMAT, Manifest, ShardEntry};
use super::prefix::{Known, Prefix};
use super::shard_copy::{CopiedShard, ShardCopy};
use super::source::ShardFiles;
use super::{owner, prune};

pub use super::error::SendError;

/// Limits the rate of a backup, and can cancel it.
pub trait Meter {
    /// Accounts for copied bytes, and may sleep to limit the rate. Returns false to cancel the
    /// backup.
    fn spend(&mut self, bytes: u64) -> bool;
}

/// Statistics of a completed backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// The manifest's number.
    pub number: u64,
    /// The number of objects written.
    pub objects: u64,
    /// The total size of the objects written.
    pub bytes: u64,
    /// The size of the whole backup, including reused objects.
    pub bytes_whole: u64,
    /// The number of unused objects that were deleted.
    pub removed: u64,
}

/// A backup in progress. If it is dropped, the next backup reuses or deletes its objects.
pub struct Run<'a> {
    pub(super) prefix: &'a mut Prefix,
    pub(super) known: Known,
    pub(super) began_at_ms: u64,
    pub(super) entries: BTreeMap<u16, ShardEntry>,
    pub(super) dirty: BTreeSet<String>,
    pub(super) sent: Sent,
    /// The run only copies ahead for the next one. It omits the checkpoints.
    pub(crate) is_ahead: bool,
}

impl Run<'_> {
    /// Reuses a shard's entry from this process's last backup, if it has the same durable LSN and
    /// all its objects exist. Returns false if the shard must be copied.
    pub fn same_as_last(&mut self, shard: ShardId, durable_lsn: u64) -> bool {
        let base = self.known.base.as_ref();
        let is_mine = |base: &&Manifest| base.writer == self.prefix.me.writer;
        let entry = base.filter(is_mine).and_then(|base| {
            let mut shards = base.shards.iter();
            shards.find(|e| e.shard == shard.0 && e.durable_lsn == durable_lsn)
        });
        let Some(entry) = entry else { return false };
        let entry = entry.clone();
        if self
            .known
            .list_shard(&*self.prefix.folder, shard.0)
            .is_err()
        {
            return false;
        }
        let mut parts = entry.files.iter().flat_map(|file| &file.parts);
        if !parts.all(|part| self.known.has(part)) {
            return false;
        }
        self.entries.insert(shard.0, entry);
        true
    }

    /// Copies the parts of a shard that the prefix does not have yet.
    pub fn shard(
        &mut self,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<(), SendError> {
        let copied = self
            .plan_shard(source)?
            .send(&*self.prefix.folder, files, source, meter);
        self.add_shard(copied)
    }

    /// The part of [`Run::shard`] before the copy. Sends no request.
    pub fn plan_shard(&mut self, source: &BackupSource) -> Result<ShardCopy, SendError> {
        let checked = self.check_not_behind(source);
        self.prefix.is_behind = checked.is_err();
        self.prefix.lost |= matches!(checked, Err(SendError::Shared { .. }));
        checked?;
        Ok(ShardCopy {
            me: self.prefix.me.clone(),
            began_at_ms: self.began_at_ms,
            known: self.known.of_shard(source.shard.0),
            is_ahead: self.is_ahead,
        })
    }

    /// The part of [`Run::shard`] after the copy.
    pub fn add_shard(&mut self, copied: Result<CopiedShard, SendError>) -> Result<(), SendError> {
        self.prefix.lost |= matches!(copied, Err(SendError::Shared { .. }));
        let copied = copied?;
        self.dirty.insert(layout::shard_dir(copied.entry.shard));
        self.known.lengths.extend(copied.listed);
        self.sent.objects += copied.sent.objects;
        self.sent.bytes += copied.sent.bytes;
        self.entries.insert(copied.entry.shard, copied.entry);
        Ok(())
    }

    pub(crate) fn end_ahead(mut self) -> Result<(), SendError> {
        self.sync_objects()?;
        for (shard, entry) in self.entries {
            for file in entry.files {
                self.known.files.insert((shard, file.stem.clone()), file);
            }
        }
        // The backup lists the objects again, so it names none that is deleted meanwhile.
        self.known.lengths.clear();
        self.prefix.copied_ahead = Some(self.known);
        self.prefix.is_clean = true;
        Ok(())
    }

    fn sync_objects(&self) -> Result<(), SendError> {
        self.dirty.iter().try_for_each(|dir| {
            let synced = self.prefix.folder.sync_dir(dir);
            synced.map_err(|e| SendError::io("syncing", dir, e))
        })
    }

    /// Fails if the store was rolled back. A higher incarnation means a deliberate restore, or a
    /// rollback that the intake log has repaired.
    fn check_not_behind(&mut self, source: &BackupSource) -> Result<(), SendError> {
        let Prefix {
            me,
            rollback,
            newer_backup,
            ..
        } = &mut *self.prefix;
        // A restore prefers the higher incarnation, so it would never use this store's backups.
        if let Some(newer) = newer_backup
            .as_ref()
            .filter(|newer| newer.store.incarnation > me.incarnation)
        {
            return Err(SendError::Shared {
                prefix: newer.node.clone(),
                what: format!(
                    "incarnation {} of this store wrote backup {} there, and this is incarnation {}",
                    newer.store.incarnation, newer.number, me.incarnation
                ),
            });
        }
        match newer_backup.as_ref().or(self.known.base.as_ref()) {
            Some(newest) if newest.store.incarnation >= me.incarnation => {
                rollback.check(newest, source.shard.0, source.durable_lsn.0)
            }
            _ => Ok(()),
        }
    }

    /// Writes the manifest, then deletes old backups. `facts` is the store's current metadata.
    pub fn finish(mut self, facts: &StoreFacts, made_at_ms: u64) -> Result<Sent, SendError> {
        let done = self.write_manifest(facts, made_at_ms);
        if matches!(done, Err(SendError::Shared { .. })) {
            self.prefix.lost = true;
        }
        done
    }

    fn write_manifest(&mut self, facts: &StoreFacts, made_at_ms: u64) -> Result<Sent, SendError> {
        let prefix = &*self.prefix;
        assert!(!self.is_ahead, "a backup has its checkpoints");
        let manifest = Manifest {
            format: MANIFEST_FORMAT,
            number: self.known.last_number + 1,
            began_at_ms: self.began_at_ms,
            made_at_ms,
            release: prefix.release.clone(),
            node: prefix.me.node.clone(),
            writer: prefix.me.writer.clone(),
            wal_format: ankusa_wal::format::FORMAT_VERSION,
            store: facts.clone(),
            shards: std::mem::take(&mut self.entries).into_values().collect(),
        };
        assert!(
            manifest.shards.len() == usize::from(facts.shards),
            "a backup holds every shard"
        );
        // IMPORTANT: the objects and their names must be durable before the manifest is written,
        // and the manifest before anything old is deleted.
        self.sync_objects()?;
        let bytes = manifest.sign(&prefix.key)?;
        publish(prefix, &layout::manifest_path(manifest.number), &bytes)?;
        mutations::point("backup.manifest_named");
        self.sent.number = manifest.number;
        self.sent.bytes_whole = manifest.bytes();
        self.prefix.is_clean = true;
        if self.prefix.is_pruning_deferred() {
            self.prefix.is_pruned = planted!(DeferredPruningCountsAsDone);
            return Ok(self.sent);
        }
        // The backup is complete. If the cleanup fails, the next backup repeats it.
        let listed = self.known.lengths.keys();
        let pruned = prune::prune(self.prefix, listed);
        self.prefix.is_pruned = matches!(pruned, Ok(Some(_)));
        match pruned {
            Ok(removed) => self.sent.removed = removed.unwrap_or(0),
            Err(error @ SendError::Shared { .. }) => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot delete old backups; the next backup tries again")
            }
        }
        Ok(self.sent)
    }
}

/// Stores a manifest atomically and durably, if this process still owns the prefix.
fn publish(prefix: &Prefix, path: &str, bytes: &[u8]) -> Result<(), SendError> {
    let folder = &*prefix.folder;
    let writing = |error| SendError::io("writing", path, error);
    owner::check(folder, &prefix.me)?;
    if let Some(bucket) = folder.as_bucket() {
        if bucket
            .put_if(path, bytes, Condition::Absent)
            .map_err(writing)?
        {
            return Ok(());
        }
        owner::check(folder, &prefix.me)?;
        return Err(SendError::conflict(path));
    }
    let temporary = layout::unnamed_path(MANIFESTS, &prefix.me.writer);
    let mut out = folder.create(&temporary).map_err(writing)?;
    out.write(bytes)
        .and_then(|()| out.sync())
        .map_err(writing)?;
    drop(out);
    mutations::point("backup.manifest_written");
    owner::check(folder, &prefix.me)?;
    folder.rename(&temporary, path).map_err(writing)?;
    folder.sync_dir(MANIFESTS).map_err(writing)
}
