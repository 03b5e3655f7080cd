//! Opens the client of the configured intake log type.
//!
//! The adapter is opened on the main thread before the cores are pinned, because the client's
//! threads inherit the CPU affinity of their creator. Opening blocks for a few milliseconds and
//! needs no reachable broker. Later requests come from the cores and run on the adapter's own
//! threads.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use ankusa_brokers::jetstream::{JetstreamLog, JetstreamSettings};
use ankusa_config::{Config, IntakeConfig, IntakeType, connection};
use ankusa_intake::memory::{MemoryLog, MemoryOptions};
use ankusa_intake::queue::QueuePublisher;
use ankusa_intake::{AskError, IntakeLog, Publisher};
use ankusa_runtime::system::System;

use super::bucket::BucketLog;

#[cfg(feature = "kafka")]
use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};

/// The number of partitions of a new memory log.
const MEMORY_PARTITIONS: u32 = 8;
/// The retention of a memory log. Its oldest records are deleted when it exceeds twice this size.
const MEMORY_BYTES: u64 = 4 << 30;

/// An open intake log. Clones share the same client.
#[derive(Clone)]
pub enum Adapter {
    /// Kafka.
    #[cfg(feature = "kafka")]
    Kafka(KafkaLog),
    /// Files on this host.
    Memory(MemoryLog),
    /// Objects in `backup.store`.
    Bucket(BucketLog),
    /// NATS JetStream.
    Jetstream(JetstreamLog),
    /// The log of the fleet simulation.
    Simulated(Arc<dyn SimulatedLog>),
}

/// A simulated log, as one host reaches it.
pub trait SimulatedLog: IntakeLog + Send + Sync {
    /// Creates the publisher of a core.
    fn publisher(&self, node: &str) -> Rc<dyn Publisher>;
}

impl Adapter {
    /// The log, with `intake.type: bucket`.
    pub fn bucket(&self) -> Option<&BucketLog> {
        match self {
            Adapter::Bucket(log) => Some(log),
            _ => None,
        }
    }

    /// Returns the adapter that reads the records of another node. Only in a bucket does each node have a log of
    /// its own.
    pub fn of_node(&self, node: &str) -> Adapter {
        self.bucket()
            .map_or_else(|| self.clone(), |log| Adapter::Bucket(log.of_node(node)))
    }

    /// How long the log keeps a record, as of the last check of its settings. `None` if that is unknown
    /// or unlimited.
    pub fn retention_ms(&self) -> Option<u64> {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(log) => log.retention_ms(),
            Adapter::Jetstream(log) => log.retention_ms(),
            Adapter::Memory(_) | Adapter::Bucket(_) | Adapter::Simulated(_) => None,
        }
    }

    /// Opens the configured log.
    ///
    /// # Errors
    /// A message for the operator that names the unusable file or setting.
    pub fn open(config: &Config, intake: &IntakeConfig) -> Result<Adapter, String> {
        match intake.kind {
            #[cfg(feature = "kafka")]
            IntakeType::Kafka => {
                if let Some(missing) = ankusa_config::files::missing_for_kafka(&intake.kafka) {
                    return Err(missing);
                }
                let settings = KafkaSettings {
                    compression: intake.kafka_compression,
                    memory_bytes: config.memory_limit().map(|limit| limit.bytes),
                    ..kafka_settings(intake)
                };
                KafkaLog::open(settings)
                    .map(Adapter::Kafka)
                    .map_err(|e| format!("intake.kafka: {e}"))
            }
            IntakeType::Bucket => BucketLog::open(&System::REAL, config, intake)
                .map(Adapter::Bucket)
                .map_err(|e| format!("backup.store: {e}")),
            IntakeType::Memory => {
                let dir = memory_dir(config, intake);
                let log = MemoryLog::open(MemoryOptions {
                    dir: dir.clone(),
                    partitions: MEMORY_PARTITIONS,
                    sync: true,
                    retention_bytes: Some(MEMORY_BYTES),
                });
                let log = log.map_err(|e| format!("intake.memory ({}): {e}", dir.display()))?;
                super::memory::watch_control_file(&log, dir)
                    .map_err(|e| format!("intake.memory: {e}"))?;
                Ok(Adapter::Memory(log))
            }
            IntakeType::Jetstream => JetstreamLog::open(jetstream_settings(intake))
                .map(Adapter::Jetstream)
                .map_err(|e| e.to_string()),
            #[cfg(not(feature = "kafka"))]
            IntakeType::Kafka => Err("intake.type: this binary was built without Kafka".into()),
        }
    }

    /// The node-wide interface of the log: metadata, checks and reading.
    pub fn log(&self) -> &dyn IntakeLog {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(log) => log,
            Adapter::Memory(log) => log,
            Adapter::Bucket(log) => log,
            Adapter::Simulated(log) => &**log,
            Adapter::Jetstream(log) => log,
        }
    }

    /// How often the brokers returned an error code that this release does not know.
    pub fn unknown_codes(&self) -> u64 {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(_) => ankusa_brokers::kafka::codes::unknown_codes(),
            Adapter::Memory(_)
            | Adapter::Bucket(_)
            | Adapter::Jetstream(_)
            | Adapter::Simulated(_) => 0,
        }
    }

    /// The longest delay that a broker quota has imposed since the previous call, in milliseconds.
    pub fn take_throttle_ms(&self) -> u32 {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(log) => log.take_throttle_ms(),
            Adapter::Memory(_)
            | Adapter::Bucket(_)
            | Adapter::Jetstream(_)
            | Adapter::Simulated(_) => 0,
        }
    }

    /// The lowest number of in-sync replicas of any partition, if the brokers report it.
    pub async fn in_sync_replicas(&self) -> Option<u32> {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(log) => log.in_sync_replicas().await.ok(),
            Adapter::Jetstream(log) => log.live_replicas().await.ok(),
            Adapter::Memory(_) | Adapter::Bucket(_) | Adapter::Simulated(_) => None,
        }
    }

    /// Creates one core's publisher for a partition.
    ///
    /// # Errors
    /// Fails if the client cannot be created.
    #[cfg_attr(
        not(feature = "kafka"),
        expect(unused_variables, reason = "only brokers are told of cores")
    )]
    pub async fn publisher(
        &self,
        core: u16,
        partition: u32,
        node: &str,
    ) -> Result<Rc<dyn Publisher>, AskError> {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(log) => {
                let publisher = log.publisher(core, partition).await?;
                Ok(Rc::new(publisher) as Rc<dyn Publisher>)
            }
            Adapter::Memory(log) => Ok(Rc::new(log.publisher(partition, node))),
            Adapter::Bucket(log) => Ok(Rc::new(QueuePublisher::new(
                Arc::new(log.clone()),
                partition,
                node,
            ))),
            Adapter::Jetstream(log) => Ok(Rc::new(log.publisher())),
            Adapter::Simulated(log) => Ok(log.publisher(node)),
        }
    }

    /// The earliest expiry time of the client's certificates, in Unix seconds.
    pub fn certificate_ends_s(&self) -> Option<i64> {
        match self {
            #[cfg(feature = "kafka")]
            Adapter::Kafka(log) => log.certificate_ends_s(),
            Adapter::Memory(_) | Adapter::Bucket(_) | Adapter::Simulated(_) => None,
            Adapter::Jetstream(log) => log.certificate_ends_s(),
        }
    }

    /// Whether losing this host loses the log as well.
    pub fn is_on_this_host(&self) -> bool {
        matches!(self, Adapter::Memory(_))
    }
}

/// The directory of the memory log. The default is next to the data directory and not inside it, so
/// that the log survives the loss of the data directory.
pub(crate) fn memory_dir(config: &Config, intake: &IntakeConfig) -> PathBuf {
    intake.memory_dir.clone().unwrap_or_else(|| {
        let mut name = config.node.data_dir.as_os_str().to_owned();
        name.push(".intake");
        PathBuf::from(name)
    })
}

pub(super) fn jetstream_settings(intake: &IntakeConfig) -> JetstreamSettings {
    JetstreamSettings {
        fleet: intake.fleet.clone(),
        ..connection::jetstream(
            &intake.jetstream,
            &intake.node_id,
            intake.publish_timeout_ms,
        )
    }
}

#[cfg(feature = "kafka")]
fn kafka_settings(intake: &IntakeConfig) -> KafkaSettings {
    KafkaSettings {
        topic: intake.topic.clone(),
        max_record_bytes: u32::try_from(intake.max_record_bytes).unwrap_or(u32::MAX),
        ..connection::kafka(&intake.kafka, &intake.node_id, intake.publish_timeout_ms)
    }
}

#[cfg(all(test, feature = "kafka"))]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ankusa_brokers::kafka::SaslMechanism;

    use super::*;

    #[test]
    fn every_key_of_the_kafka_client_reaches_it() {
        let yaml = "wal: { type: dual }
http: { ip: 127.0.0.1 }
intake:
  type: kafka
  node_id: n-1
  topic: t
  publish_timeout_ms: 1234
  max_record_bytes: 9000000
  kafka:
    brokers: ['a:1', 'b:2']
    ssl: { ca: /ca, cert: /cert, key: /key }
    sasl: { mechanism: scram_sha_512, username: u, password: p }
backup: { enabled: true, max_age_ms: 1h, store: { type: local, root: /b }, signing_key: k }
";
        let intake = ankusa_config::testing::for_test(yaml).intake.unwrap();
        let settings = kafka_settings(&intake);
        assert_eq!(settings.brokers, ["a:1", "b:2"]);
        assert_eq!(
            (settings.topic.as_str(), settings.node.as_str()),
            ("t", "n-1")
        );
        assert_eq!(settings.publish_timeout_ms, 1234);
        assert_eq!(settings.max_record_bytes, 9_000_000);
        let tls = settings.tls.unwrap();
        assert_eq!(tls.ca, Some("/ca".into()));
        assert_eq!(tls.certificate, Some("/cert".into()));
        assert_eq!(tls.key, Some("/key".into()));
        let sasl = settings.sasl.unwrap();
        assert_eq!(sasl.mechanism, SaslMechanism::ScramSha512);
        assert_eq!((sasl.username.as_str(), sasl.password.as_str()), ("u", "p"));
    }
}
