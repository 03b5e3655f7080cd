//! The consumer behind every sink. The path of a request says which source and sink it is for.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ankusa_harness::http::{Connection, Server};

use super::events::Source;

/// The two sinks of every source, whatever their current names are.
pub(super) const SINKS: [&str; 2] = ["app", "audit"];

/// The source and sink that a URL belongs to, as `Pay/app`, and a body that arrived there.
pub(super) type Arrival = (String, String);

pub(super) fn endpoint(source: Source, sink: &str) -> String {
    format!("{source:?}/{sink}")
}

#[derive(Default)]
struct State {
    status: u16,
    /// The version in the current URLs of the managed source. Older URLs answer 503.
    managed_version: u64,
    arrivals: BTreeSet<Arrival>,
}

/// Dropping it stops the server.
pub(super) struct Consumer {
    server: Server,
    state: Arc<Mutex<State>>,
}

impl Consumer {
    pub(super) fn start() -> std::io::Result<Consumer> {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        let server = Server::start(Connection::KeepAlive, move |request| {
            let target = request.head.split(' ').nth(1).unwrap_or_default();
            let path = target.trim_start_matches('/');
            let (version, endpoint) = path.split_once('/').unwrap_or_default();
            let mut state = lock(&shared);
            if version != "file" && version != state.managed_version.to_string() {
                return 503;
            }
            if state.status == 200 {
                let body = String::from_utf8_lossy(&request.body).into_owned();
                state.arrivals.insert((endpoint.into(), body));
            }
            state.status
        })?;
        lock(&state).status = 200;
        Ok(Consumer { server, state })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.server.address()
    }

    pub(super) fn url(&self, source: Source, sink: &str) -> String {
        let version = match source {
            Source::AcmePay => lock(&self.state).managed_version.to_string(),
            _ => "file".into(),
        };
        let (address, endpoint) = (self.server.address(), endpoint(source, sink));
        format!("http://{address}/{version}/{endpoint}")
    }

    /// Answers with `status` from now on. Returns the previous status.
    pub(super) fn answer(&self, status: u16) -> u16 {
        std::mem::replace(&mut lock(&self.state).status, status)
    }

    /// Abandons the URLs of the managed source.
    pub(super) fn move_managed(&self) {
        lock(&self.state).managed_version += 1;
    }

    pub(super) fn arrivals(&self) -> BTreeSet<Arrival> {
        lock(&self.state).arrivals.clone()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.server.stop();
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
