//! A thread that makes a publisher's librdkafka client send its queued records at once. A *publisher* is one core's
//! producer for the intake log. Each has one such thread, and calls it from its core.
//!
//! The client takes records one at a time. Without a linger time (`linger.ms`), its broker thread would wake for the
//! first record of a batch and send it alone. So the client lingers while the core queues the batch, and a *flush*
//! (`rd_kafka_flush`) then ends the wait. A flush applies only while its call blocks, which is why it needs a thread.
//! If the flush is late, the client sends the records when the linger time ends.
//!
//! The thread ends when its publisher is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{SyncSender, sync_channel};

use atomic_waker::AtomicWaker;

use super::raw::RawClient;

#[derive(Default)]
struct State {
    /// Flushes that are queued or running.
    flushes: AtomicUsize,
    /// The publisher's task waits for the end of a flush.
    is_awaited: AtomicBool,
}

pub(super) struct Flusher {
    clients: SyncSender<Arc<RawClient>>,
    state: Arc<State>,
}

impl Flusher {
    /// Starts the thread, which inherits the caller's CPU mask.
    pub(super) fn start(wake: Arc<AtomicWaker>) -> std::io::Result<Flusher> {
        let (clients, queue) = sync_channel::<Arc<RawClient>>(1);
        let state = Arc::new(State::default());
        let shared = Arc::clone(&state);
        std::thread::Builder::new()
            .name("ankusa-flush".into())
            .spawn(move || {
                for client in queue {
                    client.flush();
                    shared.flushes.fetch_sub(1, SeqCst);
                    if shared.is_awaited.swap(false, SeqCst) {
                        wake.wake();
                    }
                }
            })?;
        Ok(Flusher { clients, state })
    }

    /// Requests a flush, unless one is already queued. Never blocks.
    pub(super) fn flush(&self, client: Arc<RawClient>) {
        self.state.flushes.fetch_add(1, SeqCst);
        if self.clients.try_send(client).is_err() {
            self.state.flushes.fetch_sub(1, SeqCst);
        }
    }

    /// Whether a flush is unfinished, so that the client would send the first records of a new batch without the rest.
    /// If so, the end of the flush wakes the publisher's task.
    pub(super) fn poll_busy(&self) -> bool {
        let is_busy = || self.state.flushes.load(SeqCst) > 0;
        if !is_busy() {
            return false;
        }
        self.state.is_awaited.store(true, SeqCst);
        is_busy()
    }
}
