//! Scans over the deliveries of one shard. Each runs on the shard's core and yields between slices.

pub mod by_key;
pub mod cancel;
pub mod dead_letters;
pub mod history;
pub mod purge;
pub mod unfinished;
pub mod waiting;
