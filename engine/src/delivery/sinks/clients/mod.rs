//! The network clients of the sinks for brokers and databases. `config::sink_types` has their keys.

mod batch;
mod postgres;
mod rabbitmq;
mod redis;
mod slot;
mod stream;

use std::io;
use std::time::Duration;

use ankusa_intake::producer::{Destination, Driver, Message, Producer, SendError};
use ankusa_wal::host::LocalFuture;
use futures_util::future::LocalBoxFuture;

use crate::config::sink_types::kafka::KafkaSink;
use crate::config::sink_types::{Client, Connector, Failure, Sent, Stored};
use crate::config::{JetstreamConfig, connection};

impl Connector for KafkaSink {
    #[cfg(feature = "kafka")]
    fn client(&self, timeout: Duration) -> io::Result<(Box<dyn Client>, Driver)> {
        let settings = ankusa_intake::kafka::KafkaSettings {
            compression: self.compression,
            ..connection::kafka(&self.connection, "sink", timeout.as_millis() as u64)
        };
        let (producer, driver) = Producer::kafka(settings, self.is_ordered)?;
        Ok((Box::new(producer), driver))
    }

    #[cfg(not(feature = "kafka"))]
    fn client(&self, _: Duration) -> io::Result<(Box<dyn Client>, Driver)> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Connector for JetstreamConfig {
    fn client(&self, timeout: Duration) -> io::Result<(Box<dyn Client>, Driver)> {
        let settings = connection::jetstream(self, "sink", timeout.as_millis() as u64);
        let (producer, driver) = Producer::jetstream(settings)?;
        Ok((Box::new(producer), driver))
    }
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
