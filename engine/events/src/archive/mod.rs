//! The archive: every accepted hook, in compressed objects in a directory or bucket.
//!
//! A hook is committed with an archive *hold*, which keeps it in the WAL. On each core, a [`Feeder`] copies the held
//! hooks of a shard. The `encoder` threads compress them into *objects*, and the `uploader` threads store those. A hold
//! is released only after its object is stored. The hold is the only durable state, so a crash or restore can archive a
//! hook twice but cannot skip one.
//!
//! [`Archive`] starts and owns these threads, and those of [`readers`], on which every read runs. `engine/formats.md`
//! specifies the object format.

pub(crate) mod batch;
mod blank;
mod core_task;
pub(crate) mod coverage;
mod encoder;
pub mod erase;
mod evict;
mod feeder;
mod interval;
pub(crate) mod layout;
pub(crate) mod line;
pub(crate) mod object;
mod ranges;
pub(crate) mod read_ahead;
pub mod readers;
mod replay;
pub(crate) mod retention;
pub mod search;
mod shared_store;
#[cfg(test)]
pub(super) mod tests;
mod uploader;
pub(crate) mod volume;
mod walk;
mod writer;

use std::io;
use std::sync::{Arc, Mutex};

use ankusa_bucket::Traffic;
use ankusa_config::Config;
use ankusa_cores::NodeState;
use ankusa_runtime::metrics::Registry;

use self::encoder::Queue;
use self::uploader::Uploaders;
use self::writer::{GROUP_CORES, Group, Writer};
use crate::history::Place;
use crate::index::Index;

pub use core_task::wait_until_flushed;
pub use feeder::{Batch, Feeder, Outlet};
pub use layout::{ALWAYS, DAY_MS, HOUR_MS, Listing, Period};
pub use line::Text;
pub use replay::ArchiveReplay;
pub(crate) use replay::{PAGE_BYTES, Target, has_unarchived, period_of};
pub use shared_store::{ArchiveReaders, LastUploadError, SharedStore};
pub use volume::VolumeUsage;

/// The archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The node has no archive.
    #[error("archive.store is not set")]
    Disabled,
    /// The queue of the reader threads is full.
    #[error("too many archive reads are waiting")]
    Busy,
    /// The read did not end within its time limit.
    #[error("the archive read timed out")]
    Timeout,
    /// A request to the directory or bucket failed.
    #[error("cannot read the archive: {0}")]
    Store(#[from] io::Error),
    /// An object was read, but its content is not valid.
    #[error("archive object {path} cannot be decoded: {cause}")]
    Damaged {
        /// The path of the object, relative to the root of the store.
        path: String,
        /// What is wrong with it.
        cause: String,
    },
}

impl ArchiveError {
    /// Whether the object must be restored before it can be read. A search skips and reports it.
    pub(crate) fn is_cold(&self) -> bool {
        matches!(self, ArchiveError::Store(error) if ankusa_bucket::is_in_cold_storage(error))
    }
}

/// The archive threads of a node. Without `archive.store` there are none.
#[derive(Clone, Default)]
pub struct Archive {
    store: Option<Arc<SharedStore>>,
    /// The search index of the archived hooks. `None` without `archive.store`.
    pub index: Option<Arc<Index>>,
    readers: Option<ArchiveReaders>,
    /// The handle through which each core sends hooks to the encoders, by core index.
    writers: Vec<Writer>,
    /// Why the last deletion of old objects failed.
    pub retention_error: LastUploadError,
    volume: Arc<Mutex<Option<volume::VolumeUsage>>>,
}

impl Archive {
    /// Starts the threads. Sends no request, so a store that is down does not delay startup.
    pub(crate) fn start(
        node: &NodeState,
        config: &Arc<Config>,
        cores: usize,
        retention: &Arc<ankusa_runtime::retention::RetentionHold>,
        erased: &Arc<ankusa_runtime::erased::ErasedIds>,
        registry: &Arc<Registry>,
    ) -> io::Result<Archive> {
        let system = node.system();
        let settings = &config.archive;
        if settings.store.is_none() {
            return Ok(Archive::default());
        }
        let store = match system.simulator() {
            Some(simulator) => simulator.archive_store(),
            None => config.open_store("archive.store", Traffic::Background)?,
        };
        let store = SharedStore::new(store.into());
        let retention_error = LastUploadError::default();
        if let days @ 1.. = settings.retention_days {
            let hold = Arc::clone(retention);
            let node = (!config.sharing.is_shared).then(|| config.store_prefix());
            retention::start(
                system,
                Arc::clone(&store),
                config.parallel_requests(),
                move || hold.days(ankusa_config::snapshot::ARCHIVE_RETENTION, days),
                node,
                Arc::clone(registry),
                retention_error.clone(),
            )?;
        }
        let index = Index::new(system, Place::Archive, &store, config, node.headroom());
        if settings.enabled {
            index.start()?;
        }
        let mut writers = Vec::new();
        while writers.len() < cores {
            let uploaders = Uploaders::start(
                node,
                erased,
                &config.store_prefix(),
                &store,
                &index,
                registry,
            )?;
            let encoders = (0..GROUP_CORES.min(cores - writers.len())).map(|_| {
                let uploaders = uploaders.clone();
                let output = Box::new(move |object, receipts| uploaders.send(object, receipts));
                Queue::start(system, settings, &index, output)
            });
            let group = Group {
                encoders: encoders.collect::<io::Result<_>>()?,
                uploaders,
                headroom: Arc::clone(node.headroom()),
                object_bytes: settings.roll_bytes as u64,
            };
            writers.extend(group.into_writers());
        }
        Ok(Archive {
            writers,
            readers: Some(readers::start(system, "archive-read", &store)?),
            store: Some(store),
            index: Some(index),
            retention_error,
            volume: Arc::default(),
        })
    }

    /// The threads that read the archive. `None` without `archive.store`.
    pub fn readers(&self) -> Option<&ArchiveReaders> {
        self.readers.as_ref()
    }

    /// Why the last upload of a core has failed, if it has.
    pub fn upload_error(&self, core: &ankusa_cores::Core) -> Option<String> {
        self.writers.get(core.index())?.last_error().get()
    }

    /// The directory or bucket of the archive. `None` without `archive.store`.
    pub fn store(&self) -> Option<Arc<SharedStore>> {
        self.store.clone()
    }

    /// Applies new S3 keys, and the settings of the sources. Blocking.
    pub fn reload(&self, old: &Config, config: &Arc<Config>) {
        self.index.iter().for_each(|index| index.reload(config));
        if let Some(shared) = &self.store
            && old.credentials("archive.store") != config.credentials("archive.store")
        {
            match config.open_store("archive.store", Traffic::Background) {
                Ok(store) => shared.replace(store.into()),
                Err(error) => tracing::error!(%error, "archive.store: the old keys stay in use"),
            }
        }
    }
}
