//! The queue of log lines and the thread that writes them.
//!
//! Invariants: queueing a line never blocks, and makes a system call only to wake the thread. The queue is
//! limited in lines and in bytes. Each line is either written whole or counted as dropped, which includes
//! lines whose write failed. Any thread may queue lines.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use tracing_subscriber::fmt::MakeWriter;

/// Limit on queued lines.
pub(crate) const QUEUE_LINES_MAX: usize = 8192;
/// Limit on queued bytes.
pub(crate) const QUEUE_BYTES_MAX: usize = 8 << 20;

struct Shared {
    queue: ArrayQueue<Vec<u8>>,
    queued_bytes: AtomicUsize,
    dropped: AtomicU64,
    is_asleep: AtomicBool,
    is_closing: AtomicBool,
}

/// The sending end of the queue.
#[derive(Clone)]
pub(crate) struct LineWriter {
    shared: Arc<Shared>,
    thread: Thread,
}

/// The handle of the writer thread.
pub(crate) struct WriterThread {
    lines: LineWriter,
    ended: Receiver<()>,
}

/// Starts the thread that writes to `out`. `note` formats the line that reports the number of dropped lines.
pub(crate) fn start(
    out: impl Write + Send + 'static,
    note: fn(u64) -> String,
) -> io::Result<(LineWriter, WriterThread)> {
    let shared = Arc::new(Shared {
        queue: ArrayQueue::new(QUEUE_LINES_MAX),
        queued_bytes: AtomicUsize::new(0),
        dropped: AtomicU64::new(0),
        is_asleep: AtomicBool::new(false),
        is_closing: AtomicBool::new(false),
    });
    let (end, ended) = channel();
    let its = Arc::clone(&shared);
    let handle = thread::Builder::new()
        .name("log".into())
        .spawn(move || write_all_lines(&its, out, note, &end))?;
    let lines = LineWriter {
        shared,
        thread: handle.thread().clone(),
    };
    Ok((lines.clone(), WriterThread { lines, ended }))
}

impl LineWriter {
    /// Lines dropped so far.
    pub(crate) fn dropped_count(&self) -> u64 {
        self.shared.dropped.load(Ordering::Relaxed)
    }

    /// Puts a whole line in the queue, or drops and counts it.
    pub(crate) fn put(&self, line: &[u8]) {
        let shared = &self.shared;
        let before = shared.queued_bytes.fetch_add(line.len(), Ordering::Relaxed);
        let fits = before + line.len() <= QUEUE_BYTES_MAX;
        if !fits || shared.queue.push(line.to_vec()).is_err() {
            shared.queued_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            shared.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        // Both sides use `SeqCst`: either the thread sees the line before it parks, or this swap sees that
        // the thread is parking.
        if shared.is_asleep.swap(false, Ordering::SeqCst) {
            self.thread.unpark();
        }
    }
}

impl WriterThread {
    /// The sending end of this thread's queue.
    pub(crate) fn lines(&self) -> LineWriter {
        self.lines.clone()
    }

    /// Asks the thread to write the queued lines and exit, and waits at most `timeout`.
    pub(crate) fn close(self, timeout: Duration) {
        self.lines.shared.is_closing.store(true, Ordering::SeqCst);
        self.lines.thread.unpark();
        // After the timeout, the process exits without writing the remaining lines.
        _ = self.ended.recv_timeout(timeout);
    }
}

impl<'a> MakeWriter<'a> for LineWriter {
    type Writer = LineWriter;

    fn make_writer(&'a self) -> LineWriter {
        self.clone()
    }
}

/// The formatter hands over a whole line at a time.
impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.put(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_all_lines(
    shared: &Shared,
    mut out: impl Write,
    note: fn(u64) -> String,
    end: &Sender<()>,
) {
    let mut noted = 0;
    loop {
        while let Some(line) = shared.queue.pop() {
            shared.queued_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            if write_line(&mut out, &line).is_err() {
                shared.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
        let dropped = shared.dropped.load(Ordering::Relaxed);
        if dropped > noted && write_line(&mut out, note(dropped - noted).as_bytes()).is_ok() {
            noted = dropped;
        }
        if shared.is_closing.load(Ordering::SeqCst) && shared.queue.is_empty() {
            _ = out.flush();
            _ = end.send(());
            return;
        }
        shared.is_asleep.store(true, Ordering::SeqCst);
        if shared.queue.is_empty() && !shared.is_closing.load(Ordering::SeqCst) {
            thread::park();
        }
        shared.is_asleep.store(false, Ordering::SeqCst);
    }
}

/// Writes a whole line, even if another process has made the output non-blocking.
fn write_line(out: &mut impl Write, mut line: &[u8]) -> io::Result<()> {
    while !line.is_empty() {
        match out.write(line) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => line = &line[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                thread::sleep(Duration::from_millis(5));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
