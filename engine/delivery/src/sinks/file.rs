//! The file sink: writes one message per line, and confirms it once it is synced.
//!
//! One thread per path writes for all cores and all sinks with that path, so no core blocks on the disk and
//! lines never interleave. The thread takes a batch of queued lines, appends them with one write, syncs, and
//! confirms them. Meanwhile the next batch accumulates.
//!
//! Each path queues at most [`FILE_QUEUE_MAX`] lines and [`FILE_QUEUE_BYTES_MAX`] bytes. Beyond either limit,
//! the attempt is postponed.
//!
//! If a write or sync fails, no line of the batch is confirmed and the file is reopened. The lines are
//! retried, so one may appear twice. A partial line left by a failed or interrupted write is terminated with
//! a line feed, so it cannot corrupt the next line. If the file was renamed or removed, as in log rotation,
//! the path is reopened.
//!
//! Lines are queued on shard cores, and the [writer](run) runs on its own thread.

use std::collections::HashMap;
use std::fs::{File, OpenOptions};
use std::future::poll_fn;
use std::io::{self, IoSlice, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::Poll;
use std::thread::Thread;

use ankusa_wal::disk::flush;
use ankusa_wal::host::Host;
use atomic_waker::AtomicWaker;
use crossbeam_queue::ArrayQueue;

use super::forward::ForwardRule;
use super::shaping::Additions;
use super::{Delivery, message};
use crate::dispatch::{AttemptCause, AttemptOutcome};

/// Limit on the lines queued for one file.
pub(crate) const FILE_QUEUE_MAX: usize = 1024;

/// Limit on the bytes queued for one file.
pub(crate) const FILE_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Limit on lines per write, so that a batch fits in one `writev`.
const BATCH_MAX: usize = 512;

/// How soon a delivery that found the queue full is tried again.
const BUSY_AGAIN_MS: u64 = 250;

/// The file writers of a node.
#[derive(Clone, Default)]
pub struct FileWriters {
    /// Locked only when sinks are built, never during a delivery.
    by_path: Arc<Mutex<HashMap<PathBuf, Weak<FileWriter>>>>,
}

impl FileWriters {
    /// Returns the writer of `path`, starting its thread if needed. The thread exits when the last sink that
    /// uses it is dropped.
    pub fn writer(&self, path: &Path) -> io::Result<Arc<FileWriter>> {
        let mut by_path = self.by_path.lock().unwrap_or_else(PoisonError::into_inner);
        by_path.retain(|_, writer| writer.strong_count() > 0);
        if let Some(writer) = by_path.get(path).and_then(Weak::upgrade) {
            return Ok(writer);
        }
        let writer = Arc::new(FileWriter::start(path)?);
        by_path.insert(path.to_owned(), Arc::downgrade(&writer));
        Ok(writer)
    }
}

/// The queue to one file's thread.
pub struct FileWriter {
    queue: Arc<Queue>,
    thread: Thread,
}

struct Queue {
    lines: ArrayQueue<Line>,
    waiting_bytes: AtomicUsize,
    is_closed: AtomicBool,
}

impl Queue {
    fn new() -> Queue {
        Queue {
            lines: ArrayQueue::new(FILE_QUEUE_MAX),
            waiting_bytes: AtomicUsize::new(0),
            is_closed: AtomicBool::new(false),
        }
    }
}

struct Line {
    bytes: Vec<u8>,
    receipt: Arc<Receipt>,
}

/// Reports the result of writing a line to the waiting core.
struct Receipt {
    /// 0 is waiting, 1 is synced, 2 is failed.
    state: AtomicU8,
    waker: AtomicWaker,
}

impl FileWriter {
    fn start(path: &Path) -> io::Result<FileWriter> {
        let queue = Arc::new(Queue::new());
        let (path, theirs) = (path.to_owned(), Arc::clone(&queue));
        let thread = std::thread::Builder::new()
            .name("file-sink".into())
            .stack_size(256 * 1024)
            .spawn(move || run(&path, &theirs))?;
        Ok(FileWriter {
            queue,
            thread: thread.thread().clone(),
        })
    }

    /// A writer without a thread, whose queue is never drained.
    #[cfg(test)]
    pub(super) fn stalled() -> FileWriter {
        FileWriter {
            queue: Arc::new(Queue::new()),
            thread: std::thread::current(),
        }
    }

    /// Reserves queue space for a later [`FileWriter::append`]. Returns false if the line does not fit.
    fn reserve(&self, bytes: usize) -> bool {
        let waiting = &self.queue.waiting_bytes;
        let before = waiting.fetch_add(bytes, Ordering::Relaxed);
        // An empty queue accepts any line. Otherwise a line above the limit could never be written.
        if before > 0 && before + bytes > FILE_QUEUE_BYTES_MAX {
            waiting.fetch_sub(bytes, Ordering::Relaxed);
            return false;
        }
        true
    }

    /// Appends a line for which space was reserved. Returns whether it was synced, or `None` if the queue is
    /// full.
    async fn append(&self, bytes: Vec<u8>) -> Option<bool> {
        let receipt = Arc::new(Receipt {
            state: AtomicU8::new(0),
            waker: AtomicWaker::new(),
        });
        let line = Line {
            bytes,
            receipt: Arc::clone(&receipt),
        };
        if let Err(line) = self.queue.lines.push(line) {
            self.queue
                .waiting_bytes
                .fetch_sub(line.bytes.len(), Ordering::Relaxed);
            return None;
        }
        self.thread.unpark();
        let waiting = Waiting(receipt);
        let state = poll_fn(|cx| {
            waiting.0.waker.register(cx.waker());
            match waiting.0.state.load(Ordering::Acquire) {
                0 => Poll::Pending,
                state => Poll::Ready(state),
            }
        });
        Some(state.await == 1)
    }
}

/// A core's wait for a receipt. Dropping it removes the waker, so that the writer thread never holds the last
/// reference to a task.
struct Waiting(Arc<Receipt>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.waker.take();
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        self.queue.is_closed.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// A file of newline-delimited JSON.
pub struct FileSink {
    writer: Arc<FileWriter>,
    forward: ForwardRule,
    host: Rc<dyn Host>,
}

impl FileSink {
    /// A sink that appends through `writer`.
    pub fn new(writer: Arc<FileWriter>, forward: ForwardRule, host: Rc<dyn Host>) -> FileSink {
        FileSink {
            writer,
            forward,
            host,
        }
    }

    /// Makes one attempt.
    ///
    /// # Cancel safety
    /// A line that is already queued is still written.
    pub(super) async fn attempt(
        &self,
        delivery: &Delivery<'_>,
        added: Additions<'_>,
    ) -> AttemptOutcome {
        let mut line = message::encode(&*self.host, delivery, added, &self.forward, 1).await;
        line.push(b'\n');
        let busy = AttemptOutcome::NotMade {
            cause: AttemptCause::Busy,
            again_ms: BUSY_AGAIN_MS,
        };
        if !self.writer.reserve(line.len()) {
            return busy;
        }
        match self.writer.append(line).await {
            None => busy,
            Some(true) => AttemptOutcome::Delivered,
            Some(false) => AttemptOutcome::retry(AttemptCause::File),
        }
    }
}

/// The writer thread. It runs until the last handle is dropped and the queue is empty.
fn run(path: &Path, queue: &Queue) {
    let mut open: Option<OpenFile> = None;
    let mut batch = Vec::with_capacity(BATCH_MAX);
    loop {
        // Read the flag before the queue, so that lines pushed before the close are still written.
        let is_closed = queue.is_closed.load(Ordering::Acquire);
        while batch.len() < BATCH_MAX
            && let Some(line) = queue.lines.pop()
        {
            batch.push(line);
        }
        if batch.is_empty() {
            if is_closed {
                return;
            }
            std::thread::park();
            continue;
        }
        let written = append_batch(path, &mut open, &batch);
        if let Err(error) = &written {
            tracing::warn!(%error, path = %path.display(), lines = batch.len(), "cannot write to the file sink; the deliveries will be retried");
            open = None;
        }
        for line in batch.drain(..) {
            queue
                .waiting_bytes
                .fetch_sub(line.bytes.len(), Ordering::Relaxed);
            let state = if written.is_ok() { 1 } else { 2 };
            line.receipt.state.store(state, Ordering::Release);
            line.receipt.waker.wake();
        }
    }
}

struct OpenFile {
    file: File,
    device: u64,
    inode: u64,
    /// The file ends with a partial line.
    ends_torn: bool,
}

impl OpenFile {
    fn open(path: &Path) -> io::Result<OpenFile> {
        // Never blocks on a pipe; payloads are their owner's alone.
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
            .open(path)?;
        let facts = file.metadata()?;
        if !facts.is_file() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "not a regular file",
            ));
        }
        // An empty file may be left from an earlier open that failed before this sync.
        if facts.len() == 0 {
            // IMPORTANT: the name must be on the disk before a line in the file is confirmed.
            let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
            flush::sync_all(&File::open(parent.unwrap_or(Path::new(".")))?)?;
        }
        let mut last = *b"\n";
        if facts.len() > 0 {
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
        }
        Ok(OpenFile {
            file,
            device: facts.dev(),
            inode: facts.ino(),
            ends_torn: last != *b"\n",
        })
    }

    fn is_at(&self, path: &Path) -> bool {
        std::fs::metadata(path)
            .is_ok_and(|facts| facts.dev() == self.device && facts.ino() == self.inode)
    }
}

/// Appends a batch and syncs the file. After an error, no line of the batch is confirmed.
fn append_batch(path: &Path, open: &mut Option<OpenFile>, batch: &[Line]) -> io::Result<()> {
    open.take_if(|file| !file.is_at(path));
    let target = match open {
        Some(target) => target,
        None => open.insert(OpenFile::open(path)?),
    };
    let mut slices = Vec::with_capacity(batch.len() + 1);
    if target.ends_torn {
        slices.push(IoSlice::new(b"\n"));
    }
    slices.extend(batch.iter().map(|line| IoSlice::new(&line.bytes)));
    write_all(&mut target.file, &mut slices)?;
    target.ends_torn = false;
    flush::sync_data(&target.file)
}

fn write_all(file: &mut File, mut slices: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !slices.is_empty() {
        match file.write_vectored(slices) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => IoSlice::advance_slices(&mut slices, written),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
