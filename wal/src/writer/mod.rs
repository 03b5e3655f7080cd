//! The write path of a group: building it, tracking the groups in flight, and writing and syncing it.
//!
//! `pipeline` decides when a group is durable or fenced, and does no I/O. The `store` module owns one set of these
//! parts for each shard, and uses it only on the shard's core.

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
