//! The NATS JetStream adapter: one stream for the fleet, one subject and one connection per node.
//!
//! A confirmation is the publish acknowledgement, which the stream leader sends once a majority of
//! the replicas has the message. A position is the stream sequence minus one, so that positions start
//! at 0 as in the other adapters. Every partition number means the whole stream, which lets a store that
//! was assigned a Kafka partition move to JetStream.
//!
//! All network I/O runs on one thread with a tokio runtime. It inherits the CPU mask of the caller of
//! [`JetstreamLog::open`] and ends when the log and its publishers are dropped.

mod ack;
mod connection;
pub(crate) mod producer;
mod publisher;
mod read;
mod rules;
mod sender;
mod settings;

pub use publisher::JetstreamPublisher;
pub use settings::{Auth, JetstreamSettings, OpenError, Tls};

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use ankusa_intake::log::{AskError, Bounds, IntakeLog, Readiness, Replay, ReplayRequest};
use ankusa_intake::verify::{Expected, Verified};
use ankusa_intake::{Asked, question, stream};
use ankusa_ring::lock;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};

use self::connection::Connection;

/// Limit on concurrent requests. One more fails with [`AskError::Busy`].
const REQUESTS_MAX: usize = 64;

/// The node's handle to a JetStream stream. Clones share the connection.
#[derive(Clone)]
pub struct JetstreamLog {
    connection: Arc<Connection>,
    runtime: Handle,
    requests: Arc<Semaphore>,
    /// The replica count at the last verification.
    replicas: Arc<Mutex<Option<u32>>>,
    pub(crate) retention_ms: Arc<Mutex<Option<u64>>>,
    /// Dropping the last clone stops the runtime.
    _stop: Arc<oneshot::Sender<()>>,
}

impl JetstreamLog {
    /// Checks the settings and starts connecting. No server needs to be reachable. Reads the TLS
    /// files, so call it at boot, before the cores are pinned.
    pub fn open(settings: JetstreamSettings) -> Result<JetstreamLog, OpenError> {
        settings.check()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("ankusa-nats-io")
            .build()
            .map_err(OpenError::Thread)?;
        let (stop, stopped) = oneshot::channel();
        let log = JetstreamLog {
            connection: Arc::new(Connection::new(settings)),
            runtime: runtime.handle().clone(),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            replicas: Arc::default(),
            retention_ms: Arc::default(),
            _stop: Arc::new(stop),
        };
        runtime.spawn(Arc::clone(&log.connection).monitor());
        std::thread::Builder::new()
            .name("ankusa-nats".into())
            .spawn(move || runtime.block_on(stopped))
            .map_err(OpenError::Thread)?;
        Ok(log)
    }

    /// Creates the publisher of one core.
    pub fn publisher(&self) -> JetstreamPublisher {
        JetstreamPublisher::start(self.clone())
    }

    /// When the first configured certificate expires, in seconds since 1970.
    pub fn certificate_ends_s(&self) -> Option<i64> {
        *lock(&self.connection.certificate_ends_s)
    }

    /// Runs a request on the client thread.
    fn ask<T, F>(&self, request: impl FnOnce(Arc<Connection>) -> F) -> Asked<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, AskError>> + Send + 'static,
    {
        let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() else {
            return Asked::known(Err(AskError::Busy));
        };
        let (answering, asked) = question();
        let request = request(Arc::clone(&self.connection));
        self.runtime.spawn(async move {
            answering.answer(request.await);
            drop(permit);
        });
        asked
    }

    /// The replicas of the stream from which its leader has recently heard, including the leader.
    pub fn live_replicas(&self) -> Asked<u32> {
        self.ask(|connection| async move { Ok(connection.stream().await?.live_replicas) })
    }

    /// The stream's `max_age` as of the last `verify`. `None` if it is unknown or unlimited.
    pub fn retention_ms(&self) -> Option<u64> {
        *ankusa_ring::lock(&self.retention_ms)
    }
}

impl IntakeLog for JetstreamLog {
    fn verify(&self, expected: Expected) -> Asked<Verified> {
        let (replicas, retention_ms) = (Arc::clone(&self.replicas), Arc::clone(&self.retention_ms));
        self.ask(|connection| async move {
            let stream = connection.stream().await?;
            let max_payload = connection.client().await?.max_payload() as u64;
            let mut verified =
                rules::judge(&connection.settings, &stream.config, max_payload, expected);
            let max_age_ms = stream.config.max_age.as_millis() as u64;
            *lock(&retention_ms) = (max_age_ms > 0).then_some(max_age_ms);
            verified.identity = stream.identity;
            *lock(&replicas) = Some(verified.replicas);
            Ok(verified)
        })
    }

    fn bounds(&self, _partition: u32) -> Asked<Bounds> {
        self.ask(|connection| async move { Ok(connection.stream().await?.bounds) })
    }

    fn confirmed_head(&self, _partition: u32) -> Asked<u64> {
        self.ask(|connection| async move {
            connection.stream().await?;
            connection.publish_probe().await
        })
    }

    fn replay(&self, request: ReplayRequest) -> Box<dyn Replay> {
        let (mut feed, replay) = stream(2);
        let connection = Arc::clone(&self.connection);
        self.runtime.spawn(async move {
            if let Err(error) = read::replay(&connection, request, &mut feed).await {
                feed.push(Err(error)).await;
            }
        });
        Box::new(replay)
    }

    fn assign_partition(&self, _node: &str) -> Asked<u32> {
        Asked::known(Ok(0))
    }

    fn watch(&self, _partition: u32) {
        // Readiness always covers the whole stream.
    }

    fn ready(&self) -> Readiness {
        Readiness::from_u8(self.connection.readiness.load(Ordering::Acquire))
    }

    fn describe(&self) -> String {
        let stream = &self.connection.settings.stream;
        match *lock(&self.replicas) {
            Some(replicas) => format!("`{stream}` (JetStream, a majority of {replicas} replicas)"),
            None => format!("`{stream}` (intake topic settings UNVERIFIED)"),
        }
    }
}
