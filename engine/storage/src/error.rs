//! The errors of a [`Storage`](crate::Storage).

use ankusa_commit::group::IntakeRefusal;
use ankusa_wal::data_dir::HomeError;
use ankusa_wal::{CloseError, HookId, OpenError, ReadError, Refusal};

/// Why an operation has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The core could not be started, or has panicked.
    #[error("cannot run the core: {0}")]
    Core(String),
    /// The directory is in use, or its metadata is unusable.
    #[error(transparent)]
    Directory(#[from] HomeError),
    /// The directory belongs to a node with several shards.
    #[error("the store has {0} shards, and this interface opens only one")]
    SeveralShards(u16),
    /// The store has been used with a log, which would lack the hooks that are committed without it.
    #[error("the store has been used with a log, so it must be opened with that log")]
    NeedsLog,
    /// The write-ahead log could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The log is unavailable, belongs to another store, or lacks records that the store needs. The message gives the
    /// remedy for a node, whose `intake.node_id` is [`Options::name`](crate::Options::name) here.
    #[error(transparent)]
    Recovery(#[from] Box<ankusa_recovery::Refusal>),
    /// The hook exceeds a limit of [`Hook`](crate::Hook). Nothing is stored, and a retry fails again.
    #[error("the {part} has {bytes} bytes, and the limit is {max}")]
    TooLarge {
        /// `key` or `body`.
        part: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The key is empty. That usually means a missing identifier, and would make unrelated hooks retries of the first.
    #[error("the key is empty; commit the hook without a key instead")]
    EmptyKey,
    /// The store accepts no hook now, for example because the disk is full. Nothing is stored.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// 10,000 commits or 64 MiB are waiting, or this commit has waited for ten seconds. Nothing is stored.
    #[error("too many commits are waiting")]
    Overload,
    /// The log keeps failing, or too many hooks lack one of their copies. Nothing is stored.
    #[error("the log accepts no hook now ({})", .0.word())]
    LogRefused(IntakeRefusal),
    /// The write to the disk has failed or timed out. The hook may be stored all the same.
    #[error("the write to the disk has failed")]
    DiskFailed,
    /// The hook is on the disk, but the log has not confirmed it. The engine *carries* it: it repeats the publish by itself.
    #[error("the log has not confirmed the hook")]
    LogFailed,
    /// An earlier hook with this key is carried, and still lacks one of its copies. Try again soon.
    #[error("hook {0} has this key, and still lacks one of its copies")]
    Pending(HookId),
    /// No unfinished hook has this ID.
    #[error("hook {0} is unknown or finished")]
    Unknown(HookId),
    /// The hook could not be read from the disk.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The final checkpoint could not be written. No hook is lost.
    #[error(transparent)]
    Close(#[from] CloseError),
}
