//! Controls the three brokers through `drills/kafka`, and inspects the topic with an independent consumer and
//! producer. All calls block.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{Headers, Message};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Where the brokers of `drills/kafka` listen.
pub const BROKERS: &str = "127.0.0.1:19091,127.0.0.1:19092,127.0.0.1:19093";

/// A drill's topic, and the script that manages it.
#[derive(Clone, Debug)]
pub struct Topic {
    /// The path of `drills/kafka`.
    pub script: PathBuf,
    /// The topic's name.
    pub name: String,
}

impl Topic {
    /// Runs the script and returns its standard output.
    pub fn kafka(&self, words: &str) -> Result<String> {
        let output = Command::new(&self.script)
            .args(words.split_whitespace())
            .stdin(Stdio::null())
            .output()
            .with_context(|| self.script.display().to_string())?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            bail!("drills/kafka {words}: {}: {said}", output.status);
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// `drills/kafka topic VERB NAME REST`.
    pub fn topic(&self, verb: &str, rest: &str) -> Result<String> {
        self.kafka(&format!("topic {verb} {} {rest}", self.name))
    }

    /// The offset that a partition's next record gets.
    pub fn head(&self, partition: i32) -> Result<i64> {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", BROKERS)
            .set("group.id", "drill")
            .create()?;
        let (_, high) =
            consumer.fetch_watermarks(&self.name, partition, Duration::from_secs(20))?;
        Ok(high)
    }

    /// The hook ids in a partition, and how often each is in it.
    pub fn ids(&self, partition: i32) -> Result<BTreeMap<String, usize>> {
        let consumer: BaseConsumer = ClientConfig::new()
            .set("bootstrap.servers", BROKERS)
            .set("group.id", "drill")
            .set("enable.auto.commit", "false")
            .create()?;
        let patience = Duration::from_secs(20);
        let (low, high) = consumer.fetch_watermarks(&self.name, partition, patience)?;
        let mut from = TopicPartitionList::new();
        from.add_partition_offset(&self.name, partition, Offset::Offset(low))?;
        consumer.assign(&from)?;
        let (mut ids, mut at, end) = (BTreeMap::new(), low, Instant::now() + 3 * patience);
        while at < high {
            if Instant::now() > end {
                bail!("read only to {at} of {high}");
            }
            let Some(message) = consumer.poll(Duration::from_millis(200)) else {
                continue;
            };
            let message = message?;
            at = message.offset() + 1;
            let headers = message.headers().into_iter().flat_map(|h| h.iter());
            for header in headers.filter(|h| h.key == "ankusa_intake_id") {
                let id = String::from_utf8_lossy(header.value.unwrap_or_default());
                *ids.entry(id.into_owned()).or_default() += 1;
            }
        }
        Ok(ids)
    }

    /// Waits for an independent producer's first confirmed write to a partition, and returns its time.
    pub fn first_confirm(&self, partition: i32, patience: Duration) -> Result<Instant> {
        let told = Arc::new(AtomicBool::new(false));
        let producer: BaseProducer<Told> = ClientConfig::new()
            .set("bootstrap.servers", BROKERS)
            .set("acks", "all")
            .set("message.timeout.ms", "1000")
            .set("reconnect.backoff.max.ms", "200")
            .create_with_context(Told(Arc::clone(&told)))?;
        let end = Instant::now() + patience;
        while Instant::now() < end {
            // The probe has no ankusa headers, so no node takes it for a hook.
            let record = BaseRecord::<(), [u8]>::to(&self.name)
                .partition(partition)
                .payload(b"probe".as_slice());
            let _ = producer.send(record);
            for _ in 0..5 {
                producer.poll(Duration::from_millis(20));
                if told.load(Ordering::Acquire) {
                    let now = Instant::now();
                    producer.purge(rdkafka::producer::PurgeConfig::default().queue().inflight());
                    return Ok(now);
                }
            }
        }
        bail!("no confirm in {patience:?}")
    }
}

struct Told(Arc<AtomicBool>);

impl ClientContext for Told {}

impl ProducerContext for Told {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, _: ()) {
        if result.is_ok() {
            self.0.store(true, Ordering::Release);
        }
    }
}
