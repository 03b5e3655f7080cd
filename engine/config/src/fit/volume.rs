//! Chooses the segment size for the data volume. The size is not stored: the segment files show it.

use std::fs;
use std::path::Path;

use ankusa_limits::budget::RESERVE_SEGMENTS;
use ankusa_wal::ShardId;
use ankusa_wal::data_dir::shard_dir;

use super::{MIB, Setting};
use crate::Config;

/// A shard uses about six segments, and the history leaves four free. The rest is for a backlog.
const SEGMENTS_PER_SHARD: u64 = 16;

/// The space that a store can use.
#[derive(Clone, Copy, Debug, Default)]
pub struct Volume {
    /// The free space and the existing segments together.
    pub(super) bytes: u64,
    pub(super) shards: u64,
    pub(super) smallest_segment: Option<u64>,
}

/// The free space for a directory that may not exist yet. Blocking.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let dir = std::path::absolute(dir).ok()?;
    let space = dir
        .ancestors()
        .find_map(|path| rustix::fs::statvfs(path).ok())?;
    // Some FUSE file systems report no size.
    (space.f_blocks > 0).then(|| space.f_bavail.saturating_mul(space.f_frsize))
}

impl Volume {
    /// Blocking.
    pub fn inspect(data_dir: &Path) -> Option<Volume> {
        let mut shards = 0;
        let mut sizes = Vec::new();
        while let Ok(files) = fs::read_dir(shard_dir(data_dir, ShardId(shards))) {
            let segments = files
                .flatten()
                .filter(|file| file.path().extension() == Some("wal".as_ref()));
            sizes.extend(segments.filter_map(|file| Some(file.metadata().ok()?.len())));
            shards += 1;
        }
        Some(Volume {
            bytes: free_bytes(data_dir)?.saturating_add(sizes.iter().sum()),
            shards: shards.into(),
            // A crash can leave an empty file.
            smallest_segment: sizes.into_iter().filter(|size| *size >= MIB).min(),
        })
    }

    /// The largest power of two that fits. The segments of an existing store can grow, but do not shrink.
    pub fn segment_bytes(&self, shards: u64) -> u64 {
        let share = self.bytes / (SEGMENTS_PER_SHARD * shards.max(self.shards).max(1));
        let existing = self.smallest_segment.unwrap_or(0) / MIB * MIB;
        existing.max(1 << share.max(MIB).ilog2())
    }
}

impl Config {
    /// Lowers the default of `wal.segment_bytes` if the data volume is small, and chooses that of `wal.sync`. Blocking.
    pub fn fit_data_volume(&mut self) {
        self.fit_sync_mode();
        if !self.has_wal() {
            return;
        }
        if let Some(volume) = Volume::inspect(&self.node.data_dir) {
            self.fit_segments(volume);
        }
    }

    pub(super) fn fit_segments(&mut self, volume: Volume) {
        let shards = self.core_count().max(self.node.shards.map_or(0, u64::from));
        let min = (self.largest_hook_bytes() + 1).max(2 * self.wal.group_max_bytes);
        let bytes = volume.segment_bytes(shards).max(min.next_multiple_of(MIB));
        self.lower_default(Setting::Segment, bytes);
        self.show_preset_bodies();
    }

    fn min_free_bytes(&self, shards: usize) -> u64 {
        self.wal
            .min_free_bytes
            .unwrap_or(2 * self.wal.segment_bytes * shards as u64)
    }

    /// The free space at which the node's own work pauses.
    pub fn hook_reserve_bytes(&self, shards: usize) -> u64 {
        self.min_free_bytes(shards) + RESERVE_SEGMENTS * self.wal.segment_bytes * shards as u64
    }

    /// The free space that the history and the archive leave for the WAL. By default, it is the same.
    pub fn wal_reserve_bytes(&self, shards: usize) -> u64 {
        self.hook_reserve_bytes(shards)
            .max(2 * self.min_free_bytes(shards))
    }
}
