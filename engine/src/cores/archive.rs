//! A core's access to the threads that read and write the archive.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use ankusa_recovery::objects::BackupStore;

use crate::platform::pool::Pool;
use crate::platform::system::lock;

/// The store in use. A reload replaces it when the S3 keys change.
pub(crate) struct SharedStore {
    store: Mutex<Arc<dyn BackupStore>>,
    /// Shared by the writes that have begun since the last call of [`SharedStore::running_writes`].
    writes: Mutex<Arc<()>>,
    /// Why erased hooks could not be removed from its objects.
    pub(crate) erasure_error: LastUploadError,
}

impl SharedStore {
    pub(crate) fn new(store: Arc<dyn BackupStore>) -> Arc<SharedStore> {
        Arc::new(SharedStore {
            store: Mutex::new(store),
            writes: Mutex::default(),
            erasure_error: LastUploadError::default(),
        })
    }

    pub(crate) fn get(&self) -> Arc<dyn BackupStore> {
        Arc::clone(&lock(&self.store))
    }

    pub(crate) fn replace(&self, store: Arc<dyn BackupStore>) {
        *lock(&self.store) = store;
    }

    /// Hold the result from the choice of an object's hooks until it is stored, so that an erasure can wait for it.
    pub(crate) fn begin_write(&self) -> Arc<()> {
        Arc::clone(&lock(&self.writes))
    }

    /// Has no strong reference once the writes that are running now have ended.
    pub(crate) fn running_writes(&self) -> Weak<()> {
        Arc::downgrade(&std::mem::take(&mut *lock(&self.writes)))
    }
}

/// A store, and the threads that read it.
#[derive(Clone)]
pub(crate) struct ArchiveReaders {
    pub(crate) pool: Pool,
    pub(crate) store: Arc<SharedStore>,
}

/// The error of a writer's last upload, if it failed. The lock is never held during I/O.
#[derive(Clone, Default)]
pub(crate) struct LastUploadError(Arc<Mutex<Option<String>>>);

impl LastUploadError {
    pub(crate) fn get(&self) -> Option<String> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn set(&self, error: Option<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }
}
