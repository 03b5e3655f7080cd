//! Scans over the deliveries of one shard. Each runs on the shard's core and yields between slices.
//!
//! A *slice* is the limited number of hooks or deliveries that a scan examines at a time. The store can change between
//! two slices, so a result is no snapshot. The admin API asks every shard, and combines their results.

pub mod by_key;
pub mod cancel;
pub mod dead_letters;
pub mod history;
pub mod purge;
pub mod unfinished;
pub mod waiting;
