//! The reasons for which a node does not start.

use std::io;
use std::path::PathBuf;

use ankusa_cores::ask::NoAnswer;
use ankusa_fleet::managed::TooManySinks;
use ankusa_intake::AskError;
use ankusa_recovery::Refusal;
use ankusa_wal::data_dir::HomeError;
use ankusa_wal::{OpenError, ShardId};

use super::port::PortError;

/// Why startup failed. The message is for the operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum StartError {
    #[error("node.cores: {0}")]
    Cores(String),
    #[error(transparent)]
    DataDir(#[from] HomeError),
    #[error("cannot update the file try-out in the data directory: {0}")]
    TryoutMarker(io::Error),
    #[error("cannot inspect {}: {source}", .dir.display())]
    Inspect { dir: PathBuf, source: io::Error },
    /// The findings of the check of the host and its file system.
    #[error("{}", .0.join("\n"))]
    Preflight(Vec<String>),
    #[error("{}: {source}", .dir.display())]
    ListShard { dir: PathBuf, source: io::Error },
    #[error(
        "wal.type is none, but {} contains a WAL that may hold undelivered hooks. Deliver them under the \
         previous wal.type, then set node.data_dir to an empty directory",
        .0.display()
    )]
    UnusedWal(PathBuf),
    #[error("shard {shard} ({}): {source}", .dir.display())]
    ShardDir {
        shard: ShardId,
        dir: PathBuf,
        source: io::Error,
    },
    #[error("shard {shard} ({}): {source}{advice}", .dir.display())]
    OpenShard {
        shard: ShardId,
        dir: PathBuf,
        source: Box<OpenError>,
        advice: String,
    },
    #[error("shard {0}: {1}")]
    DedupeKeys(ShardId, Box<OpenError>),
    #[error(transparent)]
    Refused(Box<Refusal>),
    #[error(
        "the store uses partition {stored} of the intake log, but the node is publishing to {publishing}: \
         restart the node"
    )]
    Partition { stored: u32, publishing: u32 },
    #[error("core {0}: cannot start the intake log client: {1}")]
    Publisher(usize, AskError),
    #[error(transparent)]
    NoAnswer(#[from] NoAnswer),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("cannot start the ingest task")]
    IngestTask,
    #[error(transparent)]
    ManagedSource(#[from] TooManySinks),
    #[error(transparent)]
    Port(#[from] PortError),
    /// The error of a function that reports it as text.
    #[error("{0}")]
    Message(String),
}
