//! `wal.*` and `queue.*`: the store of each shard, and the queue of hooks waiting for a commit.

use ankusa_wal::SyncMode;

use crate::key::{Key, Unit};
use crate::values::Reader;

/// The guarantee that a 2xx response gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalType {
    /// Durable on this host.
    Disk,
    /// Durable on this host and confirmed in the intake log.
    Dual,
    /// Every sink confirmed the delivery; nothing is stored.
    None,
}

/// `wal.*`.
#[derive(Clone, Debug, PartialEq)]
pub struct WalConfig {
    /// The guarantee that a 2xx response gives.
    pub kind: WalType,
    /// The size of a segment, in bytes; a multiple of 4096.
    pub segment_bytes: u64,
    /// How a group is made durable.
    pub sync: SyncMode,
    /// Limit on concurrent group writes, per shard.
    pub groups_inflight: u8,
    /// The size limit of a group. A larger record gets its own group.
    pub group_max_bytes: u64,
    /// Limit on the records in a group.
    pub group_max_records: u64,
    /// Hooks are refused below this much free space. `None` means two segments per shard.
    pub min_free_bytes: Option<u64>,
    /// Hooks are refused when the node has more undelivered hooks than this.
    pub max_live_hooks: u64,
    /// A write that takes longer makes the shard unready.
    pub stall_ms: u64,
    /// A sealed segment is relocated when less than this percentage of it is live.
    pub relocate_below_percent: u8,
    /// Whether to accept a file system that may lose synced data.
    pub allow_unsafe_filesystem: bool,
    /// With `type: none`: how long a request waits for its sinks.
    pub publish_timeout_ms: u64,
}

/// `queue.*`: hooks that wait to be committed, per node.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueConfig {
    /// Limit on the number of waiting hooks.
    pub max_records: u64,
    /// Limit on their total size.
    pub max_bytes: u64,
}

pub(crate) const KEYS: &[Key] = &[
    Key::word(
        "wal.type",
        &["disk", "dual", "none"],
        "What a 2xx guarantees. `disk`: the hook is durable on this host. `dual`: it is also \
         confirmed in the intake log. `none`: every sink has confirmed it, and nothing is stored.",
    )
    .or("disk"),
    Key::int(
        "wal.publish_timeout_ms",
        100,
        59_000,
        Unit::Millis,
        "With `type: none`: how long a request waits for its sinks. Must be below `http.limits.request_deadline_ms`.",
    )
    .or("8000"),
    Key::int(
        "wal.segment_bytes",
        1 << 20,
        4 << 30,
        Unit::Bytes,
        "Segment size; a multiple of 4096. The first start allocates three segments per shard. On a [small volume](../operate/sizing.md#disk-space), the default is lower.",
    )
    .or("128 MiB"),
    Key::word(
        "wal.sync",
        &["fdatasync", "dsync"],
        "How a group is made durable. On a disk with a [volatile cache and FUA writes](../operate/install.md#write-caches), the default is `dsync`, which bypasses the cache.",
    )
    .or("fdatasync"),
    Key::int(
        "wal.groups_inflight",
        1,
        4,
        Unit::Of("groups"),
        "Maximum concurrent group writes per shard. In `disk` mode with a volatile write cache, a group under 64 KiB waits for the previous one.",
    )
    .or("2"),
    Key::int(
        "wal.group_max_bytes",
        64 << 10,
        ankusa_wal::disk::IO_BYTES_MAX as u64,
        Unit::Bytes,
        "Maximum size of a group. A larger hook is written as its own group.",
    )
    .or("1 MiB"),
    Key::int(
        "wal.group_max_records",
        1,
        65_536,
        Unit::Of("records"),
        "Maximum records in a group.",
    )
    .or("4096"),
    Key::int(
        "wal.min_free_bytes",
        0,
        1 << 50,
        Unit::Bytes,
        "Minimum free disk space. Below it, hooks get 503 `store_full`. Reusable slots count as \
         free.",
    )
    .or_computed("two segments per shard"),
    Key::int(
        "wal.max_live_hooks",
        1_000,
        1_000_000_000,
        Unit::Of("hooks"),
        "Maximum undelivered hooks on the node. Above it, hooks get 503 `store_full`. One \
         shard holds at most 33,554,432.",
    )
    .or("20000000").live(),
    Key::int(
        "wal.stall_ms",
        100,
        600_000,
        Unit::Millis,
        "A write that takes longer than this makes the node not ready.",
    )
    .or("2000"),
    Key::int(
        "wal.relocate_below",
        0,
        90,
        Unit::Percent,
        "When less than this percentage of a sealed segment is live, its hooks are copied so \
         that the slot can be reused. 0 disables this.",
    )
    .or("25"),
    Key::boolean(
        "wal.allow_unsafe_filesystem",
        "Allows a data directory on FUSE, NFS, overlay, virtiofs or tmpfs, which may lose synced data.",
    )
    .or("false"),
    Key::int(
        "queue.max_records",
        1,
        10_000_000,
        Unit::Of("hooks"),
        "Maximum hooks waiting for a commit on the node. Above it, hooks get 503 `overload`.",
    )
    .or("10000"),
    Key::int(
        "queue.max_bytes",
        1 << 20,
        1 << 40,
        Unit::Bytes,
        "Maximum total size of the hooks waiting for a commit.",
    )
    .or("256 MiB"),
];

impl WalConfig {
    pub fn read(r: &Reader<'_>) -> WalConfig {
        WalConfig {
            kind: match r.text("type").as_str() {
                "dual" => WalType::Dual,
                "none" => WalType::None,
                _ => WalType::Disk,
            },
            segment_bytes: r.int("segment_bytes"),
            sync: SyncMode::named(&r.text("sync")).unwrap_or_default(),
            groups_inflight: r.small("groups_inflight"),
            group_max_bytes: r.int("group_max_bytes"),
            group_max_records: r.int("group_max_records"),
            min_free_bytes: r.int_opt("min_free_bytes"),
            max_live_hooks: r.int("max_live_hooks"),
            stall_ms: r.int("stall_ms"),
            relocate_below_percent: r.small("relocate_below"),
            allow_unsafe_filesystem: r.boolean("allow_unsafe_filesystem"),
            publish_timeout_ms: r.int("publish_timeout_ms"),
        }
    }
}

impl QueueConfig {
    pub fn read(r: &Reader<'_>) -> QueueConfig {
        QueueConfig {
            max_records: r.int("max_records"),
            max_bytes: r.int("max_bytes"),
        }
    }
}
