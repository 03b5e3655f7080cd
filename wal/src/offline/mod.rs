//! Tools for a store that is not running: inspect it, verify it, repair it, and benchmark its disk.
//!
//! The caller must hold the data directory's lock. Each tool returns a report with [`std::fmt::Display`] for
//! people and `to_json` for programs, so the command line only parses arguments. An unreadable block is
//! reported with its position and does not raise a signal. The tools hold a whole segment in memory at a
//! time.
//!
//! Verification shares the on-disk formats with the open, but implements the recovery rules separately, as an
//! independent check. Only [`repair`](repair::repair) changes the store.

pub mod scan;

pub mod judge;

pub mod checkpoints;

pub mod lost;

pub mod verify;

pub mod stat;

pub mod dump;

pub mod repair;

pub mod bench;

pub mod recommend;

#[cfg(test)]
mod tests;

use std::io;

use thiserror::Error;

pub use bench::{BenchConfig, BenchReport, device_bench};
pub use dump::{DumpItem, DumpOptions, dump};
pub use lost::LostHook;
pub use repair::{RepairPlan, RepairReport, repair};
pub use scan::{ShardScan, scan};
pub use stat::{StatReport, stat};
pub use verify::{VerifyReport, verify};

/// Why a tool could not run. Damage in the store is not an error; it is part of the report.
#[derive(Debug, Error)]
pub enum OfflineError {
    /// A disk operation failed.
    #[error("{doing} {name}: {source}")]
    Io {
        /// The operation that failed, for the error message.
        doing: &'static str,
        /// The name of the file, or empty for the directory.
        name: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The requested file is not a slot of the shard.
    #[error("slot {0} does not exist")]
    NoSlot(String),
    /// The repair plan was not confirmed. Nothing was changed.
    #[error("not confirmed, nothing was changed")]
    Declined,
    /// The damage cannot be repaired, for the given reason.
    #[error("cannot repair: {0}")]
    NoRepair(String),
}

pub(crate) fn io_error<'a>(
    doing: &'static str,
    name: &'a str,
) -> impl FnOnce(io::Error) -> OfflineError + 'a {
    move |source| OfflineError::Io {
        doing,
        name: name.to_owned(),
        source,
    }
}
