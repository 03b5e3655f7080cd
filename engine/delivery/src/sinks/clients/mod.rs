//! The network clients of the sinks for brokers and databases. `ankusa_config::sink_types` has their keys.

mod batch;
mod postgres;
mod rabbitmq;
mod redis;
mod slot;
mod stream;

use std::io;
use std::time::Duration;

use ankusa_brokers::producer::{Destination, Driver, Message, Producer, SendError};
use ankusa_config::connection;
use ankusa_config::sink_types::Broker;
use ankusa_wal::host::LocalFuture;
use futures_util::future::LocalBoxFuture;

/// The result of sending one message.
pub(super) type Sent = Result<Stored, Failure>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Stored {
    New,
    /// The destination already had a message with this idempotency key.
    Skipped,
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Send(#[from] SendError),
    /// The server refuses this message for now, but may accept others.
    #[error("{0}")]
    Refused(String),
    /// The server works, but makes all writers wait.
    #[error("{0}")]
    Blocked(String),
}

/// No method blocks, and the futures work on any executor.
pub(super) trait Client: Send + Sync {
    /// Succeeds only after the server has confirmed that it stores the message.
    fn send<'a>(
        &'a self,
        message: Message<'a>,
        timeout: LocalFuture<()>,
    ) -> LocalBoxFuture<'a, Sent>;

    /// Logs in and looks up the destination. Stores nothing.
    fn check<'a>(
        &'a self,
        destination: &'a str,
    ) -> LocalBoxFuture<'a, Result<Destination, SendError>>;

    /// Whether the server accepts a login and answers about the destination.
    fn probe<'a>(&'a self, destination: &'a str) -> LocalBoxFuture<'a, bool> {
        Box::pin(async move { self.check(destination).await.is_ok() })
    }
}

/// Creates a client without connecting. The caller runs the driver on a new thread.
pub(super) fn create(
    broker: Broker<'_>,
    timeout: Duration,
) -> io::Result<(Box<dyn Client>, Driver)> {
    let timeout_ms = timeout.as_millis() as u64;
    let (producer, driver) = match broker {
        #[cfg(feature = "kafka")]
        Broker::Kafka(sink) => {
            let settings = ankusa_brokers::kafka::KafkaSettings {
                compression: sink.compression,
                ..connection::kafka(&sink.connection, "sink", timeout_ms)
            };
            Producer::kafka(settings, sink.is_ordered)?
        }
        #[cfg(not(feature = "kafka"))]
        Broker::Kafka(_) => return Err(io::ErrorKind::Unsupported.into()),
        Broker::Jetstream(sink) => {
            Producer::jetstream(connection::jetstream(sink, "sink", timeout_ms))?
        }
        Broker::Postgres(sink) => return batch::client(sink, timeout),
        Broker::RabbitMq(sink) => return batch::client(sink, timeout),
        Broker::Redis(sink) => return batch::client(sink, timeout),
    };
    Ok((Box::new(producer), driver))
}

impl Client for Producer {
    fn send<'a>(
        &'a self,
        message: Message<'a>,
        timeout: LocalFuture<()>,
    ) -> LocalBoxFuture<'a, Sent> {
        Box::pin(async move {
            Producer::send(self, message, timeout).await?;
            Ok(Stored::New)
        })
    }

    fn check<'a>(
        &'a self,
        destination: &'a str,
    ) -> LocalBoxFuture<'a, Result<Destination, SendError>> {
        Box::pin(Producer::check(self, destination))
    }

    fn probe<'a>(&'a self, destination: &'a str) -> LocalBoxFuture<'a, bool> {
        Box::pin(Producer::is_reachable(self, destination))
    }
}
