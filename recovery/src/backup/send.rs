//! Writes a backup: first the objects, then a sync of their directories, and last the manifest.
//!
//! Invariants:
//!
//! - No object that a kept manifest names is overwritten or deleted.
//! - The manifest gets its final name only when all its objects are durable, so a crash at any
//!   point leaves the earlier backups intact.
//! - The owner file is checked before every write.
//!
//! Existing objects are not copied again: the new part of a segment becomes an object of its own.
//! The copy uses one buffer, whatever the size of the store. The caller decides when to run, and
//! limits the rate through [`Meter`]. Blocking; runs on a background thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::format::segment::{SEGMENT_DATA_OFFSET, store_tag};
use ankusa_wal::{BackupSource, FileSource, SegmentSource, ShardId, mutations};
use aws_lc_rs::digest;

use super::folder::{Condition, ReadFile};
use super::frames::FrameCheck;
use super::layout::{self, MANIFESTS};
use super::manifest::{FileEntry, MANIFEST_FORMAT, Manifest, Part, ShardEntry, hex};
use super::prefix::{Known, Prefix};
use super::source::ShardFiles;
use super::{owner, prune};

pub use super::error::SendError;

/// The size of one read and write of a copy. A commit can queue behind one, on the disk or the CPU.
pub(super) const COPY_BYTES: usize = 128 << 10;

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
    pub(super) buffer: Vec<u8>,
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
        let sent = self.shard_files(files, source, meter);
        if matches!(sent, Err(SendError::Shared { .. })) {
            self.prefix.lost = true;
        }
        sent
    }

    fn shard_files(
        &mut self,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<(), SendError> {
        let is_behind = self.check_not_behind(source);
        self.prefix.is_behind = is_behind.is_err();
        is_behind?;
        let shard = source.shard.0;
        let dir = layout::shard_dir(shard);
        let made = self.prefix.folder.make_dir(&dir);
        made.map_err(|e| SendError::io("creating", &dir, e))?;
        self.known.list_shard(&*self.prefix.folder, shard)?;
        let mut entries = Vec::new();
        // Copy the checkpoint first. It is small, and the store soon deletes it.
        entries.push(self.checkpoint(files, source, meter)?);
        for generation in &source.generations {
            if let Some(entry) = self.generation(files, shard, generation, meter)? {
                entries.push(entry);
            }
        }
        for segment in &source.segments {
            entries.push(self.segment(files, shard, segment, meter)?);
        }
        entries.extend(source.empty_slots.iter().map(|file| FileEntry {
            file: file.clone(),
            stem: String::new(),
            bytes: 0,
            parts: Vec::new(),
        }));
        let marks = &source.marks;
        let entry = ShardEntry {
            shard,
            checkpoint: source.checkpoint_number,
            checkpoint_lsn: source.start_lsn.0,
            durable_lsn: source.durable_lsn.0,
            next_seq: marks.next_seq.0,
            hooks: marks.hooks,
            watermark: marks.watermark.seq.0,
            watermark_exceptions: marks.watermark.exceptions.len() as u64,
            offset: marks.offset.offset.map(|offset| offset.0),
            hold: marks.offset.hold.map(|hold| hold.0),
            files: entries,
        };
        self.entries.insert(shard, entry);
        Ok(())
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

    fn checkpoint(
        &mut self,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<FileEntry, SendError> {
        // Two runs of one store can use the same checkpoint number, so the name includes the
        // writer.
        let writer = u64::from_str_radix(&self.prefix.me.writer, 16).unwrap_or_default();
        let stem = layout::stem("checkpoint", source.checkpoint_number, writer);
        self.file(files, source.shard.0, &source.checkpoint, stem, meter)
    }

    fn generation(
        &mut self,
        files: &dyn ShardFiles,
        shard: u16,
        generation: &FileSource,
        meter: &mut dyn Meter,
    ) -> Result<Option<FileEntry>, SendError> {
        let number = ankusa_wal::generation::parse_name(&generation.file).unwrap_or_default();
        let stem = layout::stem("dedupe", number, generation.salt);
        match self.file(files, shard, generation, stem, meter) {
            Ok(entry) => Ok(Some(entry)),
            // The store deleted the file because all its keys expired. A restore does not need it.
            Err(SendError::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound
                    && generation
                        .expires_at_s
                        .is_some_and(|at| at <= self.began_at_ms / 1000 + 1) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn file(
        &mut self,
        files: &dyn ShardFiles,
        shard: u16,
        file: &FileSource,
        stem: String,
        meter: &mut dyn Meter,
    ) -> Result<FileEntry, SendError> {
        let mut parts = self.known.parts(shard, &stem, file.bytes);
        let from: u64 = parts.iter().map(|part| part.bytes).sum();
        if from < file.bytes {
            let object = layout::object_path(shard, &stem, from, file.bytes);
            let piece = Piece {
                shard,
                file: &file.file,
                from,
                to: file.bytes,
                check: None,
            };
            parts.push(self.send(files, piece, object, meter)?);
        }
        Ok(FileEntry {
            file: file.file.clone(),
            stem,
            bytes: file.bytes,
            parts,
        })
    }

    fn segment(
        &mut self,
        files: &dyn ShardFiles,
        shard: u16,
        segment: &SegmentSource,
        meter: &mut dyn Meter,
    ) -> Result<FileEntry, SendError> {
        // IMPORTANT: include the move id. A moved segment keeps its number and salt and continues
        // to grow, so an older copy of the disk would otherwise append its own hooks to the parts
        // that the newer copy backed up.
        let use_ = segment.salt ^ u64::from(segment.move_id);
        let stem = layout::stem("segment", segment.segment.0, use_);
        let mut parts = self.known.parts(shard, &stem, segment.end);
        let from: u64 = parts.iter().map(|part| part.bytes).sum();
        if from < segment.end {
            let object = layout::object_path(shard, &stem, from, segment.end);
            let tag = store_tag(&self.prefix.me.store.0, ShardId(shard));
            let piece = Piece {
                shard,
                file: &segment.file,
                from,
                to: segment.end,
                check: Some(FrameCheck::new(segment.salt, tag)),
            };
            parts.push(self.send(files, piece, object, meter)?);
        }
        Ok(FileEntry {
            file: segment.file.clone(),
            stem,
            bytes: segment.end,
            parts,
        })
    }

    /// Copies a range of a file into one object. The object is durable once its directory is synced.
    fn send(
        &mut self,
        files: &dyn ShardFiles,
        mut piece: Piece<'_>,
        object: String,
        meter: &mut dyn Meter,
    ) -> Result<Part, SendError> {
        let prefix = &*self.prefix;
        let folder = &*prefix.folder;
        let reading = |e| SendError::io("reading", piece.file, e);
        let mut file = files.open(piece.file).map_err(reading)?;
        owner::check(folder, &prefix.me)?;
        let dir = layout::shard_dir(piece.shard);
        let unnamed = match folder.as_bucket() {
            Some(_) => object.clone(),
            None => layout::unnamed_path(&dir, &prefix.me.writer),
        };
        let writing = |e| SendError::io("writing", &unnamed, e);
        let bytes = piece.to - piece.from;
        // An interrupted backup may have written this object. It is safe to reuse, because its name
        // identifies its content and was assigned only after a complete sync.
        let is_there = self.known.lengths.get(&object) == Some(&bytes);
        let mut out = match is_there {
            true => None,
            false => Some(folder.create(&unnamed).map_err(writing)?),
        };
        let mut hash = digest::Context::new(&digest::SHA256);
        let mut pos = piece.from;
        while pos < piece.to {
            let wanted = (piece.to - pos).min(self.buffer.len() as u64) as usize;
            let got = piece.read(&mut *file, pos, &mut self.buffer[..wanted])?;
            hash.update(got);
            if let Some(out) = &mut out {
                out.write(got).map_err(writing)?;
            }
            pos += wanted as u64;
            if !meter.spend(wanted as u64) {
                return Err(SendError::Stopped);
            }
        }
        piece.ends()?;
        if let Some(mut out) = out {
            out.sync().map_err(writing)?;
            drop(out);
            mutations::point("backup.object_written");
            if unnamed != object {
                owner::check(folder, &prefix.me)?;
                let renamed = folder.rename(&unnamed, &object);
                renamed.map_err(|e| SendError::io("renaming to", &object, e))?;
            }
            mutations::point("backup.object_named");
            self.sent.objects += 1;
            self.sent.bytes += bytes;
        }
        self.dirty.insert(dir);
        Ok(Part {
            object,
            bytes,
            sha256: hex(hash.finish().as_ref()),
        })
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
        let folder = &*prefix.folder;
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
        for dir in &self.dirty {
            let synced = folder.sync_dir(dir);
            synced.map_err(|e| SendError::io("syncing", dir, e))?;
        }
        let bytes = manifest.sign(&prefix.key)?;
        publish(prefix, &layout::manifest_path(manifest.number), &bytes)?;
        mutations::point("backup.manifest_named");
        self.sent.number = manifest.number;
        self.sent.bytes_whole = manifest.bytes();
        self.prefix.is_clean = true;
        let prefix = &*self.prefix;
        let folder = &*prefix.folder;
        // The backup is complete. If the cleanup fails, the next backup repeats it.
        let listed = self.known.lengths.keys();
        let pruned = prune::prune(folder, &prefix.key, &prefix.me, prefix.keep, listed);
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

/// The range of a shard's file that is copied into one object.
struct Piece<'a> {
    shard: u16,
    file: &'a str,
    from: u64,
    to: u64,
    /// Verifies the frames, if the file is a segment.
    check: Option<FrameCheck>,
}

impl Piece<'_> {
    fn read<'b>(
        &mut self,
        file: &mut dyn ReadFile,
        pos: u64,
        out: &'b mut [u8],
    ) -> Result<&'b [u8], SendError> {
        let got = file
            .read_at(pos, out)
            .map_err(|e| SendError::io("reading", self.file, e))?;
        if got < out.len() {
            return Err(self.damaged("the file is truncated"));
        }
        if let Some(check) = &mut self.check {
            let head = SEGMENT_DATA_OFFSET
                .saturating_sub(pos)
                .min(out.len() as u64) as usize;
            let checked = check.feed(&out[head..]);
            checked.map_err(|what| self.damaged(what))?;
        }
        Ok(out)
    }

    fn ends(&self) -> Result<(), SendError> {
        let checked = self.check.as_ref().map_or(Ok(()), FrameCheck::end);
        checked.map_err(|what| self.damaged(what))
    }

    fn damaged(&self, what: &'static str) -> SendError {
        SendError::Damaged {
            shard: self.shard,
            file: self.file.into(),
            from: self.from,
            what,
        }
    }
}
