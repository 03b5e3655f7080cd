//! One librdkafka producer of a sink: its settings, its events and the results of its records.
//!
//! Records are sent from a core or from the *producer's thread*, a background thread with a Tokio runtime. The
//! library's polling thread runs the callbacks of [`Context`], including the *report*, the result of each record.
//! Opening a client needs the producer's thread, and closing one blocks.
//!
//! Invariant: a client that is [unusable], or *superseded* because another has taken over, stays so.
//!
//! An *ordered sink* must keep the records of each key in order. Its client is idempotent, which needs a *producer ID*
//! from the brokers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use ankusa_intake::attempts::Key;
use ankusa_intake::log::{Class, PermanentAbout};
use ankusa_ring::lock;
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, Message as _, OwnedHeaders};
use rdkafka::producer::{
    BaseRecord, DeliveryResult, Producer, ProducerContext, PurgeConfig, ThreadedProducer,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::compaction::Policy;
use super::epoch_watch::{EpochWatch, Partition};
use super::leader_watch::{self, LeaderWatch};
use super::settings::KafkaSettings;
use super::turns::{LINGER, Turn, Turns, partition_of_key};
use super::{bootstrap, codes, token};
use crate::producer::{Message, SendError};

/// How often an OAUTHBEARER token is read again.
const TOKEN_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between two log lines about the connection errors of one client.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The size of an ordered sink's semaphore. A record takes one permit, or all of them to be sent alone. There are more
/// permits than librdkafka holds records, so they do not limit the rate.
pub(super) const PERMITS: u32 = 1 << 20;

pub(super) type Native = Arc<ThreadedProducer<Context>>;

/// The refusals of a producer ID that the library only logs. It asks again without end.
const LOGGED_ID_REFUSALS: [&str; 3] = [
    "API version not supported",
    "Invalid request",
    "Policy violation",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Batches its records, and is not idempotent.
    Plain,
    /// Puts each record in its own batch.
    Unbatched,
    /// Has about one batch in flight per partition, so it is slower with distant brokers.
    Idempotent,
    /// Idempotent, and knows whether it has a producer ID. It sends nothing.
    IdCheck,
}

impl Kind {
    fn needs_id(self) -> bool {
        matches!(self, Kind::Idempotent | Kind::IdCheck)
    }
}

/// Why the brokers refuse a producer ID, or the records that have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdRefusal {
    /// An ACL is missing, which an administrator can add at any time.
    Denied,
    Unsupported,
}

impl IdRefusal {
    fn of(code: Code) -> Option<IdRefusal> {
        match code {
            Code::ClusterAuthorizationFailed => Some(IdRefusal::Denied),
            Code::UnsupportedFeature
            | Code::UnsupportedForMessageFormat
            | Code::UnsupportedVersion => Some(IdRefusal::Unsupported),
            _ => None,
        }
    }
}

/// Why a client can send no further record.
pub(super) enum Unusable {
    NoId(IdRefusal),
    Fatal(String),
}

pub(super) fn unusable(native: &Native) -> Option<Unusable> {
    if let Some(refusal) = native.context().id_refusal.get() {
        return Some(Unusable::NoId(*refusal));
    }
    if lock(&native.context().epoch).is_lasting() {
        return Some(Unusable::Fatal(Code::InvalidProducerEpoch.to_string()));
    }
    let (code, text) = native.client().fatal_error()?;
    Some(IdRefusal::of(code).map_or(Unusable::Fatal(text), Unusable::NoId))
}

/// Whether a record that has failed in this client should go to the next one.
pub(super) fn is_outdated(native: &Native) -> bool {
    native.context().is_superseded.load(Ordering::Acquire) || unusable(native).is_some()
}

/// Waits until this is the last reference, and closes the client on a thread that may block. A core must never drop the
/// last reference, because closing blocks.
pub(super) async fn close(mut native: Native) {
    loop {
        match Arc::try_unwrap(native) {
            Ok(last) => return drop(tokio::task::spawn_blocking(|| drop(last))),
            Err(shared) => native = shared,
        }
        tokio::time::sleep(leader_watch::INTERVAL).await;
    }
}

pub(super) fn open(settings: &Arc<KafkaSettings>, kind: Kind) -> Result<Native, SendError> {
    let timeout_ms = settings.publish_timeout_ms.to_string();
    let batch_max = if kind == Kind::Unbatched { 1 } else { 10_000 };
    let mut config = settings.common("producer");
    if kind.needs_id() {
        config
            .set("log_level", "4")
            .set_log_level(RDKafkaLogLevel::Warning);
    }
    let statistics_ms = match kind {
        Kind::IdCheck => "100",
        // The statistics show the number of partitions, and whether the client has a producer ID.
        Kind::Idempotent => "2000",
        Kind::Plain | Kind::Unbatched => "0",
    };
    let native: Native = config
        .set("statistics.interval.ms", statistics_ms)
        .set("acks", "all")
        .set("enable.idempotence", kind.needs_id().to_string())
        // A broker handles one request of a connection at a time, so large ones are fastest.
        .set("linger.ms", LINGER.as_millis().to_string())
        // With fewer requests in flight, the round trip limits the rate. Idempotence allows no more than five.
        .set("max.in.flight.requests.per.connection", "5")
        .set("batch.num.messages", batch_max.to_string())
        .set("compression.codec", settings.compression.word())
        // The partitioner of the Java client.
        .set("partitioner", "murmur2_random")
        // The caller and the broker limit the size.
        .set("message.max.bytes", "100000000")
        .set("message.timeout.ms", &timeout_ms)
        .set("request.timeout.ms", &timeout_ms)
        .create_with_context(Context::new(settings, kind))
        .map(Arc::new)
        .map_err(|error| {
            SendError::Connect(match error {
                // The full text of this error includes the value, which may be a secret.
                KafkaError::ClientConfig(_, _, key, _) => format!("invalid value for {key}"),
                other => other.to_string(),
            })
        })?;
    add_bootstrap_brokers(&native, settings);
    if token::is_used(settings) {
        let native = Arc::downgrade(&native);
        let settings = Arc::clone(settings);
        tokio::spawn(async move {
            while let Some(native) = native.upgrade() {
                token::give_to_client(native.client(), &settings);
                drop(native);
                tokio::time::sleep(TOKEN_INTERVAL).await;
            }
        });
    }
    tokio::spawn(watch(Arc::downgrade(&native), Arc::clone(settings)));
    Ok(native)
}

/// Until the client is closed, periodically refreshes its metadata if that is due, or fails its queued records if it is
/// unusable.
async fn watch(native: Weak<ThreadedProducer<Context>>, settings: Arc<KafkaSettings>) {
    loop {
        tokio::time::sleep(leader_watch::INTERVAL).await;
        let Some(native) = native.upgrade() else {
            return;
        };
        if unusable(&native).is_some() {
            // Its records can then go to the next client.
            native.purge(PurgeConfig::default().queue().non_blocking());
        } else if let Some(due) = native.context().watch.due() {
            let settings = Arc::clone(&settings);
            let refresh = move || match native.context().watch.refresh(native.client(), due) {
                Some(metadata) => settings.learned.note(&metadata),
                None => add_bootstrap_brokers(&native, &settings),
            };
            // It fails only when the runtime stops.
            let _ = tokio::task::spawn_blocking(refresh).await;
        }
    }
}

/// See [`bootstrap::add_brokers`].
#[expect(unsafe_code, reason = "the call has no safe wrapper")]
pub(super) fn add_bootstrap_brokers(native: &Native, settings: &KafkaSettings) {
    // SAFETY: the client is borrowed.
    unsafe { bootstrap::add_brokers(native.client().native_ptr(), settings) }
}

/// What the record of an ordered sink holds until its report, which can come after its sender's timeout: its place
/// among the partition's unconfirmed records, and its permits from the sink's semaphore.
pub(super) struct SendPermits {
    pub(super) turn: Turn,
    pub(super) _client: OwnedSemaphorePermit,
}

pub(super) async fn produce(
    native: &Native,
    message: &Message<'_>,
    policy: Policy,
    permits: Option<SendPermits>,
) -> Result<(), SendError> {
    let result = match enqueue(native, message, policy, permits) {
        Ok(report) => report.await.unwrap_or(Err(Code::Fail)),
        Err(code) => Err(code),
    };
    result.map_err(|code| explain(native, code))
}

fn enqueue(
    native: &Native,
    message: &Message<'_>,
    policy: Policy,
    permits: Option<SendPermits>,
) -> Result<oneshot::Receiver<Result<(), Code>>, Code> {
    if native.context().is_superseded.load(Ordering::Acquire) {
        return Err(Code::Outdated);
    }
    let mut headers = OwnedHeaders::new_with_capacity(message.headers.len());
    for (key, value) in message.headers() {
        headers = headers.insert(Header {
            key,
            value: Some(value),
        });
    }
    let is_ordered = permits.is_some();
    let (sender, report) = oneshot::channel();
    let watch = &native.context().watch;
    let key = watch.sent(&message.destination);
    let waiter = Box::new(Waiter {
        key,
        sender,
        permits,
    });
    let mut record = BaseRecord::with_opaque_to(&message.destination, waiter)
        .payload(&message.value[..])
        .headers(headers);
    record.key = message.key.as_deref();
    if let Policy::Compacted { partitions } | Policy::Unknown { partitions } = policy {
        // Only a partition has an order, so the records of an ordered sink stay in that of their shared key. So do all
        // records for a topic that may turn out not to be compacted.
        let keeps_partition = is_ordered || matches!(policy, Policy::Unknown { .. });
        let shared_key = record.key.filter(|_| keeps_partition);
        record.partition = shared_key.map(|key| partition_of_key(key, partitions));
        let unique = message
            .headers()
            .find(|(name, _)| Some(*name) == message.key_if_compacted);
        record.key = Some(unique.expect("the message has the header that it names").1);
    }
    native.send(record).map_err(|(error, _)| {
        watch.reported(key, false);
        code_of(&error)
    })?;
    Ok(report)
}

fn code_of(error: &KafkaError) -> Code {
    error.rdkafka_error_code().unwrap_or(Code::Fail)
}

pub(super) fn explain(native: &Native, code: Code) -> SendError {
    match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => {
            SendError::TooLarge("the topic's max.message.bytes is exceeded".into())
        }
        Code::MessageTimedOut => match native.context().connection_error() {
            Some(error) => SendError::Connect(error),
            None if native.context().is_cut_off.load(Ordering::Relaxed) => {
                SendError::Timeout(native.context().with_hint("no broker can be reached"))
            }
            None => SendError::Timeout(
                "no confirmation in time; check that the topic has a leader and enough in-sync replicas".into(),
            ),
        },
        _ => match codes::failure_of(code as i32).class {
            Class::Permanent(PermanentAbout::Record) => SendError::Invalid(code.to_string()),
            Class::NotFound => SendError::Broker("the topic does not exist".into()),
            Class::Throttled { .. } => SendError::Throttled(code.to_string()),
            _ => SendError::Broker(code.to_string()),
        },
    }
}

/// Where the report on a record goes.
pub(super) struct Waiter {
    key: Key,
    sender: oneshot::Sender<Result<(), Code>>,
    permits: Option<SendPermits>,
}

/// Receives the events of a librdkafka client, on its polling thread. The sending threads read this state too.
pub(super) struct Context {
    /// The latest connection error since the last confirmation. It gives the cause when a record reports only a
    /// timeout.
    connection_error: Mutex<Option<String>>,
    /// All connections have been down since the last confirmation.
    is_cut_off: AtomicBool,
    lacks_tls_or_login: bool,
    logged_at: Mutex<Option<Instant>>,
    /// Notices a leader that has stopped answering, so that the client looks for a new one.
    pub(super) watch: LeaderWatch,
    pub(super) kind: Kind,
    /// Holds back the records of an idempotent client while their partition has too many unconfirmed ones.
    pub(super) turns: Turns,
    has_id: AtomicBool,
    id_refusal: OnceLock<IdRefusal>,
    /// Another client has taken over, so this one accepts no record.
    is_superseded: AtomicBool,
    /// Notices that the brokers permanently refuse the producer's epoch, the counter that accompanies its ID.
    epoch: Mutex<EpochWatch>,
}

impl Context {
    fn new(settings: &KafkaSettings, kind: Kind) -> Context {
        Context {
            connection_error: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
            lacks_tls_or_login: settings.tls.is_none() || settings.sasl.is_none(),
            logged_at: Mutex::default(),
            watch: LeaderWatch::new(settings.publish_timeout_ms),
            kind,
            turns: Turns::default(),
            has_id: AtomicBool::new(false),
            id_refusal: OnceLock::new(),
            is_superseded: AtomicBool::new(false),
            epoch: Mutex::default(),
        }
    }

    pub(super) fn connection_error(&self) -> Option<String> {
        let error = lock(&self.connection_error).clone()?;
        Some(
            match error.contains("Disconnected") || error.contains(super::admin::HUNG_UP) {
                true => self.with_hint(&error),
                false => error,
            },
        )
    }

    /// A broker that expects TLS or a login closes other connections, or never answers them.
    pub(super) fn with_hint(&self, error: &str) -> String {
        match self.lacks_tls_or_login {
            true => format!("{error}; if the brokers run, they may need the sink's ssl and sasl"),
            false => error.into(),
        }
    }

    /// Passes the report on a record of an idempotent client to its [`EpochWatch`].
    fn watch_epoch(&self, record: Key, report: &DeliveryResult<'_>) {
        let (Ok(message) | Err((_, message))) = report;
        let partition = Partition {
            topic: message.topic(),
            index: message.partition(),
        };
        match report {
            Ok(_) => lock(&self.epoch).confirmed(partition),
            Err((error, _)) if code_of(error) == Code::InvalidProducerEpoch => {
                let newest = self.watch.newest();
                lock(&self.epoch).refused(partition, record, newest);
            }
            Err(_) => {}
        }
    }

    pub(super) fn has_id(&self) -> bool {
        assert!(self.kind.needs_id(), "other clients have no statistics");
        self.has_id.load(Ordering::Acquire)
    }

    pub(super) fn supersede(&self) {
        self.is_superseded.store(true, Ordering::Release);
    }
}

impl ClientContext for Context {
    fn stats(&self, statistics: rdkafka::Statistics) {
        let has_id = statistics.eos.is_some_and(|state| state.producer_id >= 0);
        self.has_id.store(has_id, Ordering::Release);
        for (name, topic) in statistics.topics {
            // Partition -1 has the records that are not assigned yet.
            let count = topic.partitions.keys().filter(|id| **id >= 0).count();
            self.turns.set_partitions(name, count);
        }
    }

    fn log(&self, _: RDKafkaLogLevel, facility: &str, text: &str) {
        if facility == "GETPID" && LOGGED_ID_REFUSALS.iter().any(|own| text.contains(own)) {
            self.id_refusal.get_or_init(|| IdRefusal::Unsupported);
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        // This error follows those of the single brokers and names no cause, so it must not replace them.
        if code_of(&error) == Code::AllBrokersDown {
            self.is_cut_off.store(true, Ordering::Relaxed);
            return;
        }
        *lock(&self.connection_error) = Some(reason.to_owned());
        // The sink logs a missing ACL once, and not for each client that asks for an ID again.
        if IdRefusal::of(code_of(&error)) == Some(IdRefusal::Denied) {
            return;
        }
        let mut logged_at = lock(&self.logged_at);
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(error = reason, "a Kafka sink cannot connect to a broker");
        }
    }
}

impl ProducerContext for Context {
    type DeliveryOpaque = Box<Waiter>;

    fn delivery(&self, result: &DeliveryResult<'_>, waiter: Self::DeliveryOpaque) {
        if self.kind.needs_id() {
            self.watch_epoch(waiter.key, result);
        }
        let result = result
            .as_ref()
            .map(|_| ())
            .map_err(|(error, _)| code_of(error));
        if result.is_ok() {
            *lock(&self.connection_error) = None;
            self.is_cut_off.store(false, Ordering::Relaxed);
        }
        if self.kind.needs_id()
            && let Some(refusal) = result.err().and_then(IdRefusal::of)
        {
            self.id_refusal.get_or_init(|| refusal);
        }
        // Fail the records that wait behind this one too. They would otherwise get a whole new timeout, and could be
        // stored after their deliveries have failed.
        if let (Err(Code::MessageTimedOut), Some(permits)) = (result, &waiter.permits) {
            permits.turn.fail_waiting();
        }
        self.watch.reported(waiter.key, result.is_ok());
        // The receiver is gone after a timeout.
        let _ = waiter.sender.send(result);
    }
}
