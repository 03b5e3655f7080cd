//! The broker clients of the node. Sinks with equal connection settings share one, across all cores.
//!
//! A client starts its thread at its first delivery and ends with the last sink that refers to it.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use ankusa_brokers::producer::SendError;
use ankusa_config::broker_sinks::{BrokerSinkConfig, ClientKey};
use ankusa_config::cpus;
use ankusa_config::sink_types::Broker;
use ankusa_ring::lock;
use ankusa_wal::Host;
use futures_lite::FutureExt;
use tokio::sync::Semaphore;

use super::{PROBE_INTERVAL_MS, PROBE_TIMEOUT_MS};
use crate::sinks::clients::Client;

/// Limit on running clients. Each has several threads and connections.
const RUNNING_MAX: usize = 64;

pub(crate) struct Clients {
    by_key: Mutex<BTreeMap<ClientKey, Weak<SharedClient>>>,
    threads: Threads,
}

/// Starts the threads of clients.
#[derive(Clone)]
struct Threads {
    running: Arc<Semaphore>,
    /// Empty if they keep the CPUs of the thread that starts them.
    cpus: Arc<[usize]>,
}

pub(super) struct SharedClient {
    client: OnceLock<Box<dyn Client>>,
    timeout: Duration,
    starting: Mutex<()>,
    threads: Threads,
    /// By destination. All cores and sinks share a probe, because each is a login.
    probes: Mutex<BTreeMap<Arc<str>, LastProbe>>,
}

struct LastProbe {
    /// `None` while it runs, unless the one before it has failed.
    has_connected: Option<bool>,
    next_ms: u64,
}

impl Default for Clients {
    fn default() -> Clients {
        Clients::on(&[])
    }
}

impl Threads {
    fn on(cpus: &[usize]) -> Threads {
        Threads {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            cpus: cpus.into(),
        }
    }
}

impl Clients {
    pub(super) fn on(cpus: &[usize]) -> Clients {
        Clients {
            by_key: Mutex::default(),
            threads: Threads::on(cpus),
        }
    }

    /// The client for the connection settings of a sink.
    pub(super) fn get(&self, config: &BrokerSinkConfig) -> Arc<SharedClient> {
        let mut all = self.by_key.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, client| client.strong_count() > 0);
        super::registry::shared(all.entry(config.client_key).or_default(), || SharedClient {
            client: OnceLock::new(),
            timeout: Duration::from_millis(config.timeout_ms),
            starting: Mutex::default(),
            threads: self.threads.clone(),
            probes: Mutex::default(),
        })
    }
}

impl SharedClient {
    /// Whether the destination is reachable, according to a new or a recent probe.
    pub(super) async fn probe(
        &self,
        broker: Broker<'_>,
        destination: &Arc<str>,
        host: &dyn Host,
    ) -> Option<bool> {
        let last = |has_connected, after_ms| LastProbe {
            has_connected,
            next_ms: host.mono_us() / 1_000 + after_ms,
        };
        {
            let mut probes = lock(&self.probes);
            let now_ms = host.mono_us() / 1_000;
            probes.retain(|_, own| now_ms < own.next_ms + PROBE_INTERVAL_MS);
            let before = probes.get(destination);
            if let Some(recent) = before.filter(|own| now_ms < own.next_ms) {
                return recent.has_connected;
            }
            let failure = before
                .and_then(|own| own.has_connected)
                .filter(|is_up| !is_up);
            probes.insert(
                Arc::clone(destination),
                last(failure, PROBE_TIMEOUT_MS + PROBE_INTERVAL_MS),
            );
        }
        let probe = async {
            match self.get(broker) {
                Ok(client) => client.probe(destination).await,
                Err(_) => false,
            }
        };
        let timeout = async {
            host.sleep(Duration::from_millis(PROBE_TIMEOUT_MS)).await;
            false
        };
        let has_connected = Some(probe.or(timeout).await);
        lock(&self.probes).insert(
            Arc::clone(destination),
            last(has_connected, PROBE_INTERVAL_MS),
        );
        has_connected
    }

    /// The client, which is started if it does not run yet.
    pub(super) fn get(&self, broker: Broker<'_>) -> Result<&dyn Client, SendError> {
        if let Some(client) = self.client.get() {
            return Ok(&**client);
        }
        let _starting = self.starting.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = self.client.get() {
            return Ok(&**client);
        }
        let client = start(&self.threads, broker, self.timeout).map_err(|error| {
            SendError::Connect(format!("cannot start a broker client: {error}"))
        })?;
        Ok(&**self.client.get_or_init(|| client))
    }
}

/// Starts a client. Its thread ends when it is dropped.
fn start(threads: &Threads, broker: Broker<'_>, timeout: Duration) -> io::Result<Box<dyn Client>> {
    let Threads { running, cpus } = threads.clone();
    let permit = running.try_acquire_owned().map_err(|_| {
        io::Error::other(format!(
            "the limit of {RUNNING_MAX} different connection settings is reached"
        ))
    })?;
    let (client, driver) = super::clients::create(broker, timeout)?;
    std::thread::Builder::new()
        .name("broker-sink".into())
        .spawn(move || {
            // The thread would otherwise stay pinned to the core that started it.
            match cpus.is_empty() {
                false => cpus::within(&cpus, driver),
                true => driver(),
            }
            drop(permit);
        })?;
    Ok(client)
}
