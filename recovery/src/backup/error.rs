//! The errors of writing a backup, and their codes. Pure.

use std::io;

use thiserror::Error;

use super::manifest::ManifestError;

/// What to do if a store and the backups in its prefix can each hold hooks that the other lacks.
pub(super) const KEEP_BOTH: &str = "To keep the hooks of both, wait until this node has no waiting, dead \
    or quarantined hooks, stop it, move the data directory away and start it again. To give up the hooks \
    that only the backups have, run `ankusa backup set-aside`";

/// Why a backup failed. Earlier backups are not affected.
#[derive(Debug, Error)]
pub enum SendError {
    /// The prefix holds another node's or another store's backups.
    #[error("foreign_backup: {prefix}: {what}")]
    Foreign {
        /// The location of the prefix.
        prefix: String,
        /// Who owns it, and what to do.
        what: String,
    },
    /// Another running copy of this store has taken over the prefix.
    #[error(
        "prefix_shared: {prefix}: {what}. This node writes no more backups there. Stop it when it has no \
         waiting, dead or quarantined hooks. If the other one was started by mistake, stop that one \
         cleanly too, then move the data directory away on this host and start this node again"
    )]
    Shared {
        /// The location of the prefix.
        prefix: String,
        /// Which copy took it over.
        what: String,
    },
    /// The owner file that this process wrote has disappeared.
    #[error(
        "prefix_gone: {0}: owner.json disappeared during the backup. For a directory, check that it is mounted"
    )]
    Gone(String),
    /// The store's earlier backups are missing, and there is no `start-anew` marker.
    #[error(
        "prefix_gone: {0}: the earlier backups of this store are missing. Check that the directory is \
         mounted. To start again without them, create an empty file `start-anew` in it"
    )]
    Absent(String),
    /// The newest backup holds more than this store.
    #[error(
        "backup_ahead: shard {shard}: backup {number} goes up to LSN {theirs}, and this store was at \
         LSN {ours}: the data directory is an older copy, or was repaired. {KEEP_BOTH}"
    )]
    Ahead {
        /// The shard that is behind its backup.
        shard: u16,
        /// The number of the backup.
        number: u64,
        /// The shard's durable LSN in the backup.
        theirs: u64,
        /// The shard's durable LSN in the store.
        ours: u64,
    },
    /// A file in the data directory is damaged.
    #[error(
        "source_damaged: shard {shard}: {file} from offset {from}: {what}. Stop the node and run `ankusa wal verify`"
    )]
    Damaged {
        /// The shard that the file belongs to.
        shard: u16,
        /// The file's name in the shard's directory.
        file: String,
        /// The offset at which the copied range starts.
        from: u64,
        /// The check that failed.
        what: &'static str,
    },
    /// The manifest could not be encoded, or is too large.
    #[error("cannot write the manifest: {0}")]
    Manifest(#[from] ManifestError),
    /// The backup was cancelled because the node is shutting down.
    #[error("stopped: the node is shutting down")]
    Stopped,
    /// An I/O operation failed.
    #[error("{doing} {path}: {source}")]
    Io {
        /// The operation, such as `writing`.
        doing: &'static str,
        /// The affected file or object.
        path: String,
        /// The underlying error.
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

    /// The error code, such as `foreign_backup`.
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
