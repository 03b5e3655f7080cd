//! Copies the files of one shard into a backup. The copies of several shards can run on separate threads,
//! and in a bucket also those of several files.
//!
//! Existing objects are not copied again: the new part of a segment becomes an object of its own.
//! A copy uses one buffer, and checks the owner file before every write. Blocking.

use std::collections::BTreeMap;
use std::io;

use ankusa_wal::format::segment::{SEGMENT_DATA_OFFSET, store_tag};
use ankusa_wal::{BackupSource, FileSource, SegmentSource, ShardId, mutations};
use aws_lc_rs::digest;

use super::folder::ReadFile;
use super::frames::FrameCheck;
use super::layout::{self, PARTS_MAX};
use super::manifest::{FileEntry, Part, ShardEntry, hex};
use super::prefix::Known;
use super::{Folder, Meter, Owner, SendError, Sent, ShardFiles, owner};

/// The size of one read and write of a copy. A commit can queue behind one, on the disk or the CPU.
const COPY_BYTES: usize = 128 << 10;

/// The planned copy of a shard.
pub struct ShardCopy {
    pub(super) me: Owner,
    pub(super) began_at_ms: u64,
    pub(super) known: Known,
    pub(super) is_ahead: bool,
}

/// A shard whose objects are written.
pub struct CopiedShard {
    pub(super) entry: ShardEntry,
    /// The sizes of the objects that existed before, by path.
    pub(super) listed: BTreeMap<String, u64>,
    pub(super) sent: Sent,
}

/// A file of a shard other than its checkpoint.
#[derive(Clone, Copy)]
pub enum ShardFile<'a> {
    /// Dedupe keys.
    Generation(&'a FileSource),
    /// A segment of the WAL.
    Segment(&'a SegmentSource),
}

impl<'a> ShardFile<'a> {
    /// All of them, in the order of the manifest.
    pub fn of(source: &'a BackupSource) -> Vec<ShardFile<'a>> {
        let generations = source.generations.iter().map(ShardFile::Generation);
        generations
            .chain(source.segments.iter().map(ShardFile::Segment))
            .collect()
    }
}

/// A file whose objects are written.
pub struct CopiedFile {
    entry: FileEntry,
    sent: Sent,
}

impl ShardCopy {
    /// The bytes to copy, unless objects of earlier backups are missing.
    pub fn expected_bytes(&self, source: &BackupSource) -> u64 {
        let new_bytes = |stem, end: u64| match self.known.files.get(&(source.shard.0, stem)) {
            Some(file) if file.bytes == end || file.parts.len() < PARTS_MAX => {
                end.saturating_sub(file.bytes)
            }
            _ => end,
        };
        let generations = source
            .generations
            .iter()
            .map(|file| new_bytes(generation_stem(file), file.bytes));
        let segments = source
            .segments
            .iter()
            .map(|segment| new_bytes(segment_stem(segment), segment.end));
        source.checkpoint.bytes + generations.chain(segments).sum::<u64>()
    }

    /// Copies the parts that `folder`, the prefix of the backup, does not have yet.
    pub fn send(
        mut self,
        folder: &dyn Folder,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<CopiedShard, SendError> {
        let mut copied = Vec::from_iter(self.begin(folder, files, source, meter)?);
        for file in ShardFile::of(source) {
            copied.extend(self.send_file(file, folder, files, source, meter)?);
        }
        Ok(self.finish(source, copied))
    }

    /// Lists the shard's objects, and copies the checkpoint. That is small, and the store soon deletes it.
    pub fn begin(
        &mut self,
        folder: &dyn Folder,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<Option<CopiedFile>, SendError> {
        let dir = layout::shard_dir(source.shard.0);
        folder
            .make_dir(&dir)
            .map_err(|e| SendError::io("creating", &dir, e))?;
        self.known.list_shard(folder, source.shard.0)?;
        if self.is_ahead {
            return Ok(None);
        }
        let mut copier = self.copier(folder);
        let entry = copier.checkpoint(files, source, meter)?;
        Ok(Some(CopiedFile {
            entry,
            sent: copier.sent,
        }))
    }

    /// Copies one file. `None` if a restore does not need it. In a directory, all files of a shard have the
    /// same temporary name, so the calls must not overlap.
    pub fn send_file(
        &self,
        file: ShardFile<'_>,
        folder: &dyn Folder,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<Option<CopiedFile>, SendError> {
        let shard = source.shard.0;
        let mut copier = self.copier(folder);
        let entry = match file {
            ShardFile::Generation(own) => copier.generation(files, shard, own, meter)?,
            ShardFile::Segment(own) => Some(copier.segment(files, shard, own, meter)?),
        };
        Ok(entry.map(|entry| CopiedFile {
            entry,
            sent: copier.sent,
        }))
    }

    fn copier<'a>(&'a self, folder: &'a dyn Folder) -> Copier<'a> {
        Copier {
            plan: self,
            folder,
            sent: Sent::default(),
        }
    }

    /// Takes the result of [`ShardCopy::begin`], and then those of all files in their order.
    pub fn finish(self, source: &BackupSource, copied: Vec<CopiedFile>) -> CopiedShard {
        let shard = source.shard.0;
        assert!(
            copied.len() >= source.segments.len(),
            "every segment is copied"
        );
        let sent = Sent {
            objects: copied.iter().map(|file| file.sent.objects).sum(),
            bytes: copied.iter().map(|file| file.sent.bytes).sum(),
            ..Sent::default()
        };
        let mut entries = Vec::from_iter(copied.into_iter().map(|file| file.entry));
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
        CopiedShard {
            entry,
            listed: self.known.lengths,
            sent,
        }
    }
}

fn generation_stem(generation: &FileSource) -> String {
    let number = ankusa_wal::generation::parse_name(&generation.file).unwrap_or_default();
    layout::stem("dedupe", number, generation.salt)
}

fn segment_stem(segment: &SegmentSource) -> String {
    // IMPORTANT: include the move id. A moved segment keeps its number and salt and continues
    // to grow, so an older copy of the disk would otherwise append its own hooks to the parts
    // that the newer copy backed up.
    let use_ = segment.salt ^ u64::from(segment.move_id);
    layout::stem("segment", segment.segment.0, use_)
}

struct Copier<'a> {
    plan: &'a ShardCopy,
    folder: &'a dyn Folder,
    sent: Sent,
}

impl Copier<'_> {
    fn checkpoint(
        &mut self,
        files: &dyn ShardFiles,
        source: &BackupSource,
        meter: &mut dyn Meter,
    ) -> Result<FileEntry, SendError> {
        // Two runs of one store can use the same checkpoint number, so the name includes the
        // writer.
        let writer = u64::from_str_radix(&self.plan.me.writer, 16).unwrap_or_default();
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
        let stem = generation_stem(generation);
        match self.file(files, shard, generation, stem, meter) {
            Ok(entry) => Ok(Some(entry)),
            // The store deleted the file because all its keys expired. A restore does not need it.
            Err(SendError::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound
                    && generation
                        .expires_at_s
                        .is_some_and(|at| at <= self.plan.began_at_ms / 1000 + 1) =>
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
        let mut parts = self.plan.known.parts(shard, &stem, file.bytes);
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
        let stem = segment_stem(segment);
        let mut parts = self.plan.known.parts(shard, &stem, segment.end);
        let from: u64 = parts.iter().map(|part| part.bytes).sum();
        if from < segment.end {
            let object = layout::object_path(shard, &stem, from, segment.end);
            let tag = store_tag(&self.plan.me.store.0, ShardId(shard));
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
        let folder = self.folder;
        let reading = |e| SendError::io("reading", piece.file, e);
        let mut file = files.open(piece.file).map_err(reading)?;
        owner::check(folder, &self.plan.me)?;
        let dir = layout::shard_dir(piece.shard);
        let unnamed = match folder.as_bucket() {
            Some(_) => object.clone(),
            None => layout::unnamed_path(&dir, &self.plan.me.writer),
        };
        let writing = |e| SendError::io("writing", &unnamed, e);
        let bytes = piece.to - piece.from;
        // An interrupted backup may have written this object. It is safe to reuse, because its name
        // identifies its content and was assigned only after a complete sync.
        let is_there = self.plan.known.lengths.get(&object) == Some(&bytes);
        let mut out = match is_there {
            true => None,
            false => Some(folder.create(&unnamed).map_err(writing)?),
        };
        let mut hash = digest::Context::new(&digest::SHA256);
        let mut buffer = vec![0; COPY_BYTES];
        let mut pos = piece.from;
        while pos < piece.to {
            let wanted = (piece.to - pos).min(buffer.len() as u64) as usize;
            let got = piece.read(&mut *file, pos, &mut buffer[..wanted])?;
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
                owner::check(folder, &self.plan.me)?;
                let renamed = folder.rename(&unnamed, &object);
                renamed.map_err(|e| SendError::io("renaming to", &object, e))?;
            }
            mutations::point("backup.object_named");
            self.sent.objects += 1;
            self.sent.bytes += bytes;
        }
        Ok(Part {
            object,
            bytes,
            sha256: hex(hash.finish().as_ref()),
        })
    }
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
