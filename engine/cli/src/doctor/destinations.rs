//! Logs in to the server of each sink for a broker, a queue or a database, and looks up its destination.

use std::error::Error;
use std::rc::Rc;
use std::sync::mpsc;

use ankusa_brokers::producer::{COMPACTED, Destination};
use ankusa_config::{Config, resolved};
use ankusa_delivery::sinks::{FileWriters, SinkContext, check_destination};
use ankusa_net::client::{Client, ClientConfig, TlsClient};
use ankusa_net::dns::{Resolver, ResolverThreads};
use ankusa_runtime::executor::{CoreHost, spawn_small};
use futures_util::{StreamExt, stream};

use super::{About, Check};

/// The sinks that are checked at once. Those with equal connection settings share a client.
const CONCURRENCY: usize = 32;

pub(super) fn check(config: &Config) -> Vec<Check> {
    if config.sinks().all(|sink| sink.config.broker().is_none()) {
        return Vec::new();
    }
    check_all(config.clone())
        .unwrap_or_else(|error| vec![Check::failed("topics and streams", error)])
}

fn check_all(config: Config) -> Result<Vec<Check>, Box<dyn Error>> {
    let (threads, tls) = (ResolverThreads::start()?, TlsClient::load(None).ok());
    let (done, result) = mpsc::channel();
    let backend = config.probe_backend()?.backend();
    spawn_small(backend, "doctor", move || async move {
        let context = SinkContext {
            host: CoreHost::new(),
            client: Client::new(ClientConfig {
                tls,
                ..ClientConfig::default()
            }),
            resolver: Resolver::new(threads),
            egress: Rc::new(config.egress.clone()),
            files: FileWriters::default(),
            registry: Default::default(),
        };
        let checks = stream::iter(config.sinks()).map(|sink| check_one(sink, &config, &context));
        let _ = done.send(
            checks
                .buffer_unordered(CONCURRENCY)
                .collect::<Vec<_>>()
                .await,
        );
    })?;
    let mut checks = Vec::from_iter(result.recv()?.into_iter().flatten());
    checks.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(checks)
}

async fn check_one(
    sink: resolved::Sink<'_>,
    config: &Config,
    context: &SinkContext,
) -> Option<Check> {
    let (broker, name) = (
        sink.config.broker()?,
        format!("sink {}/{}", sink.source.name, sink.config.name),
    );
    let destination = check_destination(broker, sink.clone(), config, context).await;
    Some(
        match destination.map(|found| with_key_note(found, &sink)) {
            Ok(Destination::Found(text)) => Check::ok(&name, broker.about(text)),
            Ok(Destination::Unknown(text)) => Check::warning(&name, broker.about(text)),
            Err(error) => Check::failed(&name, broker.about(error)),
        }
        .about(About::Consumer),
    )
}

/// Adds what follows from the constant key of a Kafka sink.
fn with_key_note(destination: Destination, sink: &resolved::Sink<'_>) -> Destination {
    if !shares_one_key(sink) {
        return destination;
    }
    let (Destination::Found(text) | Destination::Unknown(text)) = &destination;
    let is_chosen = sink.config.broker().is_some_and(|own| own.key.is_some());
    let (note, loses_records) = match (text.contains(COMPACTED), is_chosen) {
        (true, false) => ("each record's key is its idempotency key", false),
        (true, true) => (
            "the topic keeps only the last record, because all have the sink's key",
            true,
        ),
        (false, _) => (
            "all records share one key, so they go to one partition (see key_from)",
            false,
        ),
    };
    let text = format!("{text}; {note}");
    match destination {
        Destination::Found(_) if !loses_records => Destination::Found(text),
        _ => Destination::Unknown(text),
    }
}

/// Whether `sink` is a Kafka sink with a constant key. Records with an empty `key` have none.
fn shares_one_key(sink: &resolved::Sink<'_>) -> bool {
    let has_key_from = sink
        .routing
        .is_some_and(|(routing, index)| routing.sinks[index].key_from.is_some());
    sink.config.broker().is_some_and(|broker| {
        broker.type_name() == "kafka" && broker.key.as_deref() != Some("") && !has_key_from
    })
}
