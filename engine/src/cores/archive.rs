//! A core's access to the threads that read and write the archive.

use std::sync::{Arc, Mutex, PoisonError};

use ankusa_recovery::objects::BackupStore;

use crate::platform::pool::Pool;
use crate::platform::system::lock;

/// The store in use. A reload replaces it when the S3 keys change.
pub(crate) struct SharedStore(Mutex<Arc<dyn BackupStore>>);

impl SharedStore {
    pub(crate) fn new(store: Arc<dyn BackupStore>) -> Arc<SharedStore> {
        Arc::new(SharedStore(Mutex::new(store)))
    }

    pub(crate) fn get(&self) -> Arc<dyn BackupStore> {
        Arc::clone(&lock(&self.0))
    }

    pub(crate) fn replace(&self, store: Arc<dyn BackupStore>) {
        *lock(&self.0) = store;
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
