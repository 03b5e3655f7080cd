//! Tests backups of a simulated shard into a folder that can lose unsynced data.
#![allow(clippy::unwrap_used)]

mod ahead;
mod crashes;
mod folder;
mod refusals;
mod rig;
mod round_trip;
