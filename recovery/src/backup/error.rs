//! The errors of writing a backup, and their codes. Pure.

use std::io;

use thiserror::Error;

use super::manifest::ManifestError;

/// Why a backup was not taken. The ones before it stand.
#[derive(Debug, Error)]
pub enum SendError {
    /// The prefix holds another node's or another store's backups.
    #[error("foreign_backup: {prefix}: {what}")]
    Foreign {
        /// The prefix.
        prefix: String,
        /// Whose it is.
        what: String,
    },
    /// Another live copy of this store writes there.
    #[error(
        "prefix_shared: {prefix}: {what}. This node writes no more backups there. Stop this node; if the other one was started by mistake, stop that one and restart this one"
    )]
    Shared {
        /// The prefix.
        prefix: String,
        /// Which.
        what: String,
    },
    /// The owner row that this process wrote is not there.
    #[error(
        "prefix_gone: {0}: owner.json disappeared during the backup. For a directory, check that it is mounted"
    )]
    Gone(String),
    /// Backups of this store were there, and nobody said that they may be begun anew.
    #[error(
        "prefix_gone: {0}: the earlier backups of this store are missing. Check that the directory is \
         mounted. To start again without them, create an empty file `start-anew` in it"
    )]
    Absent(String),
    /// The newest backup holds more than this store.
    #[error(
        "backup_ahead: shard {shard}: backup {number} goes up to LSN {theirs}, and this store was at \
         LSN {ours}: the data directory is an older copy, or was repaired. Restore the backup, or \
         keep this store and run `ankusa backup set-aside`"
    )]
    Ahead {
        /// The shard.
        shard: u16,
        /// The backup.
        number: u64,
        /// How far it goes.
        theirs: u64,
        /// How far the store goes.
        ours: u64,
    },
    /// A file of the store is not what was written.
    #[error(
        "source_damaged: shard {shard}: {file} from offset {from}: {what}. Stop the node and run `ankusa wal verify`"
    )]
    Damaged {
        /// The shard.
        shard: u16,
        /// The file.
        file: String,
        /// Where what was read began.
        from: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The manifest could not be put together.
    #[error("cannot write the manifest: {0}")]
    Manifest(#[from] ManifestError),
    /// It was told to stop.
    #[error("stopped: the node is shutting down")]
    Stopped,
    /// An operation failed.
    #[error("{doing} {path}: {source}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// To what.
        path: String,
        /// The error.
        source: io::Error,
    },
}

impl SendError {
    pub(super) fn io(doing: &'static str, path: &str, source: io::Error) -> SendError {
        SendError::Io {
            doing,
            path: if path.is_empty() { "the prefix" } else { path }.into(),
            source,
        }
    }

    /// A conditional write lost a race.
    pub(super) fn conflict(path: &str) -> SendError {
        let cause =
            "another process wrote the object at the same time; the next backup tries again";
        SendError::io("writing", path, io::Error::other(cause))
    }

    /// The word for it.
    pub fn word(&self) -> &'static str {
        match self {
            SendError::Foreign { .. } => "foreign_backup",
            SendError::Shared { .. } => "prefix_shared",
            SendError::Gone(_) | SendError::Absent(_) => "prefix_gone",
            SendError::Ahead { .. } => "backup_ahead",
            SendError::Damaged { .. } => "source_damaged",
            SendError::Manifest(error) => error.word(),
            SendError::Stopped => "stopped",
            SendError::Io { .. } => "io",
        }
    }
}
