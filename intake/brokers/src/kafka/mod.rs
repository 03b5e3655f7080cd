//! The intake log on Kafka. It has one producer per core, admin clients for metadata requests, and one consumer for
//! each *replay*, which reads the log back during recovery. A core's producer is its *publisher*. The clients of Kafka
//! sinks are separate; see `producer`.
//!
//! A confirmation means `acks=all`: every in-sync replica has the record, and there were at least `min.insync.replicas`
//! of them. Kafka confirms before it syncs to disk. A core's producer has one request in flight, does not retry and is
//! not idempotent. The node itself publishes a failed record again. The log may therefore hold a record twice or out of
//! order, which its readers tolerate.
//!
//! [`KafkaLog::open`] starts three threads. They inherit the caller's CPU mask, so call it before
//! the cores are pinned.
//!
//! - The request thread runs blocking admin requests.
//! - The keeper does the publishers' blocking work; see `keeper`.
//! - The watcher checks readiness and the certificate files; see `watcher`.
//!
//! The request thread starts one more thread for each core's publisher (see `flusher`), and one for each replay.

pub mod codes;

mod admin;
mod ask_broker;
mod batch;
mod bootstrap;
mod compaction;
mod epoch_watch;
mod fetch_size;
mod flusher;
mod head;
mod headers;
mod id_retry;
mod keeper;
mod leader_watch;
mod openssl;
pub(crate) mod producer;
mod publisher;
mod raw;
mod read;
pub(crate) mod settings;
mod side;
mod sink_client;
mod stall;
mod token;
mod topic;
mod topic_id;
mod turns;
mod watcher;

pub use bootstrap::LearnedBrokers;
pub use publisher::KafkaPublisher;
pub use settings::{KafkaSettings, Sasl, SaslMechanism, Tls};

use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex};

use ankusa_intake::log::{
    AskError, Bounds, IntakeLog, Readiness, Replay, ReplayRequest, partition_of,
};
use ankusa_intake::verify::{Expected, Verified};
use ankusa_intake::{Asked, stream};
use ankusa_ring::lock;
use atomic_waker::AtomicWaker;

use self::admin::Admin;
use self::keeper::BlockingJob;
use self::raw::RawClient;
use self::side::SideThread;

struct Inner {
    settings: Arc<KafkaSettings>,
    /// The request thread. Each request returns an `Asked`, a future for its result.
    asker: SideThread<Admin>,
    /// The keeper's queue.
    jobs: SyncSender<BlockingJob>,
    ready: Arc<AtomicU8>,
    /// The watcher increments this when the clients must be replaced, for example because a certificate file has
    /// changed.
    files_changed: Arc<AtomicU64>,
    throttle_ms: Arc<AtomicU32>,
    /// The partition that must have a leader for the log to be ready. If negative, any partition will do.
    watched: AtomicI64,
    described: Mutex<Option<String>>,
    retention_ms: Mutex<Option<u64>>,
    /// `i64::MAX` if there is no certificate or its expiry is unknown.
    certificate_ends_s: AtomicI64,
}

/// The node's handle to a Kafka topic. Clones share the clients.
#[derive(Clone)]
pub struct KafkaLog(Arc<Inner>);

impl KafkaLog {
    /// The topic's `retention.ms` as of the last `verify`. `None` if it is unknown or unlimited.
    pub fn retention_ms(&self) -> Option<u64> {
        *lock(&self.0.retention_ms)
    }

    /// Creates the clients and starts the background threads. No broker needs to be reachable.
    /// Blocks for a few milliseconds, so call it at boot, before the cores are pinned.
    pub fn open(settings: KafkaSettings) -> Result<KafkaLog, AskError> {
        let settings = Arc::new(settings);
        let thread = |error: std::io::Error| AskError::Unreachable(error.to_string());
        // Create the clients now, so that an invalid setting or file is reported at once.
        let refused = |error: String| AskError::Denied(error);
        let make = || Admin::new(&settings).map_err(|e| refused(e.to_string()));
        let (asking, watching) = (make()?, make()?);
        RawClient::new(&settings, "try", Arc::default()).map_err(refused)?;
        let inner = Arc::new(Inner {
            asker: SideThread::start("ankusa-kafka-ask", asking).map_err(thread)?,
            jobs: keeper::start(Arc::clone(&settings)).map_err(thread)?,
            ready: Arc::new(AtomicU8::new(Readiness::Unknown as u8)),
            files_changed: Arc::default(),
            throttle_ms: Arc::default(),
            watched: AtomicI64::new(-1),
            described: Mutex::default(),
            retention_ms: Mutex::default(),
            certificate_ends_s: AtomicI64::new(watcher::certificate_end(&settings)),
            settings,
        });
        let weak = Arc::downgrade(&inner);
        std::thread::Builder::new()
            .name("ankusa-kafka-see".into())
            .spawn(move || watcher::run(&weak, watching))
            .map_err(thread)?;
        Ok(KafkaLog(inner))
    }

    /// When the first configured certificate expires, in Unix seconds, or `None` without
    /// certificates. Updated when the files change.
    pub fn certificate_ends_s(&self) -> Option<i64> {
        let ends_s = self.0.certificate_ends_s.load(Ordering::Acquire);
        (ends_s < i64::MAX).then_some(ends_s)
    }

    /// The longest delay that a broker quota has imposed on a publisher since the previous call, in
    /// milliseconds.
    pub fn take_throttle_ms(&self) -> u32 {
        self.0.throttle_ms.swap(0, Ordering::Relaxed)
    }

    /// The lowest number of in-sync replicas of any partition of the topic.
    pub fn in_sync_replicas(&self) -> Asked<u32> {
        self.0
            .asker
            .ask(|admin| Ok(topic::known_layout(admin)?.in_sync))
    }

    /// Creates one core's publisher for a partition. Its client is created on a background thread.
    pub fn publisher(&self, core: u16, partition: u32) -> Asked<KafkaPublisher> {
        let settings = Arc::clone(&self.0.settings);
        let wake = Arc::new(AtomicWaker::new());
        let shared = publisher::Shared {
            core,
            jobs: self.0.jobs.clone(),
            ready: Arc::clone(&self.0.ready),
            files_changed: Arc::clone(&self.0.files_changed),
            throttle_ms: Arc::clone(&self.0.throttle_ms),
            wake: Arc::clone(&wake),
        };
        self.0.asker.ask(move |_| {
            let client = RawClient::new(&settings, &keeper::core_role(core), wake)
                .map_err(AskError::Denied)?;
            KafkaPublisher::new(shared, client, partition, &settings)
                .map_err(|error| AskError::Unreachable(error.to_string()))
        })
    }
}

impl IntakeLog for KafkaLog {
    fn verify(&self, expected: Expected) -> Asked<Verified> {
        let inner = Arc::downgrade(&self.0);
        let settings = Arc::clone(&self.0.settings);
        self.0.asker.ask(move |admin| {
            let topic = &settings.topic;
            let facts = topic::facts(admin)?;
            let retention_ms = facts.retention_ms.as_ref().and_then(|ms| ms.parse().ok());
            let mut verified = facts.judge(expected);
            let brokers = settings.brokers.join(",");
            for finding in verified.findings.iter_mut().chain(&mut verified.warnings) {
                finding.command = finding.command.replace("BROKER", &brokers);
            }
            if let Some(inner) = inner.upgrade() {
                *lock(&inner.retention_ms) = retention_ms;
                *lock(&inner.described) = Some(format!(
                    "`{topic}` (acks=all, min.insync.replicas={}, replicas={})",
                    verified.min_insync, verified.replicas
                ));
            }
            Ok(verified)
        })
    }

    fn bounds(&self, partition: u32) -> Asked<Bounds> {
        self.0
            .asker
            .ask(move |admin| topic::bounds(admin, partition))
    }

    fn confirmed_head(&self, partition: u32) -> Asked<u64> {
        let settings = Arc::clone(&self.0.settings);
        self.0
            .asker
            .ask(move |admin| head::confirmed(admin, &settings, partition))
    }

    fn replay(&self, request: ReplayRequest) -> Box<dyn Replay> {
        let (mut feed, replay) = stream(2);
        let bounds = self.bounds(request.partition);
        let settings = Arc::clone(&self.0.settings);
        // Spawn from the request thread. Threads inherit the CPU mask of their creator, and the caller is pinned to one
        // core. If the request queue is full, the replay ends before it has reached the end of the partition, which the
        // caller must detect.
        drop(self.0.asker.ask(move |_| {
            let spawned = std::thread::Builder::new()
                .name("ankusa-replay".into())
                .spawn(move || read::read_back(&settings, request, bounds, &mut feed));
            if let Err(error) = spawned {
                tracing::error!(%error, "cannot start the replay thread");
            }
            Ok(())
        }));
        Box::new(replay)
    }

    fn assign_partition(&self, node: &str) -> Asked<u32> {
        let node = node.to_owned();
        self.0.asker.ask(move |admin| {
            let layout = topic::known_layout(admin)?;
            Ok(partition_of(&node, layout.has_leader.len() as u32))
        })
    }

    fn watch(&self, partition: u32) {
        self.0
            .watched
            .store(i64::from(partition), Ordering::Release);
    }

    fn ready(&self) -> Readiness {
        Readiness::from_u8(self.0.ready.load(Ordering::Acquire))
    }

    fn describe(&self) -> String {
        lock(&self.0.described).clone().unwrap_or_else(|| {
            format!(
                "`{}` (intake topic settings UNVERIFIED)",
                self.0.settings.topic
            )
        })
    }
}
