//! A dedicated thread for the blocking calls that glommio does not offer through io_uring: syncing and
//! listing a directory, renaming, and querying free space.
//!
//! Every job gets a result, even if it panics or the thread is not running. At most [`JOBS_MAX`] jobs are
//! queued. A job that hangs delays only the jobs of its own disk.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ankusa_ring::{JobThread, NotQueued};
use futures_channel::oneshot;

/// Limit on queued jobs. Further jobs fail with `EBUSY`.
pub(super) const JOBS_MAX: usize = 256;

/// Handle of a side thread; the thread ends when the last handle is gone.
#[derive(Clone)]
pub(super) struct SideThread(JobThread<()>);

impl SideThread {
    pub(super) fn start(name: &str) -> io::Result<SideThread> {
        JobThread::start(name, JOBS_MAX, ()).map(SideThread)
    }

    /// Queues `job` at once. Errors keep their errno; a panic is an error. Dropping the future does not cancel the job.
    pub(super) fn run<T: Send + 'static, F: FnOnce() -> io::Result<T> + Send + 'static>(
        &self,
        job: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let (sender, result) = oneshot::channel();
        let queued = self.0.queue(move |()| {
            let result = catch_unwind(AssertUnwindSafe(job));
            // The caller may have stopped waiting.
            let _ = sender
                .send(result.unwrap_or_else(|_| Err(io::Error::other("a disk call panicked"))));
        });
        async move {
            if queued == Err(NotQueued::Full) {
                return Err(io::Error::from_raw_os_error(libc::EBUSY));
            }
            result
                .await
                .map_err(|_| io::Error::other("the disk I/O thread did not respond"))?
        }
    }
}
