//! Connects [`ankusa_recovery::run`], which replays the intake log into the shards, to a node.
//!
//! A recovery runs at startup across the cores ([`mesh`]), or on a stopped store as `ankusa recover`, which first
//! repairs damaged acknowledged data ([`heal`]). Both use the same driver, log client and code for each shard, and so
//! does the simulation. This file builds their options from the configuration.
//!
//! [`ConfiguredSources`] supplies the current sinks of each source, `ankusa_storage::recover` recovers the shards,
//! and `HomeKeeper` holds the store's node-wide metadata. `ankusa-recovery` defines the steps and their decision
//! table, and `ankusa_commit::dual` does the publishing.

pub mod current_sources;
pub(crate) mod dry;
pub mod heal;
pub mod log_reset;
pub mod mesh;

#[cfg(test)]
mod tests;

pub use current_sources::{ConfiguredSources, serving_sources};
pub use dry::DryPort;
pub use mesh::at_boot;

use std::time::Duration;

use ankusa_config::{Config, IntakeConfig};
use ankusa_cores::ingest::quarantine_keys;
use ankusa_cores::log::Topic;
use ankusa_recovery::{Options, Start};

/// The most log records in one batch that is applied to a shard.
const CHUNK_RECORDS: usize = 500;

/// Limit per shard on batches that are submitted but not yet durable.
const BATCHES_PER_SHARD: usize = 4;

/// Builds the recovery options from the configuration.
pub fn options(config: &Config, intake: &IntakeConfig, shards: usize) -> Options {
    Options {
        node: intake.node_id.clone(),
        expected: Topic::of(config, intake).expected,
        verify: intake.verify_topic,
        wait: true,
        probe: Duration::from_millis(intake.probe_ms),
        start: Start::Stored,
        replay: intake.recover_on_boot,
        allow_gap: false,
        dry_run: false,
        chunk_records: CHUNK_RECORDS,
        // Leave room for per-record overhead, so that a batch fits in one group commit of the WAL.
        chunk_bytes: config.wal.group_max_bytes as usize / 4 * 3,
        inflight: BATCHES_PER_SHARD * shards.max(1),
        ended_bytes_max: ended_bytes_max(config),
        keys: quarantine_keys(config),
    }
}

/// The memory limit, in bytes, for remembering which deliveries a lost host had already ended. The intake log lists
/// those in its *progress records*.
pub fn ended_bytes_max(config: &Config) -> usize {
    config.recovery_bytes() / 2
}

/// The memory limit, in bytes, for the dedupe keys that each shard keeps during a recovery, so that it can write them
/// to the event history of the recovered hooks. `shards` is the number of shards.
pub fn subject_bytes_max(config: &Config, shards: u16) -> usize {
    config.recovery_bytes() / 4 / usize::from(shards.max(1))
}
