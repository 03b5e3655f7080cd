//! The errors of the store, one enum per operation.
//!
//! A [`Refusal`] is reported to the client. The caller may retry after a [`ReadError`] or
//! [`CheckpointError`]. An [`OpenError`] stops startup. A failed write or sync of a group is none of these:
//! it fences the shard and is reported as [`crate::Outcome::Fenced`].

use std::io;

use thiserror::Error;

use crate::ids::{Lsn, SegmentId, Seq, ShardId};

/// Why the store does not accept hooks at the moment. The client may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Refusal {
    /// A write or sync failed; a new segment is being started.
    #[error("the store is fenced after a failed write or sync")]
    Fenced,
    /// Too little space, or too many live hooks.
    #[error("the store is full")]
    Full,
    /// A write has been in flight for longer than `stall_ms`.
    #[error("a write is stalled")]
    Stalled,
    /// The store was closed.
    #[error("the store is closed")]
    Closed,
}

/// What a [`Damage`] has affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// The header, frames or records of a segment.
    Data,
    /// A segment has a format that only a newer release can read.
    NewerVersion,
    /// A segment that a checkpoint needs is missing.
    SegmentMissing,
    /// A slot file that a checkpoint or `slots.list` lists is missing.
    SlotMissing,
    /// A slot file is shorter than it was.
    SlotTruncated,
    /// A slot file has neither a header nor a frame of this store.
    SlotOverwritten,
    /// The disk cannot read blocks of a slot file.
    UnreadableBlocks,
    /// The disk cannot read a file of dedupe keys.
    UnreadableGeneration,
    /// The disk cannot read a checkpoint.
    UnreadableCheckpoint,
}

/// Describes and locates acked data that is damaged or missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// What is damaged, which decides how it is repaired.
    pub kind: DamageKind,
    /// A short description of the damage.
    pub what: &'static str,
    /// The file, when it is known.
    pub file: Option<String>,
    /// The segment, when it is known.
    pub segment: Option<SegmentId>,
    /// Byte offset in the file.
    pub offset: u64,
    /// The first and last missing LSN.
    pub lsns: Option<(Lsn, Lsn)>,
    /// The seqs that were assigned in the missing frames: the first, and one past the last.
    pub seqs: Option<(Seq, Seq)>,
}

/// Formats an inclusive range of numbers, such as `seq 5` or `seqs 5 to 7`.
pub fn span(what: &str, first: u64, last: u64) -> String {
    if first == last {
        format!("{what} {first}")
    } else {
        format!("{what}s {first} to {last}")
    }
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.what)?;
        if let Some(file) = &self.file {
            write!(f, " in {file}")?;
        }
        if let Some(segment) = self.segment {
            write!(f, " (segment {segment})")?;
        }
        write!(f, " at offset {}", self.offset)?;
        if let Some((first, last)) = self.lsns {
            write!(f, ", {}", span("LSN", first.0, last.0))?;
        }
        match self.seqs {
            Some((first, Seq(u64::MAX))) => write!(f, ", seqs {first} and up"),
            Some((first, end)) if first < end => {
                write!(f, ", {}", span("seq", first.0, end.0 - 1))
            }
            Some((first, _)) => write!(f, ", no new seq (next {first})"),
            None => Ok(()),
        }
    }
}

/// Why a store could not be opened. A failed open changes no acked data.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Acked data is damaged. Use `ankusa wal verify` and `ankusa wal repair`, or recover it from the intake
    /// log.
    #[error("acked data is damaged: {0}")]
    Damaged(Damage),
    /// A segment belongs to another store.
    #[error("{file}: belongs to another store (uuid {got:02x?}, expected {expected:02x?})")]
    ForeignStore {
        /// The name of the slot file.
        file: String,
        /// The store uuid found in the file.
        got: [u8; 16],
        /// The uuid of the store being opened.
        expected: [u8; 16],
    },
    /// A segment belongs to another shard.
    #[error("{file}: belongs to shard {got}, expected {expected}")]
    WrongShard {
        /// The name of the slot file.
        file: String,
        /// The shard found in the file.
        got: ShardId,
        /// The shard being opened.
        expected: ShardId,
    },
    /// A file was written by a newer release.
    #[error("{file}: format version {got} is newer than {known}")]
    NewerFormat {
        /// The name of the file.
        file: String,
        /// The format version found in the file.
        got: u32,
        /// The newest format version that this release reads.
        known: u32,
    },
    /// An intact frame contains a record whose kind or layout this release does not know.
    #[error("segment {segment} offset {offset}: unknown record: {what}")]
    UnknownRecord {
        /// The segment that contains the record.
        segment: SegmentId,
        /// The byte offset of the record in the segment.
        offset: u64,
        /// Why the record could not be decoded.
        what: &'static str,
    },
    /// A setting is out of its range.
    #[error("setting {name}: {why}")]
    Setting {
        /// The name of the setting.
        name: &'static str,
        /// The rule that its value violates.
        why: &'static str,
    },
    /// A disk operation failed.
    #[error("{doing}: {source}{}", advice(.doing))]
    Io {
        /// The step that failed, for the error message.
        doing: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Returns the advice to append to a read error, unless `doing` already gives it. An open never discards data
/// because a read fails, even repeatedly. Only a repair that the operator requests does.
fn advice(doing: &str) -> &'static str {
    if doing.starts_with("reading") && !doing.contains("wal repair") {
        "; if the error persists, locate it with `ankusa wal verify` and fix it with `ankusa wal \
         repair`"
    } else {
        ""
    }
}

/// Why a hook could not be read.
#[derive(Debug, Error)]
pub enum ReadError {
    /// No live hook has this seq.
    #[error("seq {0} is not live")]
    NotFound(Seq),
    /// The stored record is corrupt or does not match the index.
    #[error("hook is damaged: {0}")]
    Damaged(Damage),
    /// The disk read failed.
    #[error("reading seq {seq}: {source}")]
    Io {
        /// The seq of the hook being read.
        seq: Seq,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Why a checkpoint failed. The existing checkpoints remain valid.
#[derive(Debug, Error)]
pub enum CheckpointError {
    /// The shard was fenced while the checkpoint was being taken.
    #[error("the shard was fenced during the operation")]
    Fenced,
    /// Another checkpoint is in progress.
    #[error("a checkpoint is already being taken")]
    Busy,
    /// A disk operation failed.
    #[error("{doing}: {source}")]
    Io {
        /// The step that failed, for the error message.
        doing: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Why the store did not close cleanly. Durable data is not affected.
#[derive(Debug, Error)]
pub enum CloseError {
    /// The shard is fenced, so the last groups could not be recorded as durable.
    #[error("the shard is fenced")]
    Fenced,
    /// A group was begun and neither submitted nor dropped.
    #[error("a group is still being built")]
    GroupOpen,
    /// The current segment is full, and no slot could be prepared for the last groups.
    #[error("no free slot for the last groups: {0}")]
    NoSlot(io::Error),
    /// The final checkpoint failed.
    #[error("final checkpoint failed: {0}")]
    Checkpoint(#[from] CheckpointError),
}
