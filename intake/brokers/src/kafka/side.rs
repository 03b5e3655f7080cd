//! A background thread that runs blocking requests one at a time. The intake log uses it for
//! Kafka's admin requests, so that a core can await their results without blocking.
//!
//! Its queue is bounded, and a request that does not fit fails at once with `Busy`. The thread ends
//! when its handle is dropped.

use ankusa_intake::log::AskError;
use ankusa_intake::{Asked, question};
use ankusa_ring::{JobThread, NotQueued};

/// The capacity of the request queue.
const WAITING_MAX: usize = 64;

/// A background thread that runs requests in order, each with access to a context of type `C`.
pub(crate) struct SideThread<C>(JobThread<C>);

impl<C: Send + 'static> SideThread<C> {
    pub(crate) fn start(name: &str, context: C) -> std::io::Result<SideThread<C>> {
        JobThread::start(name, WAITING_MAX, context).map(SideThread)
    }

    /// Queues a request. It resolves to `Busy` if the queue is full.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut C) -> Result<T, AskError> + Send + 'static,
    ) -> Asked<T> {
        let (answering, asked) = question();
        match self.0.queue(move |context| answering.answer(work(context))) {
            Ok(()) => asked,
            Err(NotQueued::Full) => Asked::known(Err(AskError::Busy)),
            Err(NotQueued::Ended) => Asked::known(Err(AskError::Closed)),
        }
    }
}
