//! The dispatcher's view of the shard's store.
//!
//! `backlog` is the interface through which it reads rows and queues their results. The other
//! modules keep in memory what the store's index does not have. None of that is needed after a
//! restart. Runs on the shard's core.

pub mod backlog;
pub(crate) mod oldest;
pub(crate) mod replayed;
mod unapplied;
