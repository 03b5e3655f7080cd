//! The pull port: serves the queues of pull sinks in a subset of the SQS JSON protocol, on a thread
//! of its own.
//!
//! A *pull sink* sends nothing. Its due deliveries are *offered* in a queue, from which a *consumer* receives them. A
//! received message is *leased* to that consumer until it deletes the message or the lease ends. The hooks stay in
//! their shards, so a delete is passed to the shard's core, where [`watch`] runs.

mod actions;
mod activity;
mod handle;
mod idle;
mod peers;
mod protocol;
mod server;
mod shards;
mod signature;
mod simulated;
mod transport;
mod warnings;

pub use server::respond;
pub(crate) use warnings::warnings;

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_config::sink_types::PullPort;
use ankusa_cores::{Core, Outside};
use ankusa_delivery::sinks::pull::{Offers, Queues};
use ankusa_fleet::Fleet;
use ankusa_net::tls::CurrentIdentity;
use ankusa_ring::lock;

use self::peers::Peers;
use self::shards::Shards;
use self::transport::Transport;
use crate::Services;

const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// Why the pull port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    /// The listener or its thread cannot be started.
    #[error("{0}")]
    Io(#[from] std::io::Error),
    /// The file in `pull.tls.ca` cannot be read.
    #[error("pull.tls.ca: {0}")]
    ReadCa(std::io::Error),
    /// That file has no valid certificates.
    #[error("pull.tls: {0}")]
    Ca(#[from] ankusa_net::client::PemError),
    /// The client for the pull ports of other nodes cannot be built.
    #[error(transparent)]
    Client(#[from] reqwest::Error),
}

/// The state of the pull port, which its thread shares with the cores and the main thread.
pub struct Port {
    config: Mutex<Arc<Config>>,
    queues: Arc<Queues>,
    shards: Shards,
    peers: Peers,
    identity: Option<CurrentIdentity>,
    is_serving: AtomicBool,
}

/// Does a core's work for the port, until the core stops.
pub async fn watch(core: Rc<Core>, services: Services, port: Arc<Port>) {
    let idle = idle::watch(Rc::clone(&core), services.clone(), Arc::clone(&port));
    futures_lite::future::or(port.shards.serve(&core), idle).await;
}

impl Port {
    /// Listens, and responds with 503 until [`Port::serve`] is called.
    pub fn open(
        settings: &PullPort,
        config: &Arc<Config>,
        outside: &Outside,
        identity: Option<CurrentIdentity>,
    ) -> Result<Arc<Port>, PortError> {
        let port = Port::new(config, outside, identity, Transport::sockets(settings)?);
        server::start(Arc::clone(&port), settings)?;
        Ok(port)
    }

    fn new(
        config: &Arc<Config>,
        outside: &Outside,
        identity: Option<CurrentIdentity>,
        transport: Transport,
    ) -> Arc<Port> {
        let queues = Arc::clone(&outside.sinks.queues);
        Arc::new(Port {
            config: Mutex::new(Arc::clone(config)),
            peers: Peers::new(transport, queues.clock.clone()),
            queues,
            shards: Shards::default(),
            identity,
            is_serving: AtomicBool::new(false),
        })
    }

    /// Ends the offers and leases whose time has run out, and checks which queues are idle, until the process ends.
    async fn maintain(&self) {
        let sweep = async {
            loop {
                self.queues.clock.sleep(SWEEP_INTERVAL).await;
                let now = self.queues.clock.now();
                self.queues.all().iter().for_each(|queue| queue.sweep(now));
            }
        };
        futures_lite::future::or(activity::watch(self), sweep).await;
    }

    /// Starts to answer requests. With `fleet.shared`, they are also passed to the other nodes.
    pub fn serve(&self, fleet: Option<&Arc<Fleet>>) {
        if let Some(fleet) = fleet.filter(|fleet| fleet.is_shared) {
            self.peers.join(fleet);
        }
        self.is_serving.store(true, Ordering::SeqCst);
    }

    /// Uses `config` for later requests. The listener keeps its address.
    pub fn reload(&self, config: &Arc<Config>) {
        *lock(&self.config) = Arc::clone(config);
    }

    /// Withdraws all offers, so that a shutdown does not wait for consumers.
    pub fn stop(&self) {
        self.is_serving.store(false, Ordering::SeqCst);
        self.queues
            .all()
            .iter()
            .for_each(|queue| queue.update(Offers::close));
    }

    fn config(&self) -> Arc<Config> {
        Arc::clone(&lock(&self.config))
    }
}
