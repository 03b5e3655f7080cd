//! The limits that the commit path applies while another process may be using this node ID.
//!
//! That happens if a replacement has started while the old host still runs. Both then publish to the same partition. Two
//! rules keep their hooks safe:
//!
//! - The process that no longer owns the ID is *superseded*, and acknowledges nothing further.
//! - The owner's offsets stay below the other process's records until it has read them. An offset beyond them would make
//!   every later recovery skip those hooks.
//!
//! The node has one `Overlap`. Core 0 sets the limits, and every core reads them. Core 0 also runs the task that reads
//! the other process's records. An intake log in a bucket can also lower the limit on the offsets, from any thread,
//! with `note_unread`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ankusa_wal::LogOffset;

#[derive(Debug)]
pub struct Overlap {
    /// Another process has become the owner of the node ID.
    is_superseded: AtomicBool,
    offset_limit: AtomicU64,
    /// The lowest position that was passed to `note_unread` and is not taken yet, or `u64::MAX`.
    unread: AtomicU64,
}

impl Default for Overlap {
    fn default() -> Overlap {
        Overlap {
            is_superseded: AtomicBool::new(false),
            offset_limit: AtomicU64::new(u64::MAX),
            unread: AtomicU64::new(u64::MAX),
        }
    }
}

impl Overlap {
    /// Refuses all new hooks until the process ends.
    pub fn set_superseded(&self) {
        self.is_superseded.store(true, Ordering::Release);
    }

    pub fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::Acquire)
    }

    /// Keeps the offsets of all shards below `position`, so that the next recovery reads it. `None` removes the
    /// limit.
    pub fn limit_offset(&self, position: Option<u64>) {
        let limit = position.unwrap_or(u64::MAX);
        self.offset_limit.store(limit, Ordering::Release);
    }

    pub fn offset_limit(&self) -> LogOffset {
        // Load `unread` first. In the other order, this could miss both limits:
        //
        // 1. This core loads `offset_limit`, which is not set yet.
        // 2. In `take_unread`, core 0 sets `offset_limit` and clears `unread`.
        // 3. This core loads `unread`, and lets its offset pass the unread records.
        let unread = self.unread.load(Ordering::Acquire);
        LogOffset(self.offset_limit.load(Ordering::Acquire).min(unread))
    }

    /// Limits the offsets at once, because a listing of the bucket has shown another writer's records
    /// from `position` on. Call it before any shard learns the new end of the log, or an offset could
    /// pass those records. Any thread may call this.
    pub fn note_unread(&self, position: u64) {
        self.unread.fetch_min(position, Ordering::AcqRel);
    }

    /// Passes a noted position to `watch`, and then clears it. `watch` must call `limit_offset` before it returns, and
    /// the caller must then read the log to its end.
    ///
    /// A later position that is noted during the call is cleared too, but its records are still read:
    ///
    /// 1. Core 0 loads the position 10, and `watch` limits the offsets.
    /// 2. Another thread notes the position 20.
    /// 3. Core 0 clears the note. It then reads to the head of the log, which includes 20.
    pub fn take_unread(&self, watch: impl FnOnce(u64)) {
        let position = self.unread.load(Ordering::Acquire);
        if position != u64::MAX {
            watch(position);
            self.unread.store(u64::MAX, Ordering::Release);
        }
    }
}
