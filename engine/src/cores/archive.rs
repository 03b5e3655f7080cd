//! A core's access to the threads that read and write the archive.

use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, PoisonError};

use ankusa_recovery::objects::BackupStore;

/// Blocking work on the archive's store.
pub(crate) type ReadJob = Box<dyn FnOnce(&dyn BackupStore) + Send>;

/// The queue of the reader threads.
pub(crate) type ArchiveReaders = SyncSender<ReadJob>;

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
