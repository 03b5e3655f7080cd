//! A thread that runs blocking jobs one at a time, so that a core does not have to.

use std::io;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

type Job<C> = Box<dyn FnOnce(&mut C) + Send>;

/// The handle of a thread whose jobs share a context of type `C`. The thread ends when the last clone is dropped.
#[derive(Clone)]
pub struct JobThread<C>(SyncSender<Job<C>>);

/// Why a job was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotQueued {
    /// The queue is full.
    Full,
    /// The thread has panicked.
    Ended,
}

impl<C: Send + 'static> JobThread<C> {
    /// Starts the thread, with a queue of at most `queued_max` jobs.
    pub fn start(name: &str, queued_max: usize, mut context: C) -> io::Result<JobThread<C>> {
        let (jobs, queue) = sync_channel::<Job<C>>(queued_max);
        let serve = move || queue.iter().for_each(|job| job(&mut context));
        std::thread::Builder::new().name(name.into()).spawn(serve)?;
        Ok(JobThread(jobs))
    }

    /// Queues `job` without waiting.
    pub fn queue(&self, job: impl FnOnce(&mut C) + Send + 'static) -> Result<(), NotQueued> {
        self.0.try_send(Box::new(job)).map_err(|error| match error {
            TrySendError::Full(_) => NotQueued::Full,
            TrySendError::Disconnected(_) => NotQueued::Ended,
        })
    }
}
