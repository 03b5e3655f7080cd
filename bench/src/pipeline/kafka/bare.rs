//! The floor of an acknowledgement on Kafka: a librdkafka producer that serves no HTTP and writes no disk.
//!
//! It sends copies of the node's records to the node's partition, with `acks=all`. Like the node, it
//! collects the records that become due until the previous batch is confirmed.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hdrhistogram::Histogram;
use rdkafka::error::KafkaResult;
use rdkafka::message::{Header, Headers, OwnedHeaders, OwnedMessage};
use rdkafka::producer::{BaseRecord, DeliveryResult, ProducerContext, ThreadedProducer};
use rdkafka::{ClientContext, Message};

use super::cluster::{TIMEOUT, Topic};
use super::{BARE, records};
use crate::load::{LoadPlan, Stop, new_histogram};
use crate::measure::Round;
use crate::pipeline::rig::{Rig, Running, closed_loop};
use crate::report::Report;
use crate::sys;

const BATCH_RECORDS_MAX: usize = 10_000;
/// The copies fill more than one request, so that none has a record twice.
const COPIED_BYTES: usize = 2 << 20;
const COPIED_RECORDS_MAX: usize = 2_000;

/// The result of one record.
struct Confirmation {
    due: Instant,
    latency: KafkaResult<Duration>,
}

/// Its channel holds at most the open records.
struct Confirmations(Sender<Confirmation>);

impl ClientContext for Confirmations {}

impl ProducerContext for Confirmations {
    type DeliveryOpaque = Box<Instant>;

    fn delivery(&self, result: &DeliveryResult<'_>, due: Box<Instant>) {
        let latency = match result {
            Ok(_) => Ok(due.elapsed()),
            Err((error, _)) => Err(error.clone()),
        };
        // The receiver is gone after a failed measurement.
        let _ = self.0.send(Confirmation { due: *due, latency });
    }
}

pub(in crate::pipeline) struct BareProducer {
    producer: ThreadedProducer<Confirmations>,
    confirmations: Receiver<Confirmation>,
    /// The node's records, each with the headers of its copy.
    records: Vec<(OwnedMessage, OwnedHeaders)>,
    sent: Cell<usize>,
    key: String,
    cpu: usize,
}

/// The headers of a record, with `key` in place of the node's ID.
fn renamed_headers(record: &OwnedMessage, key: &str) -> OwnedHeaders {
    let mut headers = OwnedHeaders::new();
    for header in record.headers().into_iter().flat_map(Headers::iter) {
        let value = if header.value == record.key() {
            Some(key.as_bytes())
        } else {
            header.value
        };
        headers = headers.insert(Header {
            key: header.key,
            value,
        });
    }
    headers
}

impl BareProducer {
    /// Sends hooks to `node`, which writes to `topic`, and copies their records.
    pub(in crate::pipeline) fn beside(
        rig: &Rig<'_>,
        node: &Running,
        topic: &Topic<'_>,
    ) -> Result<BareProducer> {
        let round = Round {
            connections: 16,
            ..rig.round(0)
        };
        let hooks = (COPIED_BYTES / round.body_bytes.max(1)).clamp(3, COPIED_RECORDS_MAX);
        node.measure(&LoadPlan {
            stop: Stop::Count(hooks as u64),
            ..closed_loop(&node.subject, &round)
        })?;
        node.settle()?;
        // The node must not take the copies for the records of its replacement.
        let key = topic.node.to_uppercase();
        let mut records = Vec::new();
        for record in records::newest(topic)?.kept {
            ensure!(
                record.key() == Some(topic.node.as_bytes()),
                "another program writes to the topic {}",
                topic.name
            );
            let headers = renamed_headers(&record, &key);
            records.push((record, headers));
        }
        let (sender, confirmations) = channel();
        let producer = topic
            .client_config()
            // The client can split a batch then, so its parts must not wait for each other.
            .set("linger.ms", "0")
            .set("max.in.flight.requests.per.connection", "5")
            .create_with_context(Confirmations(sender))?;
        let bare = BareProducer {
            producer,
            confirmations,
            records,
            sent: Cell::new(0),
            key,
            cpu: rig.args.bench.server_core,
        };
        // Opens the connection.
        bare.send(Instant::now())?;
        bare.next_confirmation()?.latency?;
        Ok(bare)
    }

    /// The latencies of one round, from when each record was due.
    pub(in crate::pipeline) fn measure(
        &self,
        report: &mut Report,
        round: &Round,
        rate: u32,
    ) -> Result<Histogram<u64>> {
        let _pinned = sys::Pinned::to_core(self.cpu)?;
        sys::precise_timers();
        let mut latencies = new_histogram();
        let mut due = Instant::now();
        let window = due + round.warmup..due + round.warmup + round.duration;
        while due < window.end {
            ensure!(
                due.elapsed() < TIMEOUT,
                "the {BARE} cannot hold {rate} records per second"
            );
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let now = Instant::now();
            let mut batch = 0;
            while due <= now && batch < BATCH_RECORDS_MAX {
                self.send(due)?;
                batch += 1;
                due += Duration::from_secs(1) / rate.max(1);
            }
            for _ in 0..batch {
                let confirmation = self.next_confirmation()?;
                match confirmation.latency {
                    Ok(latency) if window.contains(&confirmation.due) => {
                        latencies.saturating_record(latency.as_nanos() as u64);
                    }
                    Ok(_) => {}
                    Err(error) => report.warn(format!("{BARE}: {error}")),
                }
            }
        }
        Ok(latencies)
    }

    /// The records per second that the partition confirms while as many are open as the round has connections.
    pub(in crate::pipeline) fn highest_rate(&self, round: &Round) -> Result<f64> {
        let _pinned = sys::Pinned::to_core(self.cpu)?;
        let began = Instant::now();
        let mut sent = 0;
        let mut confirmed = 0;
        loop {
            while sent - confirmed < round.connections && began.elapsed() < round.duration {
                self.send(Instant::now())?;
                sent += 1;
            }
            if confirmed == sent {
                return Ok(confirmed as f64 / began.elapsed().as_secs_f64());
            }
            self.next_confirmation()?.latency?;
            confirmed += 1;
        }
    }

    fn send(&self, due: Instant) -> Result<()> {
        let number = self.sent.replace(self.sent.get() + 1);
        let (original, headers) = &self.records[number % self.records.len()];
        let record = BaseRecord::with_opaque_to(original.topic(), Box::new(due))
            .partition(original.partition())
            .key(&self.key)
            .headers(headers.clone())
            .payload(original.payload().unwrap_or_default());
        Ok(self.producer.send(record).map_err(|(error, _)| error)?)
    }

    fn next_confirmation(&self) -> Result<Confirmation> {
        let next = self.confirmations.recv_timeout(TIMEOUT);
        next.context("the brokers do not confirm the bare producer's records")
    }
}
