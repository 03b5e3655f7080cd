//! The reasons for which `ankusa recover` fails.

use std::io;
use std::path::PathBuf;

use ankusa_host_loss::lost_periods::WriteError;
use ankusa_recovery::{PortError, Refusal};
use ankusa_wal::data_dir::HomeError;
use ankusa_wal::{OpenError, ShardId};

/// What a dry run adds to a report of damage.
pub(super) const REPAIR_HINT: &str =
    "without --dry-run it is repaired from the intake log and the backups";

/// Why `ankusa recover` failed. The message is for the operator.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The configuration has no intake log to recover from.
    #[error("wal.type is not dual")]
    NotDual,
    /// The managed sources in the store cannot be read.
    #[error(transparent)]
    Source(#[from] ankusa_fleet::Unreadable),
    /// The data directory cannot be opened, for example because a node is using it.
    #[error(transparent)]
    DataDir(#[from] HomeError),
    /// A shard cannot be read or opened.
    #[error("shard {shard} ({}): {source}", .dir.display())]
    Shard {
        /// The shard that failed.
        shard: ShardId,
        /// The shard's directory.
        dir: PathBuf,
        /// The cause of the failure.
        source: Box<ShardError>,
    },
    /// Recovery refused the store, for example because it belongs to another node id.
    #[error(transparent)]
    Refused(Box<Refusal>),
    /// The intake log failed or the replay was refused. The text includes what the operator can do.
    #[error("{0}")]
    Log(String),
    /// The log no longer has all records that the store needs.
    #[error("{0}")]
    Gap(String),
    /// Like [`RecoverError::Log`], after damage was found.
    #[error("{0}\nankusa: the damaged hooks have not been recovered yet")]
    Unrepaired(String),
    /// The store's metadata cannot be updated.
    #[error(transparent)]
    Metadata(#[from] PortError),
    /// The file that records the periods of possible loss cannot be written.
    #[error(transparent)]
    LostPeriods(#[from] WriteError),
    /// The backup that a repair needs cannot be read.
    #[error(
        "{0}. The backups may hold the damaged hooks, so do not start the node yet. Correct the cause and run `ankusa recover` again, or add --allow-gap to use only the intake log"
    )]
    Backup(#[from] ankusa_fleet::rescue::RescueError),
    /// The log starts after the position up to which the other node's backup has the hooks.
    #[error(
        "the intake log now starts at position {earliest}, and the other node's newest backup does not reach that far. \
         Run `ankusa backup now` on the other host, stop its node, and repeat `ankusa take-over`"
    )]
    Overtaken {
        /// The first position that the log still has.
        earliest: u64,
    },
    /// A take-over cannot read the backup of the node that it replaces.
    #[error("cannot copy the hooks of the other node's backup: {0}")]
    OtherBackup(ankusa_fleet::rescue::RescueError),
    /// A take-over cannot confirm that the node's backups belong to this store.
    #[error(
        "the node's prefix in backup.store cannot be read, or belongs to a different store. In that case, {}",
        ankusa_host_loss::DRAIN_THEN_RESTORE
    )]
    OtherPrefix,
    /// A quarantined hook from a backup cannot be stored.
    #[error("cannot store a quarantined hook: {0}")]
    Quarantine(#[from] ankusa_commit::rows::RowError),
    /// The thread that reads the backup store cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The executor's task queue closed before the recovery ended.
    #[error("the commit queue is closed")]
    QueueClosed,
    /// The configured I/O backend is not available.
    #[error(transparent)]
    Backend(#[from] ankusa_runtime::executor::BackendError),
    /// The error of a function that reports it as text.
    #[error("{0}")]
    Message(String),
}

/// Why a shard cannot be read or opened.
#[derive(Debug, thiserror::Error)]
pub enum ShardError {
    #[error(transparent)]
    Dir(#[from] io::Error),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}; {REPAIR_HINT}")]
    Repairable(OpenError),
}

impl RecoverError {
    pub(super) fn of_shard(
        shard: ShardId,
        dir: &std::path::Path,
        source: impl Into<ShardError>,
    ) -> Self {
        RecoverError::Shard {
            shard,
            dir: dir.into(),
            source: Box::new(source.into()),
        }
    }
}
