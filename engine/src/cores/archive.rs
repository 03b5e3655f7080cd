//! A core's access to the threads that read the archive.

use std::sync::mpsc::SyncSender;

use ankusa_recovery::objects::BackupStore;

/// Blocking work on the archive's store.
pub(crate) type ReadJob = Box<dyn FnOnce(&dyn BackupStore) + Send>;

/// The queue of the reader threads.
pub(crate) type ArchiveReaders = SyncSender<ReadJob>;
