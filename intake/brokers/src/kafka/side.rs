//! A background thread that runs blocking requests one at a time. The intake log uses it for
//! Kafka's admin requests, so that a core can await their results without blocking.
//!
//! Its queue is bounded, and a request that does not fit fails at once with `Busy`. The thread ends
//! when its handle is dropped.

use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use ankusa_intake::log::AskError;
use ankusa_intake::{Asked, question};

/// The capacity of the request queue.
const WAITING_MAX: usize = 64;

pub(crate) type Job<C> = Box<dyn FnOnce(&mut C) + Send>;

/// A background thread that runs requests in order, each with access to a context of type `C`.
pub(crate) struct SideThread<C> {
    jobs: SyncSender<Job<C>>,
}

impl<C: 'static> SideThread<C> {
    /// Starts the thread, which first calls `make` to create its context.
    pub(crate) fn start(
        name: &str,
        make: impl FnOnce() -> C + Send + 'static,
    ) -> std::io::Result<SideThread<C>> {
        let (jobs, queue): (SyncSender<Job<C>>, Receiver<Job<C>>) = sync_channel(WAITING_MAX);
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let mut context = make();
                while let Ok(job) = queue.recv() {
                    job(&mut context);
                }
            })?;
        Ok(SideThread { jobs })
    }

    /// Queues a request. It resolves to `Busy` if the queue is full.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut C) -> Result<T, AskError> + Send + 'static,
    ) -> Asked<T> {
        let (answering, asked) = question();
        let job: Job<C> = Box::new(move |context| answering.answer(work(context)));
        match self.jobs.try_send(job) {
            Ok(()) => asked,
            Err(TrySendError::Full(_)) => Asked::known(Err(AskError::Busy)),
            Err(TrySendError::Disconnected(_)) => Asked::known(Err(AskError::Closed)),
        }
    }
}
