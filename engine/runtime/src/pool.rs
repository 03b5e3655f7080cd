//! Runs blocking calls for the cores. Each store has a pool of its own, so that a store which hangs
//! delays no call to another.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use ankusa_wal::Host;
use futures_channel::oneshot;
use futures_lite::FutureExt;

use super::system::System;

/// The polling interval of [`with_polling`].
const POLL_INTERVAL: Duration = Duration::from_millis(5);

type Job = Box<dyn FnOnce() + Send>;

/// Threads with a bounded queue. They end when the last clone is dropped.
#[derive(Clone)]
pub struct Pool(SyncSender<Job>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PoolError {
    /// The queue is full.
    Busy,
    Timeout,
}

impl Pool {
    pub fn start(
        system: &System,
        name: &str,
        threads: usize,
        queued_max: usize,
    ) -> io::Result<Pool> {
        let (jobs, queue) = sync_channel::<Job>(queued_max);
        let workers = (0..threads).map(|_| |job: Job| job());
        spawn_workers(system, name, queue, workers)?;
        Ok(Pool(jobs))
    }

    /// Runs `work` on a thread and waits for its result.
    ///
    /// # Cancel safety
    /// After a timeout or a drop, work that has started continues, and other work is skipped.
    pub async fn run<T: Send + 'static>(
        &self,
        host: &dyn Host,
        timeout: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolError> {
        let (sender, result) = oneshot::channel();
        let job = Box::new(move || {
            if !sender.is_canceled() {
                let _ = sender.send(work());
            }
        });
        self.0.try_send(job).map_err(|_| PoolError::Busy)?;
        let timer = async {
            host.sleep(timeout).await;
            None
        };
        let result = async { with_polling(host, result).await.ok() }.or(timer);
        result.await.ok_or(PoolError::Timeout)
    }
}

/// Starts a thread for each worker. They share the items of `queue`, and end when its senders are dropped.
pub fn spawn_workers<T: Send + 'static>(
    system: &System,
    name: &str,
    queue: Receiver<T>,
    workers: impl IntoIterator<Item = impl FnMut(T) + Send + 'static>,
) -> io::Result<()> {
    let queue = Arc::new(Mutex::new(queue));
    for work in workers {
        let own = system.clone();
        let queue = Arc::clone(&queue);
        let next = move || own.recv_timeout(&own.lock(&queue), Duration::MAX).ok();
        system.spawn(name, || std::iter::from_fn(next).for_each(work))?;
    }
    Ok(())
}

/// Runs a future, and also polls it every few milliseconds even if it was not woken.
///
/// NOTE: a wakeup from another thread (a log response, a completed file write) can be lost if it arrives as
/// the executor goes to sleep. The futures used here check their own state on every poll.
pub async fn with_polling<T>(host: &dyn Host, future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    let mut tick = host.sleep(POLL_INTERVAL);
    std::future::poll_fn(|cx| {
        loop {
            if let Poll::Ready(done) = future.as_mut().poll(cx) {
                return Poll::Ready(done);
            }
            match tick.as_mut().poll(cx) {
                Poll::Ready(()) => tick = host.sleep(POLL_INTERVAL),
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await
}
