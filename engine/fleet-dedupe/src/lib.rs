//! `dedupe.scope: fleet`: shares dedupe keys between nodes through Redis or Valkey.
//!
//! A request *claims* its key on the node first, and in Redis only if the node grants it. The claim is *promoted* when
//! the hook is committed, so that a retry is a duplicate, and *released* if the commit fails. An open claim expires
//! unless it is *renewed*.
//!
//! The claim in Redis is the only round trip before an acknowledgement; renewal, promotion and release run in the
//! background. A lost write to Redis can cause a duplicate or a delay, never the loss of a hook. `lost` makes the keys
//! of hooks that were lost with a host invalid.
//!
//! A [`FleetClient`] runs on each core, and sends batches to the *Redis thread*, of which a node has one. [`Fleet`] is
//! the handle of that thread. There, `ledger` decides what to write, `worker` writes it, and `supervisor` keeps a
//! healthy connection.

#![warn(unreachable_pub, clippy::print_stderr)]

#[cfg(test)]
mod ack_tests;
mod aliases;
mod client;
mod connection;
mod error;
mod ledger;
mod lost;
mod protocol;
mod recent;
mod reset;
mod server_info;
mod supervisor;
#[cfg(test)]
pub mod testing;
mod timer;
mod tls;
#[cfg(test)]
mod with_valkey;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ankusa_config::{DedupeConfig, DedupeScope};
use ankusa_runtime::metrics::Registry;
use ankusa_runtime::system::System;
use ankusa_runtime::tokio_runtime;
use ankusa_wal::TaskClass;
use tokio::sync::{Notify, mpsc, watch};

use self::connection::{Connection, Connector};
use self::protocol::{Op, Protocol};
use self::supervisor::Supervisor;
use self::worker::{Batch, Message, Worker};

pub use client::FleetClient;
pub use connection::SimulatedRedis;
pub use error::FleetError;
pub use lost::{Holder, Period, Periods, RecordComparison, Registration, Successor, wall_ms};
pub use protocol::unique_id;
pub use server_info::ServerInfo;

/// Added to both ends of a period in which hooks may have been lost. It covers commits in progress and differences between
/// clocks.
pub const MARGIN_MS: u64 = 15 * 60 * 1000;

/// How long a shutdown waits for the remaining writes.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Handle to the node's Redis thread. The thread ends when the last handle is dropped.
#[derive(Clone)]
pub struct Fleet {
    system: System,
    /// The worker's queue. It needs no bound, because each core limits its unanswered claims and the worker never stops
    /// reading.
    inbox: mpsc::UnboundedSender<Message>,
    is_drained: Arc<AtomicBool>,
}

impl Fleet {
    /// Starts the thread and blocks until its first connection attempt has ended. Returns `None`
    /// under node scope. `lost` are the periods that this node has recorded. `node` is `None` if it
    /// stores no hooks.
    ///
    /// Fails only for errors that need a configuration change. During a Redis outage the node must
    /// still start, to deliver the hooks it has acknowledged.
    pub fn start(
        system: &System,
        config: &DedupeConfig,
        lost: Periods,
        node: Option<Registration>,
        registry: &Arc<Registry>,
    ) -> Result<Option<Fleet>, FleetError> {
        let (DedupeScope::Fleet, Some(url)) = (config.scope, &config.redis_url) else {
            return Ok(None);
        };
        let connector = Connector::new(system, url, &config.fleet)?;
        let protocol = Protocol::new(system, config, lost);
        let registry = Arc::clone(registry);
        let (inbox, messages) = mpsc::unbounded_channel();
        let (started, first_attempt) = std::sync::mpsc::channel();
        let run = move || async move {
            let (publish, sessions) = watch::channel(None);
            let keys_lost = Notify::new();
            let supervisor =
                Supervisor::new(connector, &protocol, node, &registry, publish, &keys_lost);
            let worker = Worker::new(&protocol, &registry).run(messages, sessions, &keys_lost);
            // The supervisor is polled first, so that a busy worker cannot starve it.
            futures_lite::future::or(supervisor.run(started), worker).await;
        };
        if let Some(simulator) = system.simulator() {
            simulator
                .host()
                .spawn(TaskClass::Maintenance, Box::pin(run()));
        } else {
            let runtime = tokio_runtime().map_err(FleetError::Thread)?;
            system
                .spawn("fleet-dedupe", move || runtime.block_on(run()))
                .map_err(FleetError::Thread)?;
        }
        let system = system.clone();
        match system.recv_timeout(&first_attempt, Duration::MAX) {
            Ok(error) => Err(error),
            Err(_closed) => Ok(Some(Fleet {
                system,
                inbox,
                is_drained: Arc::default(),
            })),
        }
    }

    /// Connects, logs in, and claims and releases unused keys. Returns the server's address and the
    /// result of `INFO`. Blocks.
    pub fn ping(
        url: &ankusa_config::Secret,
        config: &DedupeConfig,
    ) -> Result<(String, redis::RedisResult<Vec<ServerInfo>>), FleetError> {
        with_connection(&System::REAL, url, config, async |connection, server| {
            // Several keys, so that a cluster shows that it needs `fleet.mode: cluster`.
            let test: Vec<Op> = (0..16).flat_map(|_| Op::test_claim(unique_id())).collect();
            let protocol = Protocol::new(&System::REAL, config, Periods::default());
            for reply in protocol.run(connection, &test).await? {
                protocol::parse_reply(&reply)?;
            }
            Ok((server, ServerInfo::read(connection).await))
        })
    }

    /// Adds lost periods to those in Redis, without a running node. Blocks.
    pub fn publish(
        system: &System,
        url: &ankusa_config::Secret,
        config: &DedupeConfig,
        lost: Periods,
    ) -> Result<(), FleetError> {
        with_connection(system, url, config, async |connection, _| {
            Protocol::new(system, config, lost)
                .share_lost(connection)
                .await
        })
    }

    /// Queues a batch without blocking.
    fn submit(&self, batch: Batch) {
        // The worker runs as long as this handle exists.
        let _ = self.inbox.send(Message::Batch(batch));
    }

    /// Blocks until everything submitted is written or Redis is down. Returns whether it was written.
    fn flush(&self, timeout: Duration) -> bool {
        let (done, result) = std::sync::mpsc::channel();
        let _ = self.inbox.send(Message::Flush(done));
        self.system.recv_timeout(&result, timeout).unwrap_or(false)
    }

    /// Lets the claims of incomplete commits expire. Otherwise the other nodes would refuse the retries of those
    /// hooks throughout the final backup and a retirement. Call when the cores accept no more hooks. A core can
    /// still release a claim afterwards.
    pub fn abandon_claims(&self) {
        let _ = self.inbox.send(Message::AbandonClaims);
    }

    /// Notes that no undelivered hook depends on this node, so that its stop leaves all keys valid.
    /// Call after the cores have stopped.
    pub fn set_drained(&self) {
        self.is_drained.store(true, Ordering::Relaxed);
    }

    /// Writes the remaining promotions and releases, and stops renewing the lease. Returns the leases
    /// that the next process on the data directory may end. Call after the cores have stopped.
    pub fn stop(self) -> Vec<u32> {
        if !self.flush(STOP_TIMEOUT) {
            tracing::warn!(
                "some dedupe keys were not written to Redis before shutdown; other nodes may accept \
                 retries of those hooks as new"
            );
        }
        let (done, leases) = std::sync::mpsc::channel();
        let is_drained = self.is_drained.load(Ordering::Relaxed);
        let _ = self.inbox.send(Message::StopLease { is_drained, done });
        let leases = self.system.recv_timeout(&leases, STOP_TIMEOUT);
        leases.unwrap_or_default()
    }
}

/// Runs `work` with a new connection and the address of its server. Blocks.
fn with_connection<T>(
    system: &System,
    url: &ankusa_config::Secret,
    config: &DedupeConfig,
    work: impl AsyncFnOnce(&Connection, String) -> Result<T, FleetError>,
) -> Result<T, FleetError> {
    let connector = Connector::new(system, url, &config.fleet)?;
    let request = timer::within(system, connector.timeout * 2, async {
        let (connection, server) = connector.connect().await?;
        work(&connection, server.to_string()).await
    });
    match system.simulator() {
        Some(_) => system.wait_for(request),
        None => tokio_runtime()
            .map_err(FleetError::Thread)?
            .block_on(request),
    }
}
