//! The *reader threads*, which run the blocking reads of the archive or the history, so that no core waits for a store.
//!
//! Each store has a small pool with a limited queue. A core calls [`read`], and gets an error if the queue is full or
//! the time is up.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_cores::Core;
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::system::System;
use ankusa_runtime::{Pool, PoolError};
use ankusa_wal::Host;

use super::ArchiveError;
use crate::Events;
use crate::archive::{ArchiveReaders, SharedStore};

const THREADS: usize = 4;
const QUEUED_MAX: usize = 32;

/// How long a thread works before it offers its CPU to a core.
const PACER_SLICE: Duration = Duration::from_micros(100);

/// Keeps long work on a side thread from delaying a core that shares its CPU. Without it, the kernel
/// lets the thread finish a time slice of several milliseconds.
pub(crate) struct Pacer(Instant);

impl Pacer {
    pub(crate) fn new() -> Pacer {
        Pacer(Instant::now())
    }

    pub(crate) fn pause(&mut self) {
        if self.0.elapsed() >= PACER_SLICE {
            std::thread::yield_now();
            self.0 = Instant::now();
        }
    }
}

pub(crate) fn start(
    system: &System,
    name: &str,
    store: &Arc<SharedStore>,
) -> io::Result<ArchiveReaders> {
    Ok(ArchiveReaders {
        pool: Pool::start(system, name, THREADS, QUEUED_MAX)?,
        store: Arc::clone(store),
    })
}

/// Runs `work` on a reader thread and waits for its result.
///
/// # Cancel safety
/// May be dropped. Work that has not started is then skipped.
pub async fn read<T: Send + 'static>(
    core: &Core,
    events: &Events,
    timeout: Duration,
    work: impl FnOnce(&dyn BackupStore) -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, ArchiveError> {
    let readers = events.archive().readers().ok_or(ArchiveError::Disabled)?;
    read_on(readers, core.host(), timeout, work).await
}

/// Like [`read`], on the threads of another store.
pub(crate) async fn read_on<T: Send + 'static>(
    readers: &ArchiveReaders,
    host: &dyn Host,
    timeout: Duration,
    work: impl FnOnce(&dyn BackupStore) -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, ArchiveError> {
    let store = Arc::clone(&readers.store);
    let read = readers.pool.run(host, timeout, move || work(&*store.get()));
    read.await.map_err(|error| match error {
        PoolError::Busy => ArchiveError::Busy,
        PoolError::Timeout => ArchiveError::Timeout,
    })?
}
