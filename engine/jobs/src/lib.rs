//! Work that an operator starts on the hooks in the store: replaying, listing, counting, cancelling and purging them.
//!
//! A *delivery* is one hook's way to one sink. The store keeps each as a *row*, which waits, has finished, or is a
//! *dead letter*: it has failed for good, and stays until it is replayed or purged.
//!
//! - [`replay`] runs the replay jobs, which are durable and paced. A job is a [`replay::Part`] in each shard, and
//!   each kind of job implements [`replay::job::Replayer`]. The kinds that read the archive or the history are in
//!   `ankusa-events`.
//! - [`scan`] lists, cancels and purges the deliveries of one shard for an admin request.
//! - [`backlog`] counts the undelivered hooks of each sink, and [`drops`] those that the node has dropped by itself.
//! - [`revive`] resends the hooks that were recovered while their source was not configured.
//! - [`Finder`] recognizes the dead letters that a replay may have to leave out.
//!
//! The crate starts no thread. Its tasks run on the core that owns a shard, and yield regularly, so that they do not
//! delay new hooks.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod backlog;
mod decisions;
pub mod drops;
pub mod replay;
pub mod revive;
pub mod scan;

pub use decisions::{Finder, Tally};
