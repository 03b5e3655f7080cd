//! The write path of a group: building it, tracking the groups in flight, and writing and syncing it.
//!
//! The pipeline makes all decisions and does no I/O; the code that drives it only carries them out. Runs on
//! the shard core.

pub(crate) mod pipeline;
pub(crate) mod queue;
pub(crate) mod recorded;
pub(crate) mod spare;

pub(crate) mod growth;

pub(crate) mod group;

pub(crate) mod io;

pub(crate) mod cache;

pub(crate) mod notify;

pub use group::GroupBuilder;
