//! The dispatcher's view of the shard's store.

pub mod backlog;
pub(crate) mod oldest;
pub(crate) mod replayed;
mod unapplied;
