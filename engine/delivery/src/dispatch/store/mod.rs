//! The view of the shard's store for the *dispatcher*, the part of a shard that delivers its hooks.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! `backlog` is the interface through which the dispatcher reads rows and queues their results. The
//! other modules keep in memory what the store's index does not have: each sink's oldest hook, the
//! replay that has made a row due, and the attempt counts that wait for a commit group. None of that
//! is needed after a restart. Runs on the shard's core.

pub(crate) mod backlog;
pub(crate) mod oldest;
pub(crate) mod replayed;
mod unapplied;
