//! Name resolution for a store. A new connection uses the last addresses while the name server is slow or fails.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a lookup is awaited if there are earlier addresses. It is well below the delay of a hedged copy.
const REFRESH_WAIT: Duration = Duration::from_millis(200);

/// Blocking.
type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupError {
    #[error("the DNS lookup of {host} failed: {cause}")]
    Failed { host: String, cause: String },
    #[error("the DNS lookup of {0} timed out")]
    TimedOut(String),
}

struct Entry {
    /// The last addresses, or why there have never been any.
    addresses: Result<Vec<SocketAddr>, LookupError>,
    /// When the running lookup began.
    began: Option<Instant>,
}

/// Has one entry for each host that the store, its credentials and its proxy use.
pub(super) struct Resolver {
    look_up: Arc<LookUp>,
    hosts: Mutex<HashMap<String, watch::Sender<Entry>>>,
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::new(Arc::new(|host| Ok((host, 0).to_socket_addrs()?.collect())))
    }
}

impl Resolver {
    pub(super) fn new(look_up: Arc<LookUp>) -> Resolver {
        Resolver {
            look_up,
            hosts: Mutex::default(),
        }
    }

    fn hosts(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<Entry>>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cause, if `host` was looked up and has no address.
    pub(super) fn error(&self, host: &str) -> Option<LookupError> {
        self.hosts().get(host)?.borrow().addresses.clone().err()
    }

    /// Starts a lookup unless one is running. It outlives the connection attempt, so that a later one can use it.
    fn start(&self, host: String) -> watch::Receiver<Entry> {
        let mut hosts = self.hosts();
        let entry = hosts.entry(host.clone()).or_insert_with(|| {
            watch::Sender::new(Entry {
                addresses: Err(LookupError::TimedOut(host.clone())),
                began: None,
            })
        });
        if entry.borrow().began.is_none() {
            entry.send_modify(|entry| entry.began = Some(Instant::now()));
            let entry = entry.clone();
            let look_up = Arc::clone(&self.look_up);
            tokio::task::spawn_blocking(move || {
                let found = look_up(&host).map_err(|error| LookupError::Failed {
                    host,
                    cause: error.to_string(),
                });
                entry.send_modify(|entry| {
                    entry.began = None;
                    if found.is_ok() || entry.addresses.is_err() {
                        entry.addresses = found;
                    }
                });
            });
        }
        entry.subscribe()
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let mut entry = self.start(name.as_str().into());
        Box::pin(async move {
            let began = entry.borrow().began.unwrap_or_else(Instant::now);
            let _ = timeout_at(
                began + REFRESH_WAIT,
                entry.wait_for(|entry| entry.began.is_none()),
            )
            .await;
            let entry = entry
                .wait_for(|entry| entry.began.is_none() || entry.addresses.is_ok())
                .await?;
            let addresses = entry.addresses.clone()?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
