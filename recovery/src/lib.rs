//! Reconciles a store with the intake log, and backs it up and restores it.
//!
//! [`boot`] has the startup steps of `dual` mode, as pure decisions and one driver, [`boot::run`].
//! `ankusa recover` runs the same driver on a stopped store. [`apply`] decides what happens to each
//! replayed record, and [`resume`] which deliveries a lost host has already made. The service supplies the rest, such as a source's current sinks and the
//! publishing of hooks, through the traits [`port::NodePort`] and [`apply::CurrentSources`].
//!
//! Invariants:
//!
//! - A replay never overwrites or drops a hook.
//! - A replay converges. It gives the same store if it is killed and restarted, if it runs twice,
//!   or if the log has duplicates in any order.
//! - A shard's offset never passes a record of that shard that is not durable in it.
//!
//! [`backup`] and [`restore`] rebuild a store on an empty host. Their calls block, so they run on a
//! background thread or offline.
//!
//! The crate uses no socket, and gets the time through the port. The client for buckets is in `recovery/bucket`.
//! The dual commit of a running node is not in this crate.

pub mod apply;

pub mod boot;

pub mod port;

pub mod quarantine;

pub mod backup;

pub mod objects;

pub mod restore;

pub mod resume;

#[cfg(test)]
mod tests;

pub use apply::{Applied, Batch, CurrentSource, CurrentSources, Groups, ShardApply};
pub use boot::{Options, Refusal, Start, Summary, run};
pub use port::{NodePort, NodeState, PortError, Progress, Republished, ShardEnd, ShardMark, Stamp};
