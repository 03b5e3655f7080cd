//! Starts a core for a program that has none.

use ankusa_ring::executor::Executor;
use ankusa_ring::{Class, EpollCore};
use ankusa_wal::disk::glommio::BUFFER_POOL_BYTES;
use ankusa_wal::disk::preflight::prepare_process;

use crate::Error;

const EXECUTOR: Executor = Executor {
    buffer_bytes: BUFFER_POOL_BYTES,
    ring_depth: 128,
};

/// Runs the future of `main` on a new thread with its own io_uring, and blocks until it ends. Where the host has no such
/// ring, the thread uses epoll.
pub fn on_core<T, E, F>(main: impl FnOnce() -> F + Send + 'static) -> Result<T, E>
where
    F: Future<Output = Result<T, E>> + 'static,
    T: Send + 'static,
    E: From<Error> + Send + 'static,
{
    fn failed(cause: impl ToString) -> Error {
        Error::Core(cause.to_string())
    }
    if !prepare_process().is_empty() || ankusa_ring::probe_ring().is_err() {
        let run = move || {
            EpollCore::new()
                .map_err(failed)?
                .run(Class::Ingest, async move { main().await })
        };
        let thread = std::thread::Builder::new().spawn(run).map_err(failed)?;
        return thread.join().map_err(|_| failed("it has panicked"))?;
    }
    let run = move || async move {
        let ring = ankusa_ring::install().map_err(failed)?;
        ring.run_and_close(Class::Ingest, async move { main().await })
            .await
    };
    EXECUTOR
        .spawn("storage", run)
        .and_then(|thread| thread.join())
        .map_err(failed)?
}
