//! Reports a shard's disk space, from which the node decides whether background work may use more, and frees slots
//! on demand.
//!
//! A segment is *sealed* when nothing more is appended to it. If it has no live hook, it is *dead*. Its slot
//! becomes free when neither of the two retained checkpoints needs it, and no backup is copying it.
//!
//! Runs on the shard's core.

use super::Store;
use crate::checkpoint::CHECKPOINTS_KEPT;
use crate::disk::Disk;

/// The disk space of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardSpace {
    /// The free space of the file system, measured about once a second.
    pub free_bytes: u64,
    /// The size of the empty slots, except two that the shard needs: one for its next segment, and one for its next
    /// open, which also starts a segment.
    pub unused_bytes: u64,
    /// The part of the free space that the shard's checkpoints need.
    pub checkpoint_bytes: u64,
}

impl ShardSpace {
    /// Reads the store's current figures. Does no I/O.
    pub fn of<D: Disk>(store: &Store<D>) -> ShardSpace {
        let inner = &store.inner;
        let segment_bytes = inner.config.segment_bytes;
        let (_, reusable_bytes) = inner.slots.borrow().reusable(segment_bytes);
        ShardSpace {
            free_bytes: inner.writer.borrow().stats.free_bytes,
            unused_bytes: reusable_bytes.saturating_sub(segment_bytes),
            checkpoint_bytes: inner.checkpoint_room(),
        }
    }
}

impl<D: Disk> Store<D> {
    /// Takes up to two checkpoints to free the slots of the sealed segments without a live hook. Returns false if a
    /// backup or an error keeps such a slot in use.
    pub async fn free_finished_segments(&self) -> bool {
        let inner = &self.inner;
        for _ in 0..CHECKPOINTS_KEPT {
            if inner.dead_segments() > 0
                && (inner.admit_internal().is_err() || self.checkpoint().await.is_err())
            {
                return false;
            }
        }
        let is_needed = |segment| inner.is_end(segment) || self.state().live_in(segment).hooks > 0;
        self.segments().iter().all(|used| is_needed(used.segment))
    }
}
