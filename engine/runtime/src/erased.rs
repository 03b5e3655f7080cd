//! What a node knows of its erasures. Whatever stores or sends an old hook again asks here first.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use ankusa_ring::lock;
use ankusa_wal::HookId;

/// The ids of the erased hooks that a node knows of. Locked only briefly, so a core may use it.
#[derive(Default)]
pub struct ErasedIds {
    ids: Mutex<Arc<[HookId]>>,
    archive_erasures: AtomicU64,
}

impl ErasedIds {
    /// Counts the erasures that have written to the archive. What was read before one must be read again.
    pub fn archive_erasures(&self) -> u64 {
        self.archive_erasures.load(Ordering::SeqCst)
    }

    /// Adds one to [`ErasedIds::archive_erasures`].
    pub fn note_archive_erasure(&self) {
        self.archive_erasures.fetch_add(1, Ordering::SeqCst);
    }

    /// Sorted.
    pub fn all(&self) -> Arc<[HookId]> {
        Arc::clone(&lock(&self.ids))
    }

    /// Also true for an element of an erased request.
    pub fn contains(&self, id: HookId) -> bool {
        crate::element_id::covers(&lock(&self.ids), id)
    }

    /// Sorts outside the lock, and starts again if another thread has added IDs meanwhile.
    pub fn extend(&self, ids: &[HookId]) {
        let mut old = self.all();
        while ids.iter().any(|id| old.binary_search(id).is_err()) {
            let mut all = [&old[..], ids].concat();
            all.sort();
            all.dedup();
            let all = all.into();
            let mut current = lock(&self.ids);
            if Arc::ptr_eq(&current, &old) {
                *current = all;
            }
            old = Arc::clone(&current);
        }
    }
}
