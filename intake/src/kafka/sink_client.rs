//! One librdkafka producer of a sink: its settings, its events and the results of its records.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rdkafka::ClientContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use tokio::sync::oneshot;

use super::leader_watch::{self, LeaderWatch};
use super::settings::ClientSettings;
use super::{codes, token};
use crate::ask::lock;
use crate::attempts::Key;
use crate::log::{Class, PermanentAbout};
use crate::producer::{Message, SendError, THROTTLED, headers_of};

/// How often an OAUTHBEARER token is read again.
const TOKEN_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time between two log lines about the connection errors of one client.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) type Native = Arc<ThreadedProducer<Context>>;

/// Creates a native client that puts at most `batch_max` records in a batch.
pub(super) fn open(settings: &Arc<ClientSettings>, batch_max: u32) -> Result<Native, SendError> {
    let timeout_ms = settings.publish_timeout_ms.to_string();
    let native: Native = settings
        .common("producer")
        .set("acks", "all")
        // Retries hide leader changes. Delivery is unordered, and idempotence would limit
        // each partition to one batch in flight.
        .set("enable.idempotence", "false")
        // A broker handles one request of a connection at a time, so few large ones are fastest.
        .set("linger.ms", "2")
        .set("max.in.flight.requests.per.connection", "2")
        .set("batch.num.messages", batch_max.to_string())
        .set("compression.codec", settings.compression.word())
        // The partitioner of the Java client.
        .set("partitioner", "murmur2_random")
        // The caller and the broker limit the size.
        .set("message.max.bytes", "100000000")
        .set("message.timeout.ms", &timeout_ms)
        .set("request.timeout.ms", &timeout_ms)
        .create_with_context(Context::new(settings.publish_timeout_ms))
        .map(Arc::new)
        .map_err(|error| {
            SendError::Connect(match error {
                // The full text of this error includes the value, which may be a secret.
                KafkaError::ClientConfig(_, _, key, _) => format!("invalid value for {key}"),
                other => other.to_string(),
            })
        })?;
    if token::is_used(settings) {
        let (native, settings) = (Arc::clone(&native), Arc::clone(settings));
        tokio::spawn(async move {
            loop {
                token::give_to_client(native.client(), &settings);
                tokio::time::sleep(TOKEN_INTERVAL).await;
            }
        });
    }
    tokio::spawn(watch_leaders(Arc::downgrade(&native)));
    Ok(native)
}

/// Runs until the client is closed.
async fn watch_leaders(native: Weak<ThreadedProducer<Context>>) {
    loop {
        tokio::time::sleep(leader_watch::INTERVAL).await;
        let Some(native) = native.upgrade() else {
            return;
        };
        if let Some(due) = native.context().watch.due() {
            let refresh = move || native.context().watch.refresh(native.client(), due);
            // It fails only when the runtime stops.
            let _ = tokio::task::spawn_blocking(refresh).await;
        }
    }
}

pub(super) async fn produce(native: &Native, message: &Message<'_>) -> Result<(), SendError> {
    let result = match enqueue(native, message) {
        Ok(report) => report.await.unwrap_or(Err(Code::Fail)),
        Err(code) => Err(code),
    };
    result.map_err(|code| explain(native, code))
}

fn enqueue(
    native: &Native,
    message: &Message<'_>,
) -> Result<oneshot::Receiver<Result<(), Code>>, Code> {
    let mut headers = OwnedHeaders::new_with_capacity(message.headers.len());
    for (key, value) in headers_of(message) {
        headers = headers.insert(Header {
            key,
            value: Some(value),
        });
    }
    let (sender, report) = oneshot::channel();
    let watch = &native.context().watch;
    let key = watch.sent(&message.destination);
    let mut record =
        BaseRecord::with_opaque_to(&message.destination, Box::new(Waiter { key, sender }))
            .payload(&message.value[..])
            .headers(headers);
    record.key = message.key.as_deref();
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
        Code::MessageTimedOut => match lock(&native.context().connection_error).clone() {
            Some(error) => SendError::Connect(error),
            None => SendError::Timeout(
                "no confirmation in time; check that the topic has a leader and enough in-sync replicas".into(),
            ),
        },
        _ => match codes::failure_of(code as i32).class {
            Class::Permanent(PermanentAbout::Record) => SendError::Invalid(code.to_string()),
            Class::NotFound => SendError::Broker("the topic does not exist".into()),
            Class::Throttled { .. } => SendError::Broker(format!("{THROTTLED}: {code}")),
            _ => SendError::Broker(code.to_string()),
        },
    }
}

/// Where the report on a record goes.
pub(super) struct Waiter {
    key: Key,
    sender: oneshot::Sender<Result<(), Code>>,
}

/// Receives the events of a native client, on its polling thread.
pub(super) struct Context {
    /// The latest connection error since the last confirmation. Records only report a timeout.
    pub(super) connection_error: Mutex<Option<String>>,
    logged_at: Mutex<Option<Instant>>,
    watch: LeaderWatch,
}

impl Context {
    fn new(publish_timeout_ms: u32) -> Context {
        Context {
            connection_error: Mutex::default(),
            logged_at: Mutex::default(),
            watch: LeaderWatch::new(publish_timeout_ms),
        }
    }
}

impl ClientContext for Context {
    fn error(&self, error: KafkaError, reason: &str) {
        // This follows the errors of the single brokers and names no cause.
        if code_of(&error) == Code::AllBrokersDown {
            return;
        }
        *lock(&self.connection_error) = Some(reason.to_owned());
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
        let result = result
            .as_ref()
            .map(|_| ())
            .map_err(|(error, _)| code_of(error));
        if result.is_ok() {
            *lock(&self.connection_error) = None;
        }
        self.watch.reported(waiter.key, result.is_ok());
        // The receiver is gone after a timeout.
        let _ = waiter.sender.send(result);
    }
}
