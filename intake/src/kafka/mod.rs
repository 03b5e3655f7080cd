//! The Kafka adapter. It has one producer per core, admin clients for metadata requests, and one
//! consumer per replay. None of them is shared with a sink.
//!
//! A confirmation means `acks=all`: every in-sync replica has the record, and there were at least
//! `min.insync.replicas` of them. Kafka confirms before it syncs to disk. A producer has one
//! request in flight, does not retry and is not idempotent. The log may therefore hold a record
//! twice or out of order, which its readers tolerate.
//!
//! [`KafkaLog::open`] starts three threads. They inherit the caller's CPU mask, so call it before
//! the cores are pinned.
//!
//! - The request thread runs blocking admin requests.
//! - The keeper does the publishers' blocking work; see `keeper`.
//! - The watcher checks readiness every second, and the certificate files every ten seconds.
//!
//! The request thread starts one more for each publisher; see `flusher`.

pub mod codes;

mod admin;
mod ask_broker;
mod batch;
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

pub use publisher::KafkaPublisher;
pub use settings::{KafkaSettings, Sasl, SaslMechanism, Tls};

use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant, SystemTime};

use atomic_waker::AtomicWaker;

use self::admin::Admin;
use self::keeper::BlockingJob;
use self::raw::RawClient;
use self::settings::ClientSettings;
use self::side::SideThread;
use crate::ask::{Asked, lock, stream};
use crate::compression::Compression;
use crate::log::{AskError, Bounds, IntakeLog, Readiness, Replay, ReplayRequest, partition_of};
use crate::verify::{Expected, Verified};

const WATCH_EVERY: Duration = Duration::from_secs(1);
/// The readiness interval during an outage, shorter so that the recovery is noticed promptly.
const WATCH_AWAY_EVERY: Duration = Duration::from_millis(200);
/// How long metadata requests may fail before a healthy log counts as unreachable. In this time the
/// client drops a silent broker (2 s timeout, checked once a second) and connects to another.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between checks of the certificate files.
const FILES_EVERY: Duration = Duration::from_secs(10);
/// A wall clock that falls back by less than this counts as slewed, not stepped.
const SET_BACK_MS: i64 = 5_000;

struct Inner {
    settings: Arc<ClientSettings>,
    asker: SideThread<Admin>,
    jobs: SyncSender<BlockingJob>,
    ready: Arc<AtomicU8>,
    files_changed: Arc<AtomicU64>,
    throttle_ms: Arc<AtomicU32>,
    /// The partition whose leader readiness requires. If negative, any partition will do.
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
    pub(crate) fn retention_ms(&self) -> Option<u64> {
        *lock(&self.0.retention_ms)
    }

    /// Creates the clients and starts the background threads. No broker needs to be reachable.
    /// Blocks for a few milliseconds, so call it at boot, before the cores are pinned.
    pub fn open(settings: KafkaSettings) -> Result<KafkaLog, AskError> {
        KafkaLog::open_with_extensions(settings, Vec::new())
    }

    /// Like [`KafkaLog::open`], and sends these SASL extensions with every OAUTHBEARER token.
    pub fn open_with_extensions(
        kafka: KafkaSettings,
        sasl_extensions: Vec<(String, String)>,
    ) -> Result<KafkaLog, AskError> {
        KafkaLog::open_with(ClientSettings {
            kafka,
            sasl_extensions,
            compression: Compression::None,
            memory_bytes: None,
        })
    }

    pub(crate) fn open_with(settings: ClientSettings) -> Result<KafkaLog, AskError> {
        let settings = Arc::new(settings);
        let thread = |error: std::io::Error| AskError::Unreachable(error.to_string());
        // Create the clients now, so that an invalid setting or file is reported at once.
        let refused = |error: String| AskError::Denied(error);
        let make = || Admin::new(&settings).map_err(|e| refused(e.to_string()));
        let (asking, watching) = (make()?, make()?);
        RawClient::new(&settings, "try", Arc::default()).map_err(refused)?;
        let inner = Arc::new(Inner {
            asker: SideThread::start("ankusa-kafka-ask", move || asking).map_err(thread)?,
            jobs: keeper::start(Arc::clone(&settings)).map_err(thread)?,
            ready: Arc::new(AtomicU8::new(Readiness::Unknown as u8)),
            files_changed: Arc::default(),
            throttle_ms: Arc::default(),
            watched: AtomicI64::new(-1),
            described: Mutex::default(),
            retention_ms: Mutex::default(),
            certificate_ends_s: AtomicI64::new(certificate_end(&settings)),
            settings,
        });
        let weak = Arc::downgrade(&inner);
        std::thread::Builder::new()
            .name("ankusa-kafka-see".into())
            .spawn(move || watch(&weak, watching))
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

    fn start_replay(&self, request: ReplayRequest, with_sinks: bool) -> Box<dyn Replay> {
        let (mut feed, replay) = stream(2);
        let bounds = self.bounds(request.partition);
        let settings = Arc::clone(&self.0.settings);
        // Spawn from the request thread. Threads inherit the CPU mask of their creator, and the
        // caller is pinned to one core. If the request queue is full, the replay ends before the
        // head, which the caller must detect.
        drop(self.0.asker.ask(move |_| {
            let spawned = std::thread::Builder::new()
                .name("ankusa-replay".into())
                .spawn(move || read::read_back(&settings, request, with_sinks, bounds, &mut feed));
            if let Err(error) = spawned {
                tracing::error!(%error, "cannot start the replay thread");
            }
            Ok(())
        }));
        Box::new(replay)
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
        self.start_replay(request, false)
    }

    fn replay_with_sinks(&self, request: ReplayRequest) -> Box<dyn Replay> {
        self.start_replay(request, true)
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

/// The earliest certificate expiry, or `i64::MAX` if there is none.
fn certificate_end(settings: &ClientSettings) -> i64 {
    let tls = settings.tls.as_ref();
    tls.and_then(|tls| {
        crate::certificate::earliest_end_s(tls.certificate.as_deref(), tls.ca.as_deref())
    })
    .unwrap_or(i64::MAX)
}

type Stamps = Vec<(PathBuf, Option<SystemTime>)>;

fn stamps(settings: &ClientSettings) -> Stamps {
    let files = settings.watched_files().into_iter();
    files
        .map(|file| {
            let at = std::fs::metadata(&file).and_then(|m| m.modified()).ok();
            (file, at)
        })
        .collect()
}

/// Polls topic metadata for readiness and reloads changed certificates, until the log is dropped.
fn watch(log: &Weak<Inner>, mut admin: Admin) {
    let Some(settings) = log.upgrade().map(|inner| Arc::clone(&inner.settings)) else {
        return;
    };
    let mut seen = stamps(&settings);
    let mut clock = StepClock::new();
    let mut files_checked = Instant::now();
    let mut last_up: Option<Instant> = None;
    loop {
        let layout = topic::layout(&admin, topic::ASK_WAIT);
        let Some(inner) = log.upgrade() else { return };
        let ready = readiness(&layout, inner.watched.load(Ordering::Acquire));
        let is_failing_over = ready == Readiness::Unreachable
            && last_up.is_some_and(|at| at.elapsed() < WATCH_EVERY + FAILOVER_TIMEOUT);
        if !is_failing_over {
            inner.ready.store(ready as u8, Ordering::Release);
            last_up = (ready == Readiness::Up).then(Instant::now);
        }
        if files_checked.elapsed() >= FILES_EVERY {
            files_checked = Instant::now();
            let now = stamps(&settings);
            if now != seen && now.iter().all(|(_, at)| at.is_some()) {
                let ends_s = certificate_end(&settings);
                inner.certificate_ends_s.store(ends_s, Ordering::Release);
                // Half-written files are rejected. They are retried even if their timestamps do not
                // change again.
                if renew(&inner, &mut admin, "certificate files have changed") {
                    seen = now;
                }
            }
        }
        if token::is_used(&settings)
            && clock.is_set_back()
            && renew(&inner, &mut admin, "this host's clock was set back")
        {
            clock = StepClock::new();
        }
        drop(inner);
        std::thread::sleep(match ready {
            Readiness::Up => WATCH_EVERY,
            _ => WATCH_AWAY_EVERY,
        });
    }
}

fn readiness(layout: &Result<topic::Layout, AskError>, watched: i64) -> Readiness {
    match layout {
        Ok(layout) if watched < 0 => match layout.has_leader.contains(&true) {
            true => Readiness::Up,
            false => Readiness::NoLeader,
        },
        Ok(layout) => match layout.has_leader.get(watched as usize) {
            Some(true) => Readiness::Up,
            Some(false) => Readiness::NoLeader,
            None => Readiness::NotFound,
        },
        Err(AskError::NotFound(_)) => Readiness::NotFound,
        Err(AskError::Denied(_)) => Readiness::Denied,
        Err(_) => Readiness::Unreachable,
    }
}

/// Detects backward steps of the wall clock by comparing it with the monotonic clock.
struct StepClock {
    origin: Instant,
    /// The largest lead that the wall clock has had over the monotonic clock.
    ahead_ms: i64,
}

impl StepClock {
    fn new() -> StepClock {
        let mut clock = StepClock {
            origin: Instant::now(),
            ahead_ms: i64::MIN,
        };
        clock.is_set_back();
        clock
    }

    /// Whether the wall clock has stepped back.
    ///
    /// IMPORTANT: the client library schedules token refreshes by the wall clock. After a step
    /// back, it requests no token until the clock has caught up.
    fn is_set_back(&mut self) -> bool {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let wall_ms = wall.unwrap_or_default().as_millis() as i64;
        self.judge(wall_ms - self.origin.elapsed().as_millis() as i64)
    }

    fn judge(&mut self, ahead_ms: i64) -> bool {
        self.ahead_ms = self.ahead_ms.max(ahead_ms);
        ahead_ms + SET_BACK_MS < self.ahead_ms
    }
}

/// Replaces the admin clients and tells the publishers to replace theirs. Returns false if new
/// clients cannot be created.
fn renew(inner: &Inner, admin: &mut Admin, why: &str) -> bool {
    let make = || Admin::new(&inner.settings);
    match (make(), make()) {
        (Ok(asking), Ok(watching)) => {
            *admin = watching;
            drop(inner.asker.ask(move |held| {
                *held = asking;
                Ok(())
            }));
            inner.files_changed.fetch_add(1, Ordering::AcqRel);
            tracing::info!("replaced the Kafka clients: {why}");
            true
        }
        (Err(error), _) | (_, Err(error)) => {
            tracing::warn!(%error, "{why}, but new Kafka clients cannot be created");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_is_set_back_is_told() {
        let mut clock = StepClock {
            origin: Instant::now(),
            ahead_ms: i64::MIN,
        };
        // The clock runs normally, is slewed, steps forward, and finally steps back.
        for (ahead_ms, is_set_back) in [
            (0, false),
            (-4_000, false),
            (7_200_000, false),
            (7_199_000, false),
            (0, true),
            (0, true),
        ] {
            assert_eq!(clock.judge(ahead_ms), is_set_back, "{ahead_ms}");
        }
    }
}
