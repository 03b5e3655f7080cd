//! The thread that appends blocks to the open file, seals it, and deletes old objects.
//!
//! The blocks of the open file also stay in memory, where queries and the seal read them. The file is
//! read only after a crash.
//!
//! A *block* is a zstd frame of lines. To *seal* is to store the blocks as immutable objects, and to delete the open
//! file. An object's *stamp* is the time of its seal, which always increases. The history yields to the WAL: it does
//! not sync while the WAL is slow, and gives up disk space first. The thread is `history-write`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ankusa_recovery::objects::{BackupStore, LocalStore};
use ankusa_ring::lock;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_wal::disk::flush;

use super::block::{self, Block, BlockBuilder};
use super::encoders::Pending;
use super::{Shared, copies, seal};
use crate::archive::layout::{self, ALWAYS, HOUR_MS, TEMP_DIR};
use crate::archive::retention;
use crate::index::Contents;

/// The name of the open file, with the version of its format.
pub(super) const OPEN_FILE: &str = "open-v1.ndjson.zst";
/// The bytes that a request to the writer adds to `Shared::queued_bytes`.
pub(super) const REQUEST_BYTES: usize = 4096;
const TICK: Duration = Duration::from_millis(100);
/// With the interval of the batches, this keeps the loss in a power failure below one second.
const SYNC_INTERVAL: Duration = Duration::from_millis(400);
/// How long syncs are suspended after a slow WAL write. On a slow disk, they would delay commits further.
const SYNC_SUSPENSION: Duration = Duration::from_secs(5);
/// The open file is sealed at this size, or at an eighth of the limit if that is less.
const SEAL_BYTES: u64 = 4 << 20;
const SEAL_AGE: Duration = Duration::from_secs(600);
const SEAL_RETRY: Duration = Duration::from_secs(5);
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) bytes_max: u64,
    pub(super) days: u64,
    /// The history gives up its space to keep this much free for the WAL.
    pub(super) free_bytes_min: u64,
    /// Whether the newest events are kept even when space is short. The archive frees space by deleting hooks, but only
    /// those whose delivery the history records.
    pub(super) serves_eviction: bool,
}

/// Called with whether a request succeeded.
pub(super) type Done = Box<dyn FnOnce(bool) + Send>;

pub(super) enum Message {
    Batch(Pending),
    /// A shard has just timed its WAL writes. The open file is synced only on this message.
    Wal {
        is_slow: bool,
    },
    /// Answered when the earlier batches are visible to queries.
    Flush(Done),
    /// Answered when the earlier batches are in sealed objects.
    Seal(Done),
}

pub(super) struct Writer {
    store: LocalStore,
    node: String,
    limits: Limits,
    shared: Arc<Shared>,
    registry: Arc<Registry>,
    builder: BlockBuilder,
    file: Option<File>,
    /// The size of the open blocks, with their index.
    open_bytes: u64,
    sealed_bytes: u64,
    /// The time in the name of the newest object.
    stamp_ms: u64,
    is_short_of_space: bool,
    /// The last error, until a seal succeeds.
    error: Option<String>,
    due: Due,
}

/// The earliest time of each periodic step.
struct Due {
    sync: Instant,
    seal_by_age: Instant,
    seal_retry: Instant,
    space: Instant,
    expiry: Instant,
}

impl Writer {
    pub(super) fn new(
        store: LocalStore,
        node: &str,
        limits: Limits,
        shared: &Arc<Shared>,
        registry: &Arc<Registry>,
    ) -> io::Result<Writer> {
        let now = shared.system.now();
        lock(&shared.status).since_ms = shared.system.wall_ms();
        Ok(Writer {
            store,
            node: node.into(),
            limits,
            shared: Arc::clone(shared),
            registry: Arc::clone(registry),
            builder: BlockBuilder::new()?,
            file: None,
            open_bytes: 0,
            sealed_bytes: 0,
            stamp_ms: 0,
            is_short_of_space: false,
            error: None,
            due: Due {
                sync: now,
                seal_by_age: now,
                seal_retry: now,
                space: now,
                expiry: now,
            },
        })
    }

    /// Returns when the senders of `queue` are dropped.
    pub(super) fn run(mut self, queue: &Receiver<Message>) {
        self.attempt(Writer::recover);
        loop {
            self.maintain();
            let timeout = if self.open_bytes > 0 {
                TICK
            } else {
                SPACE_INTERVAL
            };
            let bytes = match self.shared.system.recv_timeout(queue, timeout) {
                Ok(Message::Batch(batch)) => {
                    self.attempt(|writer| writer.append(&batch));
                    batch.queued_bytes
                }
                Ok(Message::Wal { is_slow }) => {
                    self.sync_if_due(is_slow);
                    REQUEST_BYTES
                }
                Ok(Message::Flush(done)) => {
                    done(true);
                    REQUEST_BYTES
                }
                Ok(Message::Seal(done)) => {
                    done(self.attempt(Writer::seal));
                    REQUEST_BYTES
                }
                Err(RecvTimeoutError::Timeout) => 0,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Runs a step and reports its error. Returns whether it succeeded.
    fn attempt(&mut self, step: impl FnOnce(&mut Writer) -> io::Result<()>) -> bool {
        let Err(error) = step(self) else { return true };
        let dir = self.store.describe();
        ankusa_limits::log_limited!(warn, Duration::from_secs(60), dir, %error, "cannot write the history; hooks are not affected");
        // The blocks are still in memory, and the next seal writes all of them to new files.
        (self.error, self.file) = (Some(format!("{dir}: {error}")), None);
        false
    }

    fn seal_bytes(&self) -> u64 {
        SEAL_BYTES.min(self.limits.bytes_max / 8)
    }

    fn index_bytes(&self) -> u64 {
        self.shared
            .index
            .as_ref()
            .map_or(0, |index| index.disk_bytes())
    }

    /// Takes over the blocks that a crash left in the open file. They are sealed at once.
    fn recover(&mut self) -> io::Result<()> {
        let _ = fs::remove_dir_all(self.store.0.join(TEMP_DIR));
        let mut bytes = Vec::new();
        match File::open(self.store.0.join(OPEN_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            file => drop(file?.take(16 * SEAL_BYTES).read_to_end(&mut bytes)?),
        }
        let (blocks, skipped_bytes) = block::recover(&bytes);
        if skipped_bytes > 0 {
            tracing::warn!(
                skipped_bytes,
                "a damaged or incomplete part of the history was skipped"
            );
        }
        self.open_bytes = bytes.len() as u64;
        *lock(&self.shared.open) = blocks.into_iter().map(Arc::new).collect();
        let newest = seal::list(&self.store, "", &ALWAYS)?.pop();
        let sealed_ms = newest.map_or(0, |entry| entry.sealed().0);
        self.shared.sealed_ms.store(sealed_ms, Ordering::Release);
        self.stamp_ms = sealed_ms.max(copies::uploaded_ms(&self.store).unwrap_or(0));
        Ok(())
    }

    fn append(&mut self, batch: &Pending) -> io::Result<()> {
        let encoded = self
            .shared
            .system
            .recv_timeout(&batch.blocks, Duration::MAX);
        let blocks = encoded.map_err(io::Error::other)??;
        let is_blocked =
            self.is_short_of_space || (self.error.is_some() && self.open_bytes > 2 * SEAL_BYTES);
        if is_blocked && !batch.has_erasure {
            self.registry
                .node_add_series(Metric::HistoryDropped, 0, batch.events);
            return Ok(());
        }
        if self.open_bytes == 0 {
            self.due.seal_by_age = self.shared.system.now() + SEAL_AGE;
        }
        let blocks = Vec::from_iter(blocks.into_iter().map(Arc::new));
        for block in &blocks {
            self.open_bytes += (block.frame.len() + size_of_val(&block.hooks[..])) as u64;
        }
        lock(&self.shared.open).extend(blocks.iter().cloned());
        self.shared.needs_sync.store(true, Ordering::Relaxed);
        let mut file = self.file.take().map_or_else(|| self.open_file(), Ok)?;
        blocks
            .iter()
            .try_for_each(|block| file.write_all(&block.frame))?;
        self.file = Some(file);
        Ok(())
    }

    fn open_file(&self) -> io::Result<File> {
        let folder = self.store.folder("");
        folder.make_dir("")?;
        let mut options = OpenOptions::new();
        let file = options
            .append(true)
            .create(true)
            .mode(0o600)
            .open(self.store.0.join(OPEN_FILE))?;
        folder.sync_dir("")?;
        Ok(file)
    }

    fn sync_if_due(&mut self, is_wal_slow: bool) {
        let now = self.shared.system.now();
        if is_wal_slow {
            self.due.sync = now + SYNC_SUSPENSION;
        } else if now >= self.due.sync && self.shared.needs_sync.swap(false, Ordering::Relaxed) {
            self.attempt(|writer| writer.file.as_ref().map_or(Ok(()), flush::sync_data));
            // The interval counts from the end of the sync, so that the `Wal` messages that were queued during a slow
            // sync do not start another at once.
            self.due.sync = self.shared.system.now() + SYNC_INTERVAL;
        }
    }

    fn maintain(&mut self) {
        let now = self.shared.system.now();
        let is_ripe = self.open_bytes > self.seal_bytes()
            || self.shared.system.is_far_ahead(self.stamp_ms)
            || (self.open_bytes > 0 && now >= self.due.seal_by_age);
        if (is_ripe || self.error.is_some())
            && now >= self.due.seal_retry
            && !self.attempt(Writer::seal)
        {
            self.due.seal_retry = now + SEAL_RETRY;
        }
        if now >= self.due.space || now >= self.due.expiry {
            self.due.space = now + SPACE_INTERVAL;
            let has_new_objects = self.shared.has_new_objects.swap(false, Ordering::Relaxed);
            if now >= self.due.expiry
                || has_new_objects
                || self.sealed_bytes + self.index_bytes() + self.seal_bytes()
                    > self.limits.bytes_max
                || (self.shortage() > 0 && self.sealed_bytes > 0)
            {
                self.due.expiry = now + EXPIRY_INTERVAL;
                self.attempt(Writer::expire);
            }
            self.is_short_of_space = self.shortage() > 0 && !self.limits.serves_eviction;
        }
        self.publish();
    }

    /// Gives the current time to the objects that were sealed while the clock was far ahead. They keep
    /// their order, and can expire again.
    fn correct_stamps(&mut self) -> io::Result<()> {
        let system = &self.shared.system;
        let mut stamp_ms = system.latest_ms();
        for entry in seal::list(&self.store, "", &ALWAYS)? {
            let (sealed_ms, node) = entry.sealed();
            if !system.is_far_ahead(sealed_ms) {
                stamp_ms = stamp_ms.max(sealed_ms);
                continue;
            }
            stamp_ms += 1;
            let name = |ms: u64| format!("{ms:013}-{node}-");
            let path = entry.path.replace(&name(sealed_ms), &name(stamp_ms));
            fs::rename(self.store.0.join(&entry.path), self.store.0.join(path))?;
        }
        self.stamp_ms = stamp_ms;
        Ok(())
    }

    /// Stores the open blocks as objects, and deletes the open file.
    fn seal(&mut self) -> io::Result<()> {
        let blocks = lock(&self.shared.open).clone();
        if self.shared.system.is_far_ahead(self.stamp_ms) {
            self.correct_stamps()?;
        }
        self.stamp_ms = self.shared.system.latest_ms().max(self.stamp_ms + 1);
        for (bytes, period) in seal::objects(&blocks, &mut self.builder)? {
            let path = seal::path("", &period, (self.stamp_ms, &self.node), &bytes);
            self.pass_terms(&path, period.start() / HOUR_MS, &blocks);
            layout::put(&self.store, &path, &bytes)?;
        }
        self.shared
            .sealed_ms
            .store(self.stamp_ms, Ordering::Release);
        lock(&self.shared.open).clear();
        (self.file, self.open_bytes, self.due.expiry) = (None, 0, self.shared.system.now());
        match fs::remove_file(self.store.0.join(OPEN_FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.error = None,
        }
        Ok(())
    }

    /// Gives the indexes the terms of the object that is sealed from the blocks of `hour`.
    fn pass_terms(&self, path: &str, hour: u64, blocks: &[Arc<Block>]) {
        let blocks = blocks.iter().filter(|block| block.hour == hour);
        if let Some(index) = &self.shared.index
            && let Some(parts) = blocks
                .map(|block| block.terms())
                .collect::<Option<Vec<_>>>()
        {
            let terms = Contents::concat(&parts);
            if let Some(archive) = &self.shared.archive_index {
                archive.sealed.insert(path, terms.without_keys());
            }
            index.sealed.insert(path, terms);
        }
    }

    /// How many bytes must be freed for the WAL.
    fn shortage(&self) -> u64 {
        if self.shared.system.simulator().is_some() {
            // A simulation must be deterministic, so it cannot depend on the free space of the real disk.
            return 0;
        }
        let disk = rustix::fs::statvfs(self.store.0.parent().unwrap_or(&self.store.0));
        let free_bytes = disk.map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        self.limits
            .free_bytes_min
            .saturating_sub(self.shared.headroom.usable(free_bytes))
    }

    /// Deletes the objects that exceed a limit.
    fn expire(&mut self) -> io::Result<()> {
        let entries = seal::list(&self.store, "", &ALWAYS)?;
        let mut affordable = seal::disk_bytes(&entries).saturating_sub(self.shortage());
        if self.limits.serves_eviction {
            affordable = affordable.max(2 * SEAL_BYTES);
        }
        let bytes_max = affordable.min(
            self.limits.bytes_max
                - self.seal_bytes()
                - self.index_bytes().min(self.limits.bytes_max / 2),
        );
        let cutoff_ms = retention::cutoff_ms(&self.shared.system, self.limits.days);
        let count = seal::expired(&entries, bytes_max, cutoff_ms);
        let (expired, kept) = entries.split_at(count);
        for entry in expired {
            layout::remove(&self.store, &entry.path)?;
        }
        if let Some(index) = &self.shared.index {
            index.refresh(self.shortage() == 0);
        }
        self.sealed_bytes = seal::disk_bytes(kept);
        // The history is reported to begin with the largest object of the oldest seal. The other objects of that seal
        // hold only late events of older hooks, and would make the history seem to reach further back.
        let oldest = kept.chunk_by(|a, b| a.sealed().0 == b.sealed().0).next();
        let since_ms = oldest.and_then(|oldest| oldest.iter().max_by_key(|entry| entry.size));
        let deleted_ms = expired.last().map(|entry| entry.sealed().0);
        if let Some(since_ms) = since_ms.map(|entry| entry.first_ms).or(deleted_ms) {
            lock(&self.shared.status).since_ms = since_ms;
        }
        Ok(())
    }

    fn publish(&self) {
        let disk_bytes = self.sealed_bytes + self.open_bytes + self.index_bytes();
        self.registry
            .node_set_series(Metric::HistoryDiskBytes, 0, disk_bytes);
        let shortage = self
            .is_short_of_space
            .then(|| "the free disk space is reserved for the WAL".into());
        let mut status = lock(&self.shared.status);
        status.peak_bytes = status.peak_bytes.max(disk_bytes);
        (status.disk_bytes, status.write_error) = (disk_bytes, self.error.clone().or(shortage));
    }
}
