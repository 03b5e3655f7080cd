//! The settings of a store. Constants of the on-disk format are defined with the format.
//!
//! The caller validates the values, except where noted.

use crate::ids::ShardId;

/// How a group is made durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncMode {
    /// A direct write, then `fdatasync`.
    #[default]
    Fdatasync,
    /// A direct write on a descriptor opened with `O_DSYNC`.
    Dsync,
}

impl SyncMode {
    /// Every mode.
    pub const ALL: [SyncMode; 2] = [SyncMode::Fdatasync, SyncMode::Dsync];

    /// Its name as a value of `wal.sync`.
    pub const fn name(self) -> &'static str {
        match self {
            SyncMode::Fdatasync => "fdatasync",
            SyncMode::Dsync => "dsync",
        }
    }

    /// The mode with this [`SyncMode::name`].
    pub fn named(name: &str) -> Option<SyncMode> {
        SyncMode::ALL.into_iter().find(|mode| mode.name() == name)
    }
}

/// The settings of one shard's store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The number of the shard to open.
    pub shard: ShardId,
    /// The uuid of the store. A segment with another uuid fails the open.
    pub store_uuid: [u8; 16],
    /// The key for dedupe hashes. The store itself does not use it.
    pub hash_key: [u8; 16],
    /// Size of a segment file, a multiple of 4 KiB, at least 64 KiB.
    pub segment_bytes: u64,
    /// Whether groups are synced with `fdatasync` or `O_DSYNC`.
    pub sync: SyncMode,
    /// Limit on groups being written or synced at the same time, 1 to 4.
    pub groups_inflight: usize,
    /// Size limit of a group. A single record above the limit gets a group of its own.
    pub group_bytes_max: usize,
    /// Limit on the number of records in a group.
    pub group_records_max: usize,
    /// New hooks are refused below this much free space. Reusable slots count as free space.
    pub min_free_bytes: u64,
    /// The number of shards on the disk. Each leaves the space that the others need for their next open.
    pub shards_on_disk: u32,
    /// New hooks are refused at this many live hooks. At most
    /// [`HOOKS_ADMITTED_MAX`](crate::state::HOOKS_ADMITTED_MAX).
    pub max_live_hooks: u64,
    /// The shard is not ready while a write has been in flight for longer than this.
    pub stall_ms: u64,
    /// A sealed segment is relocated when live hooks occupy less than this percentage of it.
    pub relocate_below_percent: u8,
    /// Rate limit for copying hooks during relocation.
    pub relocate_bytes_per_s: u64,
    /// After this much idle time, an empty frame is written to record that the last groups are durable.
    pub idle_claim_ms: u64,
    /// Pause between attempts to start a new segment after a failed write or sync.
    pub fence_retry_ms: u64,
    /// Size limit of the cache of recent groups, which serves reads right after an ack.
    pub cache_bytes_max: usize,
    /// Limit on stored dedupe rows. Whole files are dropped, oldest first, so the limit can be exceeded by
    /// the rows of one file.
    pub dedupe_keys_max: u64,
    /// Limit on records that wait in the store's queue for a group.
    pub queued_records_max: usize,
    /// A checkpoint is due when this many bytes were appended since the last one.
    pub checkpoint_log_bytes: u64,
    /// A checkpoint is due when this many segments were started since the last one.
    pub checkpoint_segments: u32,
    /// Limit on the number of slots. With 0, only disk space limits it.
    pub slots_max: u32,
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig {
            shard: ShardId(0),
            store_uuid: [0; 16],
            hash_key: [0; 16],
            segment_bytes: 128 << 20,
            sync: SyncMode::Fdatasync,
            groups_inflight: 2,
            group_bytes_max: 1 << 20,
            group_records_max: 4096,
            min_free_bytes: 256 << 20,
            shards_on_disk: 1,
            max_live_hooks: 20_000_000,
            stall_ms: 2_000,
            relocate_below_percent: 25,
            relocate_bytes_per_s: 16 << 20,
            idle_claim_ms: 100,
            fence_retry_ms: 500,
            cache_bytes_max: 16 << 20,
            dedupe_keys_max: 20_000_000,
            queued_records_max: 1 << 20,
            checkpoint_log_bytes: 1 << 30,
            checkpoint_segments: 8,
            slots_max: 0,
        }
    }
}
