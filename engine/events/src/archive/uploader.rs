//! The threads that store objects and their index tables. A write is retried until it succeeds.
//!
//! An encoder hands over each finished object with the *receipts* of its hooks. They are confirmed only after the
//! object and its table are stored, and the cores then let those hooks leave the WAL. Before each attempt, the hooks
//! that have been erased meanwhile are removed from the object.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use ankusa_cores::NodeState;
use ankusa_limits::Backoff;
use ankusa_runtime::erased::ErasedIds;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_runtime::spawn_workers;
use ankusa_runtime::system::{Signal, System};

use super::encoder::Object;
use super::feeder::Receipt;
use super::layout;
use crate::archive::{LastUploadError, SharedStore};
use crate::index::Index;

const THREADS: usize = 2;
/// The longest pause of an encoder that waits for a thread. A signal wakes only one of several.
const SLOT_POLL: Duration = Duration::from_millis(50);
const RETRY: Backoff = Backoff {
    first_ms: 200,
    max_ms: 10_000,
};

/// A handle to the threads. They end when every clone is dropped.
#[derive(Clone)]
pub(super) struct Uploaders {
    system: System,
    uploads: Sender<Upload>,
    slots: Arc<Slots>,
    pub(super) last_error: LastUploadError,
}

/// Limits the objects that are not stored yet to one for each thread.
#[derive(Default)]
struct Slots {
    taken: AtomicUsize,
    freed: Signal,
}

/// A finished object, with one receipt for each of its hooks.
struct Upload {
    object: Object,
    receipts: Vec<Receipt>,
}

impl Uploaders {
    pub(super) fn start(
        state: &NodeState,
        erased: &Arc<ankusa_runtime::erased::ErasedIds>,
        node: &str,
        store: &Arc<SharedStore>,
        index: &Arc<Index>,
        registry: &Arc<Registry>,
    ) -> io::Result<Uploaders> {
        let (uploads, queue) = mpsc::channel();
        let handle = Uploaders {
            system: state.system().clone(),
            uploads,
            slots: Arc::default(),
            last_error: LastUploadError::default(),
        };
        let uploader = Uploader {
            system: state.system().clone(),
            node: node.to_owned(),
            store: Arc::clone(store),
            index: Arc::clone(index),
            registry: Arc::clone(registry),
            erased: Arc::clone(erased),
            slots: Arc::clone(&handle.slots),
            last_error: handle.last_error.clone(),
        };
        let work = move |upload: Upload| uploader.upload(upload);
        let workers = std::iter::repeat_n(work, THREADS);
        spawn_workers(state.system(), "archive-upload", queue, workers)?;
        Ok(handle)
    }

    pub(super) fn are_all_busy(&self) -> bool {
        self.slots.taken.load(Ordering::Relaxed) == THREADS
    }

    /// Blocks while all threads are busy.
    pub(super) fn send(&self, object: Object, receipts: Vec<Receipt>) -> io::Result<()> {
        let take = |taken: usize| (taken < THREADS).then_some(taken + 1);
        while (self.slots.taken)
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_err()
        {
            self.slots.freed.wait(&self.system, SLOT_POLL);
        }
        self.uploads
            .send(Upload { object, receipts })
            .map_err(io::Error::other)
    }
}

#[derive(Clone)]
struct Uploader {
    system: System,
    node: String,
    store: Arc<SharedStore>,
    index: Arc<Index>,
    registry: Arc<Registry>,
    erased: Arc<ErasedIds>,
    slots: Arc<Slots>,
    last_error: LastUploadError,
}

impl Uploader {
    fn upload(&self, upload: Upload) {
        let mut object = upload.object;
        let path = self.retry(|| {
            let _writing = self.store.begin_write();
            object.remove(&self.erased.all(), &self.index.config())?;
            if object.ids.is_empty() {
                return Ok(None);
            }
            let path = layout::object_path(&object.period, &self.node, &object.bytes);
            layout::put(&*self.store.get(), &path, &object.bytes)?;
            Ok(Some(path))
        });
        if let Some(path) = path {
            self.index
                .coverage
                .add_object(*object.period.start(), &path);
            let mut table = object.terms.finish(&path);
            self.retry(|| self.index.add(*object.period.start(), &mut table));
            let registry = &self.registry;
            registry.node_add(Metric::ArchiveHooks, 0, object.ids.len() as u64);
            registry.node_add(Metric::ArchiveBytes, 0, object.bytes.len() as u64);
        }
        self.last_error.set(None);
        upload.receipts.iter().for_each(Receipt::confirm_one);
        self.slots.taken.fetch_sub(1, Ordering::Relaxed);
        self.slots.freed.set();
    }

    fn retry<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> T {
        let mut failures = 0u32;
        loop {
            let error = match write() {
                Ok(value) => return value,
                Err(error) => error,
            };
            self.last_error.set(Some(error.to_string()));
            self.registry.node_add(Metric::ArchiveFailures, 0, 1);
            tracing::warn!(store = self.store.get().describe(), %error,
                "cannot write to the archive; hooks stay in the WAL and the write is retried");
            failures = failures.saturating_add(1);
            self.system
                .sleep(Duration::from_millis(RETRY.delay_ms(failures)));
        }
    }
}
