//! Reads the newest records of a node's partition back.

use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::message::OwnedMessage;
use rdkafka::{ClientContext, Offset, Statistics, TopicPartitionList};

use super::cluster::{TIMEOUT, Topic};

/// Limits on the records that are read and kept.
const READ_RECORDS_MAX: i64 = 5_000;
const KEPT_BYTES_MAX: usize = 8 << 20;

pub(crate) struct Records {
    /// At least one.
    pub(super) kept: Vec<OwnedMessage>,
    /// What one replica stores for a hook. A broker sends its batches as it has stored them.
    pub(crate) bytes_per_hook: f64,
}

/// The totals of the client's latest statistics.
#[derive(Default)]
struct Received {
    records: AtomicI64,
    bytes: AtomicI64,
}

impl ClientContext for Received {
    fn stats(&self, statistics: Statistics) {
        self.records.store(statistics.rxmsgs, SeqCst);
        self.bytes.store(statistics.rx_bytes, SeqCst);
    }
}

impl ConsumerContext for Received {}

pub(crate) fn newest(topic: &Topic<'_>) -> Result<Records> {
    let consumer: BaseConsumer<Received> = topic
        .client_config()
        // The client requires a group, but neither joins it nor commits to it.
        .set("group.id", "ankusa-bench")
        .set("enable.auto.commit", "false")
        .set("statistics.interval.ms", "100")
        .set("fetch.queue.backoff.ms", "1")
        .create_with_context(Received::default())?;
    let (first, end) = consumer.fetch_watermarks(&topic.name, topic.partition(), TIMEOUT)?;
    let count = READ_RECORDS_MAX.min(end - first);
    ensure!(count > 0, "the topic {} is empty", topic.name);
    let mut position = TopicPartitionList::new();
    position.add_partition_offset(&topic.name, topic.partition(), Offset::Offset(end - count))?;
    consumer.assign(&position)?;
    let mut heard = Instant::now();
    let mut cause = "timed out".to_owned();
    let mut kept = Vec::new();
    let mut kept_bytes = 0;
    let mut read = 0;
    while read < count || consumer.context().records.load(SeqCst) < count {
        match consumer.poll(Duration::from_millis(100)) {
            Some(Ok(record)) => {
                heard = Instant::now();
                read += 1;
                // A probe record has no payload.
                if record.payload_len() > 0 && kept_bytes < KEPT_BYTES_MAX {
                    kept_bytes += record.payload_len();
                    kept.push(record.detach());
                }
            }
            // Reading needs no permission for the group.
            Some(Err(error)) => cause = error.to_string(),
            None => {}
        }
        ensure!(
            heard.elapsed() < TIMEOUT,
            "cannot read the topic {}: {cause}",
            topic.name
        );
    }
    ensure!(!kept.is_empty(), "the topic {} has no hooks", topic.name);
    let received_bytes = consumer.context().bytes.load(SeqCst);
    Ok(Records {
        kept,
        bytes_per_hook: received_bytes as f64 / count as f64,
    })
}
