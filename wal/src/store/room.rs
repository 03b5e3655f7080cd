//! Room for the next checkpoint, held in files of the shard.
//!
//! A store that is full gets its slots back through checkpoints, and each takes new blocks of the
//! disk, and an inode, before the oldest gives its own back. Another program may have taken every
//! one: so a shard keeps what the next checkpoint and its dedupe rows take, and lets go of it when
//! it writes them. Then the oldest checkpoint has gone, and there is room to hold again. Runs on the
//! shard core in the maintenance queue.

use super::inner::Inner;
use crate::disk::{BLOCK_BYTES, Disk};

/// The files that hold it, the first one the bytes too. As many as a new store makes until its
/// checkpoints give back what they take: two that stay, one more while it is written, and the
/// first file of dedupe rows.
const HELD: [&str; FILES_HELD] = [
    "checkpoint.room",
    "checkpoint-1.room",
    "checkpoint-2.room",
    "checkpoint-3.room",
];
pub(crate) const FILES_HELD: usize = 4;

/// What a checkpoint takes for a live hook with two sinks, and what it takes without any.
const BYTES_PER_HOOK: u64 = 64;
const BYTES_LEAST: u64 = 32 << 10;

impl<D: Disk> Inner<D> {
    /// About what the next checkpoint takes, and as much for dedupe rows.
    pub(super) fn next_checkpoint(&self) -> u64 {
        let state = self.state.borrow();
        let live = state.live_hooks() * BYTES_PER_HOOK + state.table_bytes() as u64;
        let upkeep = self.upkeep.borrow();
        let last = upkeep.newest.as_ref().map_or(0, |named| named.bytes);
        self.disk.create_bytes() + 2 * (BYTES_LEAST + live.max(last))
    }

    /// What new slots leave of the disk for checkpoints: the next one, and its successor; less what
    /// is held.
    pub(crate) fn checkpoint_room(&self) -> u64 {
        (2 * self.next_checkpoint()).saturating_sub(self.room_held.get())
    }

    /// Holds what the next checkpoint takes, or as much of it as there is.
    pub(crate) async fn hold_room(&self) {
        if self.upkeep.borrow().is_running {
            return;
        }
        let (wanted, held) = (self.next_checkpoint(), self.room_held.get());
        if held < wanted {
            self.hold_bytes(wanted, held).await;
        }
        for name in &HELD[self.files_held.get()..] {
            // A checkpoint that begins meanwhile has let go of all.
            if self.disk.hold(name, 0).await.is_err() || self.upkeep.borrow().is_running {
                return;
            }
            self.files_held.set(self.files_held.get() + 1);
        }
    }

    async fn hold_bytes(&self, wanted: u64, held: u64) {
        let Ok(space) = self.disk.space().await else {
            return;
        };
        // Ahead of what is wanted, so that it does not grow every second.
        let all = wanted + wanted / 4;
        let bytes = all.min(held + space.free_bytes) / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        if bytes <= held {
            return;
        }
        match self.disk.hold(HELD[0], bytes).await {
            Ok(()) if self.upkeep.borrow().is_running => {}
            Ok(()) => self.room_held.set(bytes),
            Err(error) => {
                tracing::debug!(shard = %self.config.shard, %error, "cannot reserve disk space for the next checkpoint");
            }
        }
    }

    /// Lets go of it when the disk has too little without.
    pub(crate) async fn use_room(&self) {
        let space = self.disk.space().await.unwrap_or_default();
        // Other shards may count on the same inodes at this moment.
        let files = u64::from(self.config.shards_on_disk.max(1)) * FILES_HELD as u64;
        if space.free_bytes >= self.next_checkpoint() && space.free_files >= files {
            return;
        }
        self.room_held.set(0);
        self.files_held.set(0);
        let mut is_held = false;
        // What is missing shows when the checkpoint is written. The sync brings the blocks back.
        for name in HELD {
            is_held |= self.disk.remove(name).await.is_ok();
        }
        if is_held {
            let _ = self.disk.sync_dir().await;
        }
    }
}
