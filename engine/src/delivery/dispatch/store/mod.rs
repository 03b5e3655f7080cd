//! The dispatcher's view of the shard's store.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! `backlog` is the interface through which the dispatcher reads rows and queues their results. The
//! other modules keep in memory what the store's index does not have. None of that is needed after a
//! restart. Runs on the shard's core.

pub mod backlog;
pub(crate) mod oldest;
pub(crate) mod replayed;
mod unapplied;
