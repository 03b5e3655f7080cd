//! Marks archived hooks as erased. Objects are never rewritten; every reader skips a marked hook.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use ankusa_recovery::objects::BackupStore;
use ankusa_wal::HookId;

use super::layout;

static COUNT: AtomicU64 = AtomicU64::new(0);

/// How many markers this process has written. A reader that keeps a listing renews it when this changes.
pub(crate) fn count() -> u64 {
    COUNT.load(Ordering::Acquire)
}

/// Durably stores a marker for each hook, whether or not it has been archived yet. Blocking.
pub(crate) fn mark(store: &dyn BackupStore, ids: &[HookId]) -> io::Result<()> {
    for id in ids {
        layout::put(store, &layout::marker_path(*id), &[])?;
        COUNT.fetch_add(1, Ordering::Release);
    }
    Ok(())
}
