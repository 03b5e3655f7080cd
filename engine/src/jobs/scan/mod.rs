//! Scans over the deliveries of one shard. Each runs on the shard's core and yields between slices.

pub(crate) mod by_key;
pub(crate) mod cancel;
pub(crate) mod dead_letters;
pub(crate) mod history;
pub(crate) mod purge;
pub(crate) mod unfinished;
pub(crate) mod waiting;
