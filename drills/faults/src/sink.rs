//! A consumer: a small HTTP server that records every delivery before it responds.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ankusa_harness::http::{Connection, Message, Server};

use crate::ledger::MARK;
use crate::oracle::Delivered;

/// The sink.
#[derive(Clone)]
pub struct Sink {
    server: Server,
    delivered: Arc<Mutex<Vec<Delivered>>>,
    /// The number of recorded deliveries at which the sink starts to answer 503.
    limit: Arc<AtomicUsize>,
}

impl Sink {
    /// Listens on a free loopback port.
    pub fn start() -> std::io::Result<Sink> {
        let delivered = Arc::<Mutex<Vec<Delivered>>>::default();
        let limit = Arc::new(AtomicUsize::new(usize::MAX));
        let shared = (Arc::clone(&delivered), Arc::clone(&limit));
        let server = Server::start(Connection::KeepAlive, move |request| {
            let (delivered, limit) = &shared;
            let hook = delivery(request);
            let mut delivered = delivered.lock().unwrap_or_else(PoisonError::into_inner);
            if delivered.len() >= limit.load(Ordering::SeqCst) {
                return 503;
            }
            delivered.push(hook);
            200
        })?;
        Ok(Sink {
            server,
            delivered,
            limit,
        })
    }

    /// Accepts `more` deliveries, then answers 503 and records nothing.
    pub(crate) fn stall_after(&self, more: usize) {
        self.limit.store(self.count() + more, Ordering::SeqCst);
    }

    /// Accepts deliveries again.
    pub(crate) fn resume(&self) {
        self.limit.store(usize::MAX, Ordering::SeqCst);
    }

    /// The listening address.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    fn records(&self) -> std::sync::MutexGuard<'_, Vec<Delivered>> {
        self.delivered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Deliveries so far.
    pub fn count(&self) -> usize {
        self.records().len()
    }

    /// A copy of all deliveries.
    pub fn delivered(&self) -> Vec<Delivered> {
        self.records().clone()
    }

    /// Returns all deliveries and forgets them.
    pub(crate) fn take(&self) -> Vec<Delivered> {
        std::mem::take(&mut self.records())
    }

    /// Stops accepting connections.
    pub fn stop(&self) {
        self.server.stop();
    }
}

fn delivery(request: Message) -> Delivered {
    let header = |name: &str| request.header(name).unwrap_or_default().to_owned();
    Delivered {
        id: header("x-ankusa-id"),
        idempotency_key: header("x-ankusa-idempotency-key"),
        content_type: header("content-type"),
        mark: header(MARK),
        body: request.body,
    }
}
