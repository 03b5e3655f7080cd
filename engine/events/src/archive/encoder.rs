//! The thread `archive-encode`, which turns batches of hooks into compressed objects and their search terms.
//!
//! An object holds hooks of one hour, so several can be *open* at once. To *roll* is to finish all open objects and
//! hand them to the uploaders, which happens at `archive.roll_bytes` or after `archive.roll_ms`. Each hook carries the
//! *receipt* of its batch, through which the uploader tells the core that it is stored.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use ankusa_config::{ArchiveConfig, Config};
use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_routing::BodyScan;
use ankusa_runtime::element_id::covers;
use ankusa_runtime::system::System;
use ankusa_wal::{Envelope, HookId};

use super::feeder::{Batch, Receipt};
use super::layout::{HOUR_MS, Period};
use super::line::Line;
use super::object::Builder;
use crate::index::{Extractor, Index};

/// The limit on open objects. There is one for each hour that the current hooks belong to.
const OPEN_MAX: usize = 8;
/// How often an idle encoder checks whether an object is due.
const TICK: Duration = Duration::from_millis(50);

/// Takes a finished object, with one receipt for each of its hooks. It may block.
pub(super) type Output = Box<dyn Fn(Object, Vec<Receipt>) -> io::Result<()> + Send>;

/// The batches that wait for one encoder.
#[derive(Clone)]
pub(super) struct Queue {
    batches: Sender<Batch>,
    state: Arc<QueueState>,
}

#[derive(Default)]
struct QueueState {
    bytes: AtomicUsize,
    flush: AtomicBool,
    is_active: AtomicBool,
}

impl Queue {
    /// Starts the encoder. It ends when every clone of the queue is dropped.
    pub(super) fn start(
        system: &System,
        config: &ArchiveConfig,
        index: &Arc<Index>,
        output: Output,
    ) -> io::Result<Queue> {
        let (batches, queue) = mpsc::channel();
        let state = Arc::<QueueState>::default();
        let mut encoder = Encoder {
            system: system.clone(),
            config: config.clone(),
            index: Arc::clone(index),
            queue: Arc::clone(&state),
            output,
            open: BTreeMap::new(),
            open_bytes: 0,
            opened_at: system.now(),
        };
        system.spawn("archive-encode", move || {
            // The WAL has verified each envelope, so only a failed allocation is expected here.
            if let Err(error) = encoder.run(&queue) {
                tracing::error!(%error, "the archive encoder failed; hooks stay in the WAL until the node is restarted");
            }
        })?;
        Ok(Queue { batches, state })
    }

    pub(super) fn send(&self, batch: Batch) {
        self.state
            .bytes
            .fetch_add(batch.memory_bytes(), Ordering::Relaxed);
        self.state.is_active.store(true, Ordering::Relaxed);
        // If the encoder has failed, the batch is never confirmed and its hooks stay held.
        let _ = self.batches.send(batch);
    }

    /// The memory of the waiting batches.
    pub(super) fn bytes(&self) -> usize {
        self.state.bytes.load(Ordering::Relaxed)
    }

    /// Whether the encoder is in use. That is so from the arrival of a batch until the encoder has caught up and has
    /// rolled because of `archive.roll_ms` or a flush.
    pub(super) fn is_active(&self) -> bool {
        self.state.is_active.load(Ordering::Relaxed)
    }

    /// Writes the open objects without waiting for `archive.roll_ms`.
    pub(super) fn flush(&self) {
        self.state.flush.store(true, Ordering::Release);
    }
}

struct OpenObject {
    builder: Builder,
    terms: Extractor,
    ids: Vec<HookId>,
}

pub(super) struct Object {
    pub(super) bytes: Vec<u8>,
    pub(super) period: Period,
    pub(super) terms: Extractor,
    pub(super) ids: Vec<HookId>,
}

impl OpenObject {
    fn new() -> io::Result<OpenObject> {
        Ok(OpenObject {
            builder: Builder::new()?,
            terms: Extractor::default(),
            ids: Vec::new(),
        })
    }

    /// Adds a hook and its search terms, and returns its uncompressed size.
    fn push(
        &mut self,
        hook: &Envelope<'_>,
        scan: Option<&BodyScan>,
        config: &Config,
    ) -> io::Result<usize> {
        self.ids.push(hook.id);
        self.terms
            .add_scanned_request(hook, scan, self.builder.frame, config);
        self.builder.push(&Line::of(hook))
    }

    fn finish(self) -> io::Result<Object> {
        let (bytes, period) = self.builder.finish()?;
        Ok(Object {
            bytes,
            period,
            terms: self.terms,
            ids: self.ids,
        })
    }
}

impl Object {
    /// Removes the sorted `erased` hooks by encoding the object again, if it has any of them.
    pub(super) fn remove(&mut self, erased: &[HookId], config: &Config) -> io::Result<()> {
        if !self.ids.iter().any(|id| covers(erased, *id)) {
            return Ok(());
        }
        let mut rest = OpenObject::new()?;
        let text = zstd::decode_all(&self.bytes[..])?;
        for line in serde_json::Deserializer::from_slice(&text).into_iter::<Line<'static>>() {
            let envelope = line?.to_envelope();
            let hook = Envelope::parse(&envelope).map_err(io::Error::other)?;
            if !covers(erased, hook.id) {
                rest.push(&hook, None, config)?;
            }
        }
        *self = rest.finish()?;
        Ok(())
    }
}

struct Encoder {
    system: System,
    config: ArchiveConfig,
    index: Arc<Index>,
    queue: Arc<QueueState>,
    output: Output,
    /// The open objects by hour, each with one receipt for each of its hooks.
    open: BTreeMap<u64, (OpenObject, Vec<Receipt>)>,
    open_bytes: usize,
    opened_at: Instant,
}

impl Encoder {
    fn run(&mut self, batches: &Receiver<Batch>) -> io::Result<()> {
        loop {
            let timeout = if self.open.is_empty() {
                Duration::MAX
            } else {
                TICK
            };
            match self.system.recv_timeout(batches, timeout) {
                Ok(batch) => {
                    let config = self.index.config();
                    for (at, envelope) in batch.envelopes().enumerate() {
                        let scan = batch.scans.get(&at).map(Box::as_ref);
                        self.add(envelope, scan, batch.receipt(), &config)?;
                    }
                    self.queue
                        .bytes
                        .fetch_sub(batch.memory_bytes(), Ordering::Relaxed);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            // The flush flag is read before the size of the queue, so that a flush includes every batch that was sent
            // before it was requested.
            let is_flushing = self.queue.flush.load(Ordering::Acquire);
            let is_idle = self.queue.bytes.load(Ordering::Relaxed) == 0;
            if self.system.now() - self.opened_at >= Duration::from_millis(self.config.roll_ms)
                || (is_flushing && is_idle && self.queue.flush.swap(false, Ordering::Relaxed))
            {
                self.queue.is_active.store(!is_idle, Ordering::Relaxed);
                self.roll()?;
            }
        }
    }

    fn add(
        &mut self,
        envelope: &[u8],
        scan: Option<&BodyScan>,
        receipt: &Receipt,
        config: &Config,
    ) -> io::Result<()> {
        let hook = Envelope::parse(envelope).map_err(io::Error::other)?;
        if self.open.is_empty() {
            self.opened_at = self.system.now();
        }
        let (object, receipts) = match self.open.entry(received_ms(&hook.id.0) / HOUR_MS) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert((OpenObject::new()?, Vec::new())),
        };
        self.open_bytes += object.push(&hook, scan, config)?;
        receipts.push(receipt.clone());
        if self.open_bytes >= self.config.roll_bytes || self.open.len() == OPEN_MAX {
            self.roll()?;
        }
        Ok(())
    }

    fn roll(&mut self) -> io::Result<()> {
        self.open_bytes = 0;
        for (object, receipts) in std::mem::take(&mut self.open).into_values() {
            (self.output)(object.finish()?, receipts)?;
        }
        Ok(())
    }
}
