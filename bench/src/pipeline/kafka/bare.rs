//! The floor of an acknowledgement on Kafka: a librdkafka producer that serves no HTTP and writes no disk.
//!
//! It sends a copy of one of the node's records to the node's partition, with `acks=all`. Like the node, it
//! collects the records that become due until the previous batch is confirmed.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use hdrhistogram::Histogram;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::message::{Header, Headers, OwnedHeaders, OwnedMessage};
use rdkafka::producer::{BaseRecord, DeliveryResult, ProducerContext, ThreadedProducer};
use rdkafka::{ClientContext, Message, Offset, TopicPartitionList};

use super::BARE;
use super::cluster::{TIMEOUT, Topic};
use crate::load::new_histogram;
use crate::measure::Round;
use crate::pipeline::latency::Series;
use crate::pipeline::rig::{Rig, Running, fill};
use crate::report::Report;
use crate::sys;

const BATCH_RECORDS_MAX: usize = 10_000;

/// The result of one record.
struct Confirmation {
    due: Instant,
    latency: KafkaResult<Duration>,
}

/// Its channel holds at most one batch.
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
    record: OwnedMessage,
    key: String,
    headers: OwnedHeaders,
    cpu: usize,
}

impl BareProducer {
    /// Sends hooks to `node`, which writes to `topic`, and copies the last one's record.
    pub(in crate::pipeline) fn beside(
        rig: &Rig<'_>,
        node: &Running,
        topic: &Topic<'_>,
    ) -> Result<BareProducer> {
        let round = Round {
            connections: 1,
            ..rig.round(0)
        };
        fill(&node.subject, &round, 3)?;
        let record = last_record(topic)?;
        ensure!(
            record.key() == Some(topic.node.as_bytes())
                && record.payload().map_or(0, <[u8]>::len) >= round.body_bytes,
            "another program writes to the topic {}",
            topic.name
        );
        // The node must not take the copies for the records of its replacement.
        let key = topic.node.to_uppercase();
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
            record,
            key,
            headers,
            cpu: rig.args.bench.server_core,
        };
        // Opens the connection.
        bare.send(Instant::now())?;
        bare.next_confirmation()?.latency?;
        Ok(bare)
    }

    /// The latencies of one round, from when each record was due.
    pub(super) fn measure(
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
            if rate == Series::LONE {
                due = Instant::now();
            }
        }
        Ok(latencies)
    }

    fn send(&self, due: Instant) -> Result<()> {
        let record = BaseRecord::with_opaque_to(self.record.topic(), Box::new(due))
            .partition(self.record.partition())
            .key(&self.key)
            .headers(self.headers.clone())
            .payload(self.record.payload().unwrap_or_default());
        Ok(self.producer.send(record).map_err(|(error, _)| error)?)
    }

    fn next_confirmation(&self) -> Result<Confirmation> {
        let next = self.confirmations.recv_timeout(TIMEOUT);
        next.context("the brokers do not confirm the bare producer's records")
    }
}

fn last_record(topic: &Topic<'_>) -> Result<OwnedMessage> {
    let consumer: BaseConsumer = topic
        .client_config()
        // The client requires a group, but neither joins it nor commits to it.
        .set("group.id", "ankusa-bench")
        .set("enable.auto.commit", "false")
        .create()?;
    let mut position = TopicPartitionList::new();
    position.add_partition_offset(&topic.name, topic.partition(), Offset::OffsetTail(1))?;
    consumer.assign(&position)?;
    let began = Instant::now();
    let mut cause = "timed out".to_owned();
    loop {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(record)) => return Ok(record.detach()),
            // Reading needs no permission for the group.
            Some(Err(error)) => cause = error.to_string(),
            None => {}
        }
        ensure!(
            began.elapsed() < TIMEOUT,
            "cannot read the topic {}: {cause}",
            topic.name
        );
    }
}
