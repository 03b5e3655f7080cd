//! The threads that read, write and sync files for a core without io_uring.
//!
//! Each kind of call has its own pool, because every core waits for a sync that has been requested: it must not
//! queue behind other work. A pool starts with one thread, and grows while all of its threads are busy. As on
//! io_uring, calls run in any order and none is retried. The store's limits on I/O in flight bound the queues.

#![expect(unsafe_code, reason = "memory that is shared with the core")]

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::kernel::{Operation, code, notify};
use crate::tasks::lock;

/// Limit on the threads of one pool.
const THREADS_MAX: usize = 8;
const STACK_BYTES: usize = 128 << 10;

enum Call {
    Read {
        into: *mut u8,
        len: usize,
        pos: u64,
    },
    Write {
        from: *const u8,
        len: usize,
        pos: u64,
    },
    SyncData,
}

struct Job {
    index: u32,
    fd: RawFd,
    call: Call,
}

// SAFETY: the core does not change or free the buffer until it has the job's result.
unsafe impl Send for Job {}

impl Job {
    fn run(self) -> Finished {
        // SAFETY: the caller of `submit` keeps the buffer and the descriptor until it has the result.
        let count = unsafe {
            match self.call {
                Call::Read { into, len, pos } => {
                    libc::pread(self.fd, into.cast(), len, pos as libc::off_t)
                }
                Call::Write { from, len, pos } => {
                    libc::pwrite(self.fd, from.cast(), len, pos as libc::off_t)
                }
                #[expect(clippy::disallowed_methods, reason = "the WAL records the result")]
                Call::SyncData => libc::fdatasync(self.fd) as isize,
            }
        };
        Finished {
            index: self.index,
            result: code(usize::try_from(count).map_err(|_| io::Error::last_os_error())),
        }
    }
}

struct Finished {
    index: u32,
    /// A count, or a negated `errno`.
    result: i32,
}

/// What all threads of a core share with it.
struct Core {
    results: Mutex<Vec<Finished>>,
    signal: Arc<File>,
    /// The CPUs from before the core was pinned. On its CPU alone, a thread would wait for a busy core.
    cpus: Option<CpuSet>,
}

impl Core {
    fn report(&self, finished: Finished) {
        let mut results = lock(&self.results);
        let is_first = results.is_empty();
        results.push(finished);
        drop(results);
        if is_first {
            notify(&self.signal);
        }
    }
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<Job>,
    /// The jobs that wait or run.
    unfinished: usize,
    is_closed: bool,
}

#[derive(Default)]
struct Queue {
    jobs: Mutex<Jobs>,
    changed: Condvar,
}

impl Queue {
    /// Waits for a job. Returns `None` once the queue is closed and empty.
    fn take(&self) -> Option<Job> {
        let is_idle = |jobs: &mut Jobs| jobs.waiting.is_empty() && !jobs.is_closed;
        let jobs = self.changed.wait_while(lock(&self.jobs), is_idle);
        jobs.unwrap_or_else(PoisonError::into_inner)
            .waiting
            .pop_front()
    }

    fn serve(&self, core: &Core) {
        if let Some(cpus) = &core.cpus {
            // A host that refuses this has not pinned the core either.
            let _ = sched_setaffinity(None, cpus);
        }
        while let Some(job) = self.take() {
            let finished = job.run();
            lock(&self.jobs).unfinished -= 1;
            core.report(finished);
        }
    }
}

struct Pool {
    name: &'static str,
    queue: Arc<Queue>,
    threads: Vec<JoinHandle<()>>,
}

impl Pool {
    fn start(name: &'static str, core: &Arc<Core>) -> io::Result<Pool> {
        let mut pool = Pool {
            name,
            queue: Arc::default(),
            threads: Vec::new(),
        };
        pool.grow(core)?;
        Ok(pool)
    }

    fn grow(&mut self, core: &Arc<Core>) -> io::Result<()> {
        let queue = Arc::clone(&self.queue);
        let core = Arc::clone(core);
        let builder = std::thread::Builder::new()
            .name(self.name.into())
            .stack_size(STACK_BYTES);
        self.threads
            .push(builder.spawn(move || queue.serve(&core))?);
        Ok(())
    }

    fn push(&mut self, job: Job, core: &Arc<Core>) {
        let mut jobs = lock(&self.queue.jobs);
        jobs.waiting.push_back(job);
        jobs.unfinished += 1;
        let wanted = jobs.unfinished.min(THREADS_MAX);
        drop(jobs);
        self.queue.changed.notify_one();
        if self.threads.len() < wanted {
            // At the host's limit on threads, the job waits for one that exists.
            let _ = self.grow(core);
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        lock(&self.queue.jobs).is_closed = true;
        self.queue.changed.notify_all();
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

/// Dropping this waits for every job.
pub(crate) struct DiskThreads {
    core: Arc<Core>,
    reads: Pool,
    writes: Pool,
    syncs: Pool,
}

impl DiskThreads {
    /// The threads write to the eventfd `signal` when there are new results.
    pub(crate) fn start(signal: Arc<File>) -> io::Result<DiskThreads> {
        let core = Arc::new(Core {
            results: Mutex::default(),
            signal,
            cpus: sched_getaffinity(None).ok(),
        });
        Ok(DiskThreads {
            reads: Pool::start("ankusa-read", &core)?,
            writes: Pool::start("ankusa-write", &core)?,
            syncs: Pool::start("ankusa-sync", &core)?,
            core,
        })
    }

    /// # Safety
    /// The operation must be kept, unused, until its result is taken or `self` has been dropped.
    pub(crate) unsafe fn submit(&mut self, operation: &mut Operation, index: u32) {
        let (pool, file, call) = match operation {
            Operation::Read(file, buffer, pos) => {
                let call = Call::Read {
                    into: buffer.as_mut_ptr(),
                    len: buffer.len(),
                    pos: *pos,
                };
                (&mut self.reads, file, call)
            }
            Operation::Write(file, buffer, pos) => {
                let call = Call::Write {
                    from: buffer.as_ptr(),
                    len: buffer.len(),
                    pos: *pos,
                };
                (&mut self.writes, file, call)
            }
            Operation::SyncData(file) => (&mut self.syncs, file, Call::SyncData),
            Operation::Connect(..) | Operation::Readable(_) => {
                unreachable!("an operation on a socket")
            }
        };
        let fd = file.as_raw_fd();
        pool.push(Job { index, fd, call }, &self.core);
    }

    /// Calls `complete` with the index and the result of each finished operation.
    pub(crate) fn take_results(&self, mut complete: impl FnMut(u32, i32)) {
        for Finished { index, result } in lock(&self.core.results).drain(..) {
            complete(index, result);
        }
    }
}
