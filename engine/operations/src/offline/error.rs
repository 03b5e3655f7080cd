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
    #[error("wal.type is not dual")]
    NotDual,
    #[error(transparent)]
    Source(#[from] ankusa_fleet::Unreadable),
    #[error(transparent)]
    DataDir(#[from] HomeError),
    #[error("shard {shard} ({}): {source}", .dir.display())]
    Shard {
        shard: ShardId,
        dir: PathBuf,
        source: Box<ShardError>,
    },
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
    #[error(transparent)]
    Metadata(#[from] PortError),
    #[error(transparent)]
    LostPeriods(#[from] WriteError),
    #[error(
        "{0}. The backups may hold the damaged hooks, so do not start the node yet. Correct the cause and run `ankusa recover` again, or add --allow-gap to use only the intake log"
    )]
    Backup(#[from] ankusa_fleet::rescue::RescueError),
    /// The log starts after the position up to which the other node's backup has the hooks.
    #[error(
        "the intake log now starts at position {earliest}, and the other node's newest backup does not reach that far. \
         Run `ankusa backup now` on the other host, stop its node, and repeat `ankusa take-over`"
    )]
    Overtaken { earliest: u64 },
    #[error("cannot copy the hooks of the other node's backup: {0}")]
    OtherBackup(ankusa_fleet::rescue::RescueError),
    #[error(
        "the node's prefix in backup.store cannot be read, or belongs to a different store. In that case, {}",
        ankusa_host_loss::DRAIN_THEN_RESTORE
    )]
    OtherPrefix,
    #[error("cannot store a quarantined hook: {0}")]
    Quarantine(#[from] ankusa_commit::rows::RowError),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("the commit queue is closed")]
    QueueClosed,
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
