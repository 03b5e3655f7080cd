//! Publishes single messages to any Kafka topic or JetStream subject, for the broker sinks.
//!
//! A producer uses the connection settings of the intake log adapters, but never their clients. It
//! retries temporary failures until the `publish_timeout` of its settings. Work that can block runs on
//! one thread that the caller provides. The caller also limits the number of open messages.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::jetstream::{self, JetstreamSettings};
#[cfg(feature = "kafka")]
use crate::kafka::{self, KafkaSettings};

/// The result of a check has this text if the Kafka topic is compacted.
pub const COMPACTED: &str = "cleanup.policy is compact";
/// How long a check of a destination waits for the broker.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The name and the value of a header.
pub type Header<'a> = (Cow<'static, str>, Cow<'a, [u8]>);

/// A message to publish.
pub struct Message<'a> {
    /// The topic or subject.
    pub destination: Arc<str>,
    /// The Kafka record key. JetStream ignores it.
    pub key: Option<Vec<u8>>,
    /// The name of the header whose value replaces `key` if the Kafka topic is compacted.
    pub key_if_compacted: Option<&'static str>,
    /// Header names and values.
    pub headers: Vec<Header<'a>>,
    /// The payload.
    pub value: Bytes,
}

impl Message<'_> {
    /// The names and values of the headers.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.headers.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Copies the headers that the message borrows.
    pub fn into_owned(self) -> Message<'static> {
        let headers = self.headers.into_iter();
        Message {
            destination: self.destination,
            key: self.key,
            key_if_compacted: self.key_if_compacted,
            headers: headers
                .map(|(name, value)| (name, value.into_owned().into()))
                .collect(),
            value: self.value,
        }
    }
}

/// Why a message was not confirmed. Each variant has a text for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The message exceeds a size limit.
    #[error("{0}")]
    TooLarge(String),
    /// The broker permanently rejected this message for its content.
    #[error("{0}")]
    Invalid(String),
    /// There is no connection. Includes TLS and authentication failures.
    #[error("{0}")]
    Connect(String),
    /// The broker cannot store messages now, for example because the topic is missing.
    #[error("{0}")]
    Broker(String),
    /// The broker refused the message because the client exceeds a quota.
    #[error("the broker throttles this client: {0}")]
    Throttled(String),
    /// The broker did not answer in time. It may have stored the message.
    #[error("{0}")]
    Timeout(String),
}

/// What a broker says about the topic or subject of a sink. Each variant has a text for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// It exists.
    Found(String),
    /// The login works, but the broker did not tell whether it exists.
    Unknown(String),
}

/// Runs a producer until it is dropped. Call it on a new thread, whose CPU mask the threads of the
/// client library inherit.
pub type Driver = Box<dyn FnOnce() + Send>;

enum Client {
    #[cfg(feature = "kafka")]
    Kafka(Box<kafka::producer::Client>),
    Jetstream(Box<jetstream::producer::Client>),
}

/// A client of one cluster. It connects when it sends its first message. No method blocks.
pub struct Producer {
    // IMPORTANT: dropped before `_stop`, so that the driver holds the last reference. Closing a
    // Kafka client blocks.
    client: Arc<Client>,
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl Producer {
    /// A Kafka producer. The `topic` and `max_record_bytes` of the settings are not used.
    #[cfg(feature = "kafka")]
    pub fn kafka(settings: KafkaSettings, is_ordered: bool) -> io::Result<(Producer, Driver)> {
        let client = kafka::producer::Client::new(settings, is_ordered);
        // Without an I/O driver, handing a message to a busy thread needs no system call.
        Producer::new(
            Client::Kafka(Box::new(client)),
            Builder::new_current_thread().enable_time(),
        )
    }

    /// A JetStream producer. The `stream` and `fleet` of the settings are not used.
    pub fn jetstream(settings: JetstreamSettings) -> io::Result<(Producer, Driver)> {
        let client = jetstream::producer::Client::new(settings);
        Producer::new(
            Client::Jetstream(Box::new(client)),
            Builder::new_current_thread().enable_all(),
        )
    }

    fn new(client: Client, builder: &mut Builder) -> io::Result<(Producer, Driver)> {
        let (client, runtime) = (Arc::new(client), builder.build()?);
        let (stop, stopped) = oneshot::channel();
        let producer = Producer {
            client: Arc::clone(&client),
            runtime: runtime.handle().clone(),
            _stop: stop,
        };
        let driver = move || {
            let _ = runtime.block_on(stopped);
            drop(runtime);
            drop(client);
        };
        Ok((producer, Box::new(driver)))
    }

    /// Connects, logs in and looks up a topic or subject. Publishes nothing.
    pub async fn check(&self, name: &str) -> Result<Destination, SendError> {
        self.look_up(name.into(), true).await
    }

    /// Whether the login works, and for Kafka whether the topic exists. Unlike [`Producer::check`], it reads no settings.
    pub async fn is_reachable(&self, name: &str) -> bool {
        self.look_up(name.into(), false).await.is_ok()
    }

    async fn look_up(
        &self,
        destination: Arc<str>,
        reads_settings: bool,
    ) -> Result<Destination, SendError> {
        let client = Arc::clone(&self.client);
        let task = self.runtime.spawn(async move {
            match &*client {
                #[cfg(feature = "kafka")]
                Client::Kafka(client) => client.check(destination, reads_settings).await,
                Client::Jetstream(client) if reads_settings => client.check(&destination).await,
                Client::Jetstream(client) => client.check_login().await,
            }
        });
        task.await.map_err(|e| SendError::Connect(e.to_string()))?
    }

    /// Publishes a message and waits for the broker's confirmation. Works on any executor, whose
    /// timer for the `publish_timeout` is `timeout`.
    ///
    /// # Cancel safety
    /// After a drop, the publish continues until its timeout.
    #[cfg_attr(not(feature = "kafka"), expect(unused_variables))]
    pub async fn send(
        &self,
        message: Message<'_>,
        timeout: impl Future<Output = ()>,
    ) -> Result<(), SendError> {
        #[cfg(feature = "kafka")]
        if let Client::Kafka(client) = &*self.client
            && let Some(result) = client.try_send(&message, timeout).await
        {
            return result;
        }
        let (client, message) = (Arc::clone(&self.client), message.into_owned());
        let task = self.runtime.spawn(async move {
            match &*client {
                #[cfg(feature = "kafka")]
                Client::Kafka(client) => client.send(&message).await,
                // Boxed, because this future is large and would size every Kafka task too.
                Client::Jetstream(client) => Box::pin(client.send(&message)).await,
            }
        });
        task.await
            .unwrap_or_else(|_| Err(SendError::Connect("the broker client stopped".into())))
    }
}
