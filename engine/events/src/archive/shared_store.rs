//! The handles that the cores and the archive's threads share: the store in use, its reader threads, and the last
//! errors.
//!
//! Any thread may use them. No lock is held during a request to the store.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use ankusa_recovery::objects::BackupStore;
use ankusa_ring::lock;
use ankusa_runtime::Pool;

/// The store in use. A reload replaces it when the S3 keys change.
pub struct SharedStore {
    store: Mutex<Arc<dyn BackupStore>>,
    /// Shared by the writes that have begun since the last call of [`SharedStore::running_writes`].
    writes: Mutex<Arc<()>>,
    /// Why erased hooks could not be removed from its objects.
    pub erasure_error: LastUploadError,
}

impl SharedStore {
    /// Wraps an open store, so that all threads follow a later [`SharedStore::replace`].
    pub fn new(store: Arc<dyn BackupStore>) -> Arc<SharedStore> {
        Arc::new(SharedStore {
            store: Mutex::new(store),
            writes: Mutex::default(),
            erasure_error: LastUploadError::default(),
        })
    }

    /// The current store. Call it again for each task, so that new keys take effect.
    pub fn get(&self) -> Arc<dyn BackupStore> {
        Arc::clone(&lock(&self.store))
    }

    /// Makes later calls of [`SharedStore::get`] return `store`. Running requests keep the old one.
    pub fn replace(&self, store: Arc<dyn BackupStore>) {
        *lock(&self.store) = store;
    }

    /// Registers a write. Hold the result from the choice of an object's hooks until it is stored, so that an erasure
    /// can wait for it.
    pub fn begin_write(&self) -> Arc<()> {
        Arc::clone(&lock(&self.writes))
    }

    /// Returns a reference that has no strong count once the writes that are running now have ended.
    pub fn running_writes(&self) -> Weak<()> {
        Arc::downgrade(&std::mem::take(&mut *lock(&self.writes)))
    }
}

/// A store, and the threads that read it.
#[derive(Clone)]
pub struct ArchiveReaders {
    /// The threads that run the blocking reads, so that a core never waits for the store.
    pub pool: Pool,
    /// The store that they read.
    pub store: Arc<SharedStore>,
}

/// The error of a writer's last upload, if it failed. The lock is never held during I/O.
#[derive(Clone, Default)]
pub struct LastUploadError(Arc<Mutex<Option<String>>>);

impl LastUploadError {
    /// The message of the last error, or `None` if the last attempt succeeded.
    pub fn get(&self) -> Option<String> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Records the outcome of an attempt. `None` clears the error.
    pub fn set(&self, error: Option<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }
}
