//! Connects the recovery driver, [`ankusa_recovery::run`], to open shards.
//!
//! A node's startup, `ankusa recover`, the simulation and [`Storage::open`](crate::Storage::open) all use this code.
//! They differ in their [`RecoveryTarget`], which says where the shards run.

mod adapter;
mod facts;
mod local;
mod shard;

pub use adapter::{RecoveryPort, RecoveryTarget};
pub use facts::{Facts, apply_stamp, node_state};
pub use local::{LocalParts, LocalPort, LocalTarget, OpenShard};
pub use shard::{Part, RecoveredShard, ShardRecovery};

use ankusa_recovery::PortError;

/// Wraps an error message in a [`PortError`].
pub fn failed(why: impl std::fmt::Display) -> PortError {
    PortError::Failed(why.to_string())
}
