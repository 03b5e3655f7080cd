//! The consumer of the managed source. It accepts hooks at every URL that the source has had.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ankusa_harness::http::{Connection, Server};

/// A hook whose body starts with this is rejected permanently while the consumer is stalled.
pub(super) const REJECTED: &str = "rejected";

#[derive(Default)]
pub(super) struct State {
    pub(super) is_up: bool,
    /// The path of the current URL.
    pub(super) version: u64,
    /// The hook ids with which each body was accepted at the current URL.
    pub(super) arrivals: BTreeMap<String, BTreeSet<String>>,
    pub(super) deliveries: usize,
    pub(super) at_old_url: usize,
}

/// Dropping it stops the server.
pub(super) struct Consumer {
    server: Server,
    state: Arc<Mutex<State>>,
}

impl Consumer {
    pub(super) fn start() -> std::io::Result<Consumer> {
        let state = Arc::<Mutex<State>>::default();
        let shared = Arc::clone(&state);
        let server = Server::start(Connection::KeepAlive, move |request| {
            let body = String::from_utf8_lossy(&request.body).into_owned();
            let mut state = shared.lock().unwrap_or_else(PoisonError::into_inner);
            if !state.is_up {
                return if body.starts_with(REJECTED) { 422 } else { 503 };
            }
            if request
                .head
                .starts_with(&format!("POST /{} ", state.version))
            {
                let id = request.header("x-ankusa-id").unwrap_or_default().to_owned();
                state.arrivals.entry(body).or_default().insert(id);
                state.deliveries += 1;
            } else {
                state.at_old_url += 1;
            }
            200
        })?;
        Ok(Consumer { server, state })
    }

    pub(super) fn address(&self) -> std::net::SocketAddr {
        self.server.address()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.server.stop();
    }
}
