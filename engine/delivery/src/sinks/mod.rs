//! Sinks: each makes one attempt to deliver one hook.
//!
//! This module defines the wire formats (the HTTP request and the JSON message) and classifies responses. An
//! attempt ends with an [`AttemptOutcome`]. It is `Delivered` only after a confirmation: a 2xx, a broker's
//! acknowledgement, a synced file or a logged line.
//!
//! The dispatcher handles timing, retries and order, reads hooks from the store and records outcomes. A sink
//! holds no hook for later: if it cannot make an attempt now, it reports that.
//!
//! Runs on a shard core. The file sink writes on its own thread.

mod addresses;
pub(super) mod answer;
mod auth;
mod broker;
mod broker_clients;
mod clients;
mod file;
mod forbidden;
mod forward;
mod http;
mod log;
mod message;
mod named;
mod origin;
pub mod preview;
mod proxy_headers;
pub mod pull;
mod registry;
mod request;
mod request_headers;
mod rewrite;
mod shaping;
pub(crate) mod simulated;
mod stamp;
mod table;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use ankusa_net::client::Client;
use ankusa_net::dns::Resolver;
use ankusa_wal::format::Envelope;
use ankusa_wal::host::Host;
use thiserror::Error;

pub use answer::parse_retry_after;
pub use auth::sigv4::{ALGORITHM, AwsSigner, Signed, TIME_FORMAT};
pub(crate) use broker::BrokerSink;
pub use broker::check_destination;
pub(crate) use file::FileSink;
pub use file::FileWriters;
pub(crate) use forward::ForwardRule;
pub(crate) use http::HttpSink;
pub(crate) use log::LogSink;
pub(crate) use message::MESSAGE_VERSION;
pub(crate) use named::NamedSink;
pub use registry::Registry;
pub use simulated::Endpoints;
pub use table::CoreSinks;

use ankusa_config::{EgressConfig, SinkConfig, SinkKind, SourceConfig};

use crate::dispatch::{AttemptOutcome, Report};

/// The time between two connections that test whether a sink is back, and the timeout of each.
pub(crate) const PROBE_INTERVAL_MS: u64 = 2_000;
const PROBE_TIMEOUT_MS: u64 = 2_000;

/// A hook to be delivered: its envelope, read in place.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The hook.
    pub hook: Envelope<'a>,
    /// The replay job that requested the delivery, if any.
    pub replay_id: Option<&'a str>,
}

/// What the sinks of one core share.
#[derive(Clone)]
pub struct SinkContext {
    /// The clock and task scheduler.
    pub host: Rc<dyn Host>,
    /// The HTTP client and its connection pool.
    pub client: Client,
    /// The DNS resolver.
    pub resolver: Resolver,
    /// The rules that restrict delivery destinations.
    pub egress: Rc<EgressConfig>,
    /// The file writers, shared by all cores.
    pub files: FileWriters,
    /// The other state that the sinks of all cores share.
    pub registry: std::sync::Arc<Registry>,
}

/// An error in building a sink.
#[derive(Debug, Error)]
pub enum SinkError {
    /// A configured header is invalid.
    #[error("a configured header has an invalid name or value")]
    Header,
    /// The path or query of the URL is invalid.
    #[error("the path or query of the URL is not valid")]
    Target,
    /// The file writer thread could not be started.
    #[error("cannot start the file writer thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// One sink of one source, on one core.
pub enum Sink {
    /// An HTTP endpoint.
    Http(Box<HttpSink>),
    /// A file of newline-delimited JSON.
    File(FileSink),
    /// The node's own log output.
    Log(LogSink),
    /// A broker, a queue or a database.
    Broker(Box<BrokerSink>),
}

impl Sink {
    fn with_rule(
        forward: ForwardRule,
        source: &SourceConfig,
        sink: &SinkConfig,
        context: &SinkContext,
    ) -> Result<Sink, SinkError> {
        Ok(match &sink.kind {
            SinkKind::Http(config) => {
                Sink::Http(Box::new(HttpSink::new(config, forward, context)?))
            }
            SinkKind::File { path } => {
                let writer = context.files.writer(path)?;
                Sink::File(FileSink::new(writer, forward, Rc::clone(&context.host)))
            }
            SinkKind::Broker(config) => {
                let sink = BrokerSink::new(config, (source, &sink.name), forward, context)?;
                Sink::Broker(Box::new(sink))
            }
            SinkKind::Log => Sink::Log(LogSink::new(&sink.name, forward.prefix)),
        })
    }

    async fn attempt(
        &self,
        delivery: &Delivery<'_>,
        added: shaping::Additions<'_>,
        report: &mut Report,
    ) -> AttemptOutcome {
        match self {
            Sink::Http(http) => http.attempt(delivery, added, report).await,
            Sink::File(file) => file.attempt(delivery, added).await,
            Sink::Broker(broker) => broker.attempt(delivery, added, report).await,
            Sink::Log(log) => log.attempt(delivery, added),
        }
    }

    /// The endpoint of a sink that sends HTTP requests.
    fn http_mut(&mut self) -> Option<&mut HttpSink> {
        match self {
            Sink::Http(http) => Some(http),
            Sink::Broker(broker) => broker.http_mut(),
            Sink::File(_) | Sink::Log(_) => None,
        }
    }
}
