//! Past events: the [`archive`] of their requests, the [`history`] of their deliveries, the search in both, and their
//! erasure.
//!
//! The store forgets a hook once it is delivered. The *archive* keeps its request in a directory or bucket. The
//! *history* keeps what happened to it, without its content, on the node's disk and as copies in the archive.
//! [`history::Search`] finds hooks in all three, with the help of an index. [`mod@erase`] removes hooks from all of
//! them.
//!
//! [`Events`] is the handle that the cores and the other services share. Tasks on the cores only copy the data. The
//! archive, the history and the index encode, write and read it on threads of their own, so no acknowledgement waits
//! for them.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod archive;
pub mod erase;
pub mod erase_mismatches;
pub mod history;
mod index;
mod traces;

use std::sync::Arc;

use ankusa_runtime::erased::ErasedIds;

use crate::archive::Archive;
use crate::history::History;

/// The handle of a node's archive and history. Clones share them.
#[derive(Clone)]
pub struct Events {
    archive: Arc<Archive>,
    history: Option<Arc<History>>,
    erased: Arc<ErasedIds>,
}

impl Events {
    /// Starts the threads of the archive and of the history, as far as they are configured.
    pub fn start(
        node: &ankusa_cores::NodeState,
        config: &Arc<ankusa_config::Config>,
        cores: usize,
        shards: usize,
        retention: &Arc<ankusa_runtime::retention::RetentionHold>,
        registry: &Arc<ankusa_runtime::metrics::Registry>,
    ) -> Result<Events, StartError> {
        let erased = Arc::default();
        let archive = Archive::start(node, config, cores, retention, &erased, registry)
            .map_err(StartError::Archive)?;
        let history = history::start(node, config, cores, shards, &archive, registry)
            .map_err(StartError::History)?;
        archive
            .watch_volume(node, config, shards, history.clone(), registry)
            .map_err(StartError::Volume)?;
        Ok(Events {
            archive: Arc::new(archive),
            history,
            erased,
        })
    }

    /// The archive. Without `archive.store` it has no store and no threads.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Whether `archive.store` is set.
    pub fn has_archive(&self) -> bool {
        self.archive.readers().is_some()
    }

    /// The history on disk. `None` if it is disabled.
    pub fn history(&self) -> Option<&Arc<History>> {
        self.history.as_ref()
    }

    /// The hooks that have been erased.
    pub fn erased(&self) -> &Arc<ErasedIds> {
        &self.erased
    }
}

/// Which thread could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A thread of the archive could not be started, or its store could not be opened.
    #[error("cannot start the archive: {0}")]
    Archive(std::io::Error),
    /// A thread of the history could not be started.
    #[error("cannot start the history threads: {0}")]
    History(std::io::Error),
    /// The thread that watches the archive's volume could not be started.
    #[error("cannot start a thread: {0}")]
    Volume(std::io::Error),
}
