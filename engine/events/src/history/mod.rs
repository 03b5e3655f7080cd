//! The history on disk: what happened to each request, without its content.
//!
//! Each shard collects events in a batch (`ankusa_delivery::history`). The `encoders` turn the batches into
//! compressed blocks. The `writer` thread appends them to one file, and seals that file into objects of
//! the archive's format. Nothing waits for the history: when it cannot keep up, events are dropped and
//! counted. `engine/formats.md` specifies the files.
//!
//! To *seal* is to turn the *open file* into immutable objects, one for each hour, and to delete it. `copies` uploads
//! those objects to the archive. Searches run on reader threads, and read the sealed objects and the open file's blocks
//! in memory.
//!
//! [`History`] is the handle of these threads. The functions here that take a core run on it.

mod block;
mod bodies;
mod candidates;
mod content;
mod copies;
mod delivered;
mod encode;
mod encoders;
#[cfg(test)]
mod index_tests;
mod reader;
mod remembered;
pub(super) mod requests;
mod resend;
mod resend_letters;
mod resend_order;
mod resend_stream;
mod resend_window;
mod row;
mod scan;
mod seal;
pub(crate) mod search;
mod stored;
#[cfg(test)]
mod tests;
pub(super) mod times;
pub(crate) mod trace;
mod writer;

use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::shard::Shard;
use ankusa_cores::{Core, NodeState, ask};
use ankusa_delivery::history::{Feed, Spares};
use ankusa_limits::budget::Headroom;
use ankusa_recovery::objects::LocalStore;
use ankusa_ring::lock;
use ankusa_runtime::disk::NodeDisk;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_runtime::system::System;
use ankusa_wal::{Host, TaskClass};
use futures_channel::oneshot;
use futures_lite::FutureExt;

use self::block::Block;
use self::encode::Named;
use self::encoders::Encoders;
use self::reader::Reader;
use self::writer::{Limits, Message, Writer};
use crate::Events;
use crate::archive::readers::{self, read_on};
use crate::archive::{Archive, ArchiveError, ArchiveReaders, SharedStore};
use crate::index::Index;
use crate::traces::Exporter;

pub(super) use block::FORMAT;
pub(super) use encode::Head;
pub use resend::Resend;
pub use search::{InvalidSearch, PRECEDENCE, Purpose, Reach, Row, Search};
pub use trace::Trace;

/// The directory of the history, in the data directory.
const DIR: &str = "history";
/// How often a shard hands its batch to the writer.
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// The WAL is slow if the writes in flight take longer than this to complete.
const WAL_DELAY_MAX: Duration = Duration::from_millis(100);
/// The limit on the size of the batches that wait for the writer, for each core. A node with fewer than
/// `QUEUE_CORES_MIN` cores gets the limit for that many.
const QUEUE_BYTES_PER_CORE: usize = 4 << 20;
const QUEUE_CORES_MIN: usize = 8;
/// How long a query waits for the cores, and then for the writer.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a shutdown waits for the last write, and for the last upload.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// The history cannot be searched.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The configuration gives the history no disk space.
    #[error("the history is not kept on disk; see history.max_bytes and history.max_disk_bytes")]
    Disabled,
    /// The queue of the reader threads or of the writer is full.
    #[error("too many searches are waiting")]
    Busy,
    /// A reader thread or the writer did not answer in time.
    #[error("reading the history timed out")]
    Timeout,
    /// The history's files in the data directory cannot be read.
    #[error("cannot read the history: {0}")]
    Disk(io::Error),
    /// The archive cannot be read, or an object is damaged.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// A core did not answer in time.
    #[error(transparent)]
    Core(#[from] ask::NoAnswer),
}

/// The threads of the history.
pub struct History {
    encoders: Encoders,
    messages: Sender<Message>,
    queue_bytes_max: usize,
    /// Requests an upload now, and is answered when it has ended.
    uploads: Option<Sender<Sender<()>>>,
    readers: ArchiveReaders,
    shared: Arc<Shared>,
}

/// What the threads of the history share. No lock is held during I/O.
#[derive(Default)]
struct Shared {
    system: System,
    headroom: Arc<Headroom>,
    /// The blocks of the open file.
    open: Mutex<Vec<Arc<Block>>>,
    queued_bytes: AtomicUsize,
    spares: Spares,
    index: Option<Arc<Index>>,
    archive_index: Option<Arc<Index>>,
    frame_periods: Arc<requests::FramePeriods>,
    /// Whether the open file has blocks that are not synced.
    needs_sync: AtomicBool,
    /// The time of the last complete seal. No two seals have the same time.
    sealed_ms: AtomicU64,
    /// Set when another thread has added objects, so that the writer counts them.
    has_new_objects: AtomicBool,
    status: Mutex<Status>,
    traces: Option<Arc<Exporter>>,
}

/// The state of the history, for operators.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The disk space that the history takes now.
    pub disk_bytes: u64,
    /// The highest `disk_bytes` since the start.
    pub peak_bytes: u64,
    /// About the time of the oldest event that is kept.
    pub since_ms: u64,
    /// Why events are not written.
    pub write_error: Option<String>,
    /// Why objects are not copied to the archive.
    pub upload_error: Option<String>,
}

/// Starts the threads, unless the history is disabled. They read the directory, so that a slow disk
/// does not delay startup.
pub fn start(
    state: &NodeState,
    config: &Arc<Config>,
    cores: usize,
    shards: usize,
    archive: &Archive,
    registry: &Arc<Registry>,
) -> io::Result<Option<Arc<History>>> {
    let system = state.system();
    let bytes_max = config.history_max_disk_bytes();
    if bytes_max == 0 {
        return Ok(None);
    }
    let limits = Limits {
        bytes_max,
        days: config.history.retention_days,
        free_bytes_min: config.wal_reserve_bytes(shards),
        serves_eviction: config.archive.evict_delivered,
    };
    let (local, node) = (
        LocalStore(config.node.data_dir.join(DIR)),
        config.store_prefix(),
    );
    let store = SharedStore::new(Arc::new(local.clone()));
    let index = Index::new(system, Place::Local, &store, config, state.headroom());
    index.start()?;
    let shared = Arc::new(Shared {
        index: Some(index),
        headroom: Arc::clone(state.headroom()),
        archive_index: archive.index.clone(),
        system: system.clone(),
        traces: (config.traces.as_ref()).map(|traces| Exporter::new(traces, registry)),
        ..Shared::default()
    });
    let (messages, queue) = mpsc::channel();
    let writer = Writer::new(local.clone(), &node, limits, &shared, registry)?;
    system.spawn("history-write", move || writer.run(&queue))?;
    let archive = archive.store().filter(|_| config.archive.enabled);
    let uploads =
        archive.map(|archive| copies::start(local.clone(), archive, &node, limits, &shared));
    let history = History {
        encoders: Encoders::start(&shared, cores)?,
        messages,
        queue_bytes_max: QUEUE_BYTES_PER_CORE * cores.max(QUEUE_CORES_MIN),
        uploads: uploads.transpose()?,
        readers: readers::start(system, "history-read", &store)?,
        shared,
    };
    Ok(Some(Arc::new(history)))
}

/// The time of the newest seal in a data directory, or 0. Blocking.
pub fn last_seal_ms(data_dir: &std::path::Path) -> u64 {
    let entries = seal::list(&LocalStore(data_dir.join(DIR)), "", &(0..=u64::MAX));
    let newest = entries.unwrap_or_default().pop();
    newest.map_or(0, |entry| entry.sealed().0)
}

/// The exporter of OpenTelemetry traces. `None` if they are not exported.
pub fn traces(events: &Events) -> Option<&Arc<Exporter>> {
    events.history()?.shared.traces.as_ref()
}

/// Makes a shard send its events to the writer.
pub fn attach(core: &Core, events: &Events, shard: &Rc<Shard<NodeDisk>>) {
    let Some(history) = events.history().cloned() else {
        return;
    };
    shard.dispatch.history().borrow_mut().feed = Some(Feed::default());
    let (host, shard) = (core.shared_host(), Rc::clone(shard));
    let registry = Arc::clone(core.registry());
    core.host().start(TaskClass::Dispatch, async move {
        loop {
            host.sleep(SEND_INTERVAL).await;
            history.send(&shard, &registry);
            if history.shared.needs_sync.load(Ordering::Relaxed) {
                history.report_wal(&shard).await;
            }
        }
    });
}

/// Hands the batches of a core's shards to the writer.
pub fn send_batches(core: &Core, events: &Events) {
    let Some(history) = events.history() else {
        return;
    };
    for shard in core.shards().iter() {
        history.send(shard, core.registry());
    }
}

/// At shutdown, seals the open file and copies it to the archive. Blocks for a limited time.
pub fn close(history: &History) {
    let (done, result) = mpsc::channel();
    let sealed = Box::new(move |is_stored| {
        let _ = done.send(is_stored);
    });
    history.reserve(writer::REQUEST_BYTES, true);
    let _ = history.messages.send(Message::Seal(sealed));
    if history.shared.system.recv_timeout(&result, CLOSE_TIMEOUT) != Ok(true) {
        tracing::warn!("the most recent events may be missing from the history");
    }
    if let Some(uploads) = &history.uploads {
        let (done, result) = mpsc::channel();
        let _ = uploads.send(done);
        // The next start continues an upload that has not ended.
        let _ = history.shared.system.recv_timeout(&result, UPLOAD_TIMEOUT);
    }
}

/// The current state of the history. `None` if it is not kept on disk.
pub fn status(events: &Events) -> Option<Status> {
    Some(lock(&events.history()?.shared.status).clone())
}

/// The indexes of the history and of the archive, as far as the node has them.
pub fn indexes(events: &Events) -> Vec<Arc<Index>> {
    let local = events
        .history()
        .and_then(|history| history.shared.index.clone());
    let archive = events.archive().index.clone();
    local.into_iter().chain(archive).collect()
}

/// Waits until the writer has the events of every core, so that a query sees them.
pub(crate) async fn flush(core: &Rc<Core>, events: &Events) -> Result<(), HistoryError> {
    wait_for_writer(core, events, Message::Flush)
        .await
        .map(drop)
}

/// Like [`flush`], and seals the open file. Returns whether its events are durable.
pub(crate) async fn seal(core: &Rc<Core>, events: &Events) -> Result<bool, HistoryError> {
    wait_for_writer(core, events, Message::Seal).await
}

async fn wait_for_writer(
    core: &Rc<Core>,
    events: &Events,
    message: fn(writer::Done) -> Message,
) -> Result<bool, HistoryError> {
    let history = events.history().ok_or(HistoryError::Disabled)?;
    let sent = ask::every_core(core, FLUSH_TIMEOUT, {
        let events = events.clone();
        move |core| {
            let events = events.clone();

            send_batches(&core, &events);
            Box::pin(async {})
        }
    });
    sent.await.into_iter().collect::<Result<(), _>>()?;
    // The message counts as queued, so that queries cannot pile up behind a stalled disk.
    if !history.reserve(writer::REQUEST_BYTES, false) {
        return Err(HistoryError::Busy);
    }
    let (done, result) = oneshot::channel();
    let _ = history.messages.send(message(Box::new(move |is_stored| {
        let _ = done.send(is_stored);
    })));
    let timeout = async {
        core.host().sleep(FLUSH_TIMEOUT).await;
        None
    };
    let result = async { result.await.ok() }.or(timeout).await;
    result.ok_or(HistoryError::Timeout)
}

/// Where a query reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// This node's disk.
    Local,
    /// The objects in the archive, of every node that shares it.
    Archive,
}

/// The nodes whose objects in the archive a node searches besides its own disk.
#[derive(Clone, Debug)]
pub enum Writers {
    /// Only the node with this id.
    Only(String),
    /// All but these, which search their own.
    AllExcept(Vec<String>),
}

impl Writers {
    /// Every node that writes to the archive.
    pub const ALL: Writers = Writers::AllExcept(Vec::new());

    /// Whether `writer` is one of these nodes. It comes from an object's name, which has at most 64 bytes of a node's
    /// ID.
    fn contains(&self, writer: &str) -> bool {
        let is_writer = |node: &String| node.get(..64).unwrap_or(node) == writer;
        match self {
            Writers::Only(node) => is_writer(node),
            Writers::AllExcept(nodes) => !nodes.iter().any(is_writer),
        }
    }
}

/// Gives `work` a reader that knows the node's erasures and uses its caches.
fn with_node_state<T, W: FnOnce(&mut Reader<'_>) -> T + Send>(
    core: &Core,
    events: &Events,
    work: W,
) -> impl FnOnce(Reader<'_>) -> T + Send + use<T, W> {
    let erased = Arc::clone(events.erased());
    let periods = events
        .history()
        .map(|history| Arc::clone(&history.shared.frame_periods));
    let indexes = indexes(events);
    let system = core.system().clone();
    move |mut reader: Reader<'_>| {
        reader.system = system;
        (reader.recorded, reader.frame_periods) = (erased.all(), periods.unwrap_or_default());
        reader.use_indexes(indexes);
        work(&mut reader)
    }
}

/// Like [`read`], for the disk and the objects of `writers` in the archive together.
async fn read_both<T: Send + 'static>(
    core: &Core,
    events: &Events,
    writers: Writers,
    work: impl FnOnce(&mut Reader<'_>) -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, HistoryError> {
    let (history, work) = (
        events.history().ok_or(HistoryError::Disabled)?,
        with_node_state(core, events, work),
    );
    let (local, open) = (history.readers.store.get(), history.open_blocks());
    let read = readers::read(core, events, READ_TIMEOUT, move |archive| {
        let mut reader = Reader::local(&*local, open);
        (reader.archive, reader.writers) = (Some(archive), writers);
        work(reader)
    });
    Ok(read.await?)
}

/// Runs `work` on a reader thread and waits for its result.
async fn read<T: Send + 'static>(
    core: &Core,
    events: &Events,
    place: Place,
    work: impl FnOnce(&mut Reader<'_>) -> Result<T, ArchiveError> + Send + 'static,
) -> Result<T, HistoryError> {
    let work = with_node_state(core, events, work);
    if place == Place::Archive {
        let read = readers::read(core, events, READ_TIMEOUT, move |store| {
            work(Reader::archived(store))
        });
        return Ok(read.await?);
    }
    let history = events.history().ok_or(HistoryError::Disabled)?;
    let open = history.open_blocks();
    let read = read_on(&history.readers, core.host(), READ_TIMEOUT, move |store| {
        work(Reader::local(store, open))
    });
    read.await.map_err(|error| match error {
        ArchiveError::Busy => HistoryError::Busy,
        ArchiveError::Timeout => HistoryError::Timeout,
        ArchiveError::Store(error) => HistoryError::Disk(error),
        other => other.into(),
    })
}

/// Runs work that needs no file on a reader thread of the history or, without one, on a new thread.
pub async fn off_core<T: Send + 'static>(
    core: &Core,
    events: &Events,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HistoryError> {
    match events.history() {
        Some(_) => read(core, events, Place::Local, |_| Ok(work())).await,
        None => on_new_thread(core, work).await,
    }
}

/// Runs `work` on a thread of its own. The limit on the admin port's connections also limits the number of these
/// threads.
async fn on_new_thread<T: Send + 'static>(
    core: &Core,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HistoryError> {
    let (done, result) = oneshot::channel();
    let started = core
        .system()
        .spawn("history-read", move || drop(done.send(work())));
    started.map_err(|_| HistoryError::Busy)?;
    result.await.map_err(|_| HistoryError::Busy)
}

impl History {
    /// Passes a reloaded configuration to the index. No setting of the history changes at a reload, but the index would
    /// otherwise keep the previous configuration in memory.
    pub fn reload(&self, config: &Arc<Config>) {
        self.shared
            .index
            .iter()
            .for_each(|index| index.reload(config));
    }

    /// The blocks that are not sealed yet.
    ///
    /// IMPORTANT: call it before the objects are listed. If a seal happens in between, the reader then sees its events
    /// twice. In the other order it would miss them.
    fn open_blocks(&self) -> Vec<Arc<Block>> {
        lock(&self.shared.open).clone()
    }

    fn send(&self, shard: &Shard<NodeDisk>, registry: &Registry) {
        let batch = shard
            .dispatch
            .history()
            .borrow_mut()
            .feed
            .as_mut()
            .and_then(|feed| feed.take(&self.shared.spares));
        let Some(batch) = batch else { return };
        let named = Named::new(batch, |sink| shard.store.state().names().get(sink).cloned());
        let mut dropped = named.batch.dropped;
        match self.reserve(named.batch.memory_bytes(), named.has_erasure) {
            true => drop(
                self.messages
                    .send(Message::Batch(self.encoders.encode(named))),
            ),
            false => dropped += named.batch.items.len() as u64,
        }
        if dropped > 0 {
            registry.node_add_series(Metric::HistoryDropped, 0, dropped);
            ankusa_limits::log_limited!(
                warn,
                Duration::from_secs(60),
                dropped,
                "events are missing from the history: its disk is too slow"
            );
        }
    }

    /// Tells the writer whether the disk has time for a sync of the history.
    async fn report_wal(&self, shard: &Shard<NodeDisk>) {
        let (store, applied) = (&shard.store, shard.store.applied_lsn());
        let is_slow = !store
            .wait_until(WAL_DELAY_MAX, || store.durable_lsn() >= applied)
            .await;
        if self.reserve(writer::REQUEST_BYTES, false) {
            let _ = self.messages.send(Message::Wal { is_slow });
        }
    }

    /// Counts bytes as queued, unless the queue is full and `is_forced` is false.
    fn reserve(&self, bytes: usize, is_forced: bool) -> bool {
        let queued = &self.shared.queued_bytes;
        let has_room = is_forced || queued.load(Ordering::Relaxed) < self.queue_bytes_max;
        if has_room {
            queued.fetch_add(bytes, Ordering::Relaxed);
        }
        has_room
    }
}
