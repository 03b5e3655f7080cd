//! A cluster, and the topics in it to which a benchmark may write.
//!
//! Invariants: a [`Topic`] was created by this process, or was named by the user and found empty. Only the former
//! is deleted.

use std::ffi::OsString;
use std::time::Duration;

use ankusa_brokers::kafka::{KafkaLog, KafkaSettings};
use ankusa_intake::{AskError, wait_for};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication, TopicResult};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::KafkaResult;
use serde_json::json;

use super::KafkaArgs;
use crate::pipeline::rig::{SINK_SECRET, Setup};

pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
const REPLICAS: usize = 3;
/// The records of an interrupted run expire after an hour.
const RETENTION_MS: &str = "3600000";

pub(crate) struct Cluster {
    args: KafkaArgs,
    settings: KafkaSettings,
    admin: AdminClient<DefaultClientContext>,
    partitions: u32,
    pub(crate) replicas: usize,
}

/// The intake topic of one node.
pub(crate) struct Topic<'a> {
    cluster: &'a Cluster,
    pub(in crate::pipeline) name: String,
    /// The node's `intake.node_id`.
    pub(super) node: String,
    is_temporary: bool,
}

fn unique_name() -> String {
    format!("ankusa-bench-{:012x}", fastrand::u64(..1 << 48))
}

fn admin_options() -> AdminOptions {
    AdminOptions::new()
        .request_timeout(Some(TIMEOUT))
        .operation_timeout(Some(TIMEOUT))
}

fn outcome(results: KafkaResult<Vec<TopicResult>>) -> Result<()> {
    let result = results?.pop().context("the response is empty")?;
    result.map(drop).map_err(|(_, code)| anyhow!(code))
}

impl Cluster {
    /// Fails if the brokers refuse the login, or if the named topic has records.
    pub(crate) fn connect(args: &KafkaArgs) -> Result<Cluster> {
        let settings = KafkaSettings {
            topic: args.topic.clone().unwrap_or_else(unique_name),
            ..args.settings()?
        };
        // Unlike a plain client, this one tells a refused login from a timeout.
        let log = KafkaLog::open(settings.clone())?;
        match wait_for(log.in_sync_replicas()) {
            Ok(_) => {}
            Err(AskError::NotFound(_)) if args.topic.is_none() => {}
            Err(error) => bail!("cannot use the topic {}: {error}", settings.topic),
        }
        let admin: AdminClient<_> = settings.producer("bare", args.compression()).create()?;
        let metadata = admin
            .inner()
            .fetch_metadata(Some(&settings.topic), TIMEOUT)?;
        let partitions = Vec::from_iter(
            metadata
                .topics()
                .iter()
                .flat_map(|topic| topic.partitions()),
        );
        ensure!(
            args.topic.is_none() || !partitions.is_empty(),
            "the topic {} has no partitions",
            settings.topic
        );
        for partition in &partitions {
            let (first, end) =
                admin
                    .inner()
                    .fetch_watermarks(&settings.topic, partition.id(), TIMEOUT)?;
            ensure!(
                first == end,
                "the topic {} is not empty, so it may be in use. Name an empty one, or omit --topic",
                settings.topic
            );
        }
        let replicas = partitions
            .iter()
            .map(|partition| partition.replicas().len());
        Ok(Cluster {
            replicas: replicas
                .min()
                .or(args.replicas.map(usize::from))
                .unwrap_or(metadata.brokers().len().min(REPLICAS)),
            partitions: partitions.len().max(1) as u32,
            args: args.clone(),
            settings,
            admin,
        })
    }

    /// The named topic, or a new one. A node reads its partition when it starts, so a new one saves time.
    pub(crate) fn topic(&self) -> Result<Topic<'_>> {
        let node = unique_name();
        if self.args.topic.is_none() {
            self.create(&node).with_context(|| {
                format!("cannot create the topic {node}; to use an empty one of yours, add --topic")
            })?;
            eprintln!("created the temporary topic {node}");
        }
        Ok(Topic {
            cluster: self,
            name: self.args.topic.clone().unwrap_or_else(|| node.clone()),
            is_temporary: self.args.topic.is_none(),
            node,
        })
    }

    fn create(&self, name: &str) -> Result<()> {
        let in_sync = self.replicas.min(2).to_string();
        let topic = NewTopic::new(name, 1, TopicReplication::Fixed(self.replicas as i32))
            .set("min.insync.replicas", &in_sync)
            .set("message.timestamp.type", "LogAppendTime")
            .set("retention.ms", RETENTION_MS);
        outcome(wait_for(
            self.admin.create_topics([&topic], &admin_options()),
        ))
    }
}

impl Topic<'_> {
    /// Puts a node in dual mode on this topic.
    pub(in crate::pipeline) fn enable(&self, setup: &mut Setup) -> Result<()> {
        let root = setup.plan.dir.join("bucket");
        std::fs::create_dir_all(&root)?;
        setup.plan.is_floating = true;
        setup
            .plan
            .env
            .push(("ANKUSA_WAL_TYPE".into(), "dual".into()));
        // The topic's retention and size limit need not be fit for production.
        setup.config["intake"] = json!({
            "type": "kafka", "node_id": self.node, "topic": self.name, "verify_topic": false,
            "kafka": self.cluster.args.of_node()?,
        });
        setup.config["intake"]["kafka"]["compression"] =
            self.cluster.args.compression().word().into();
        setup.config["backup"] = json!({
            "enabled": true, "wait_for_owner": false, "interval_ms": "1d", "max_age_ms": "2d", "signing_key": SINK_SECRET,
            "store": { "type": "local", "root": root },
        });
        Ok(())
    }

    /// The options with which `ankusa init --dual` puts a node on this topic.
    pub(crate) fn init_options(&self) -> Result<Vec<OsString>> {
        let mut options = self.cluster.args.of_init()?;
        options.extend(["--topic", &self.name, "--node-id", &self.node].map(OsString::from));
        Ok(options)
    }

    /// The settings of such a node for which `init` has no option.
    pub(crate) fn environment(&self) -> [(String, String); 2] {
        let codec = self.cluster.args.compression().word();
        [
            ("ANKUSA_INTAKE_VERIFY_TOPIC", "false"),
            ("ANKUSA_INTAKE_KAFKA_COMPRESSION", codec),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    pub(super) fn partition(&self) -> i32 {
        ankusa_intake::partition_of(&self.node, self.cluster.partitions) as i32
    }

    /// The connection and durability settings of the node's producer.
    pub(super) fn client_config(&self) -> ClientConfig {
        self.cluster
            .settings
            .producer("bare", self.cluster.args.compression())
    }
}

impl Drop for Topic<'_> {
    fn drop(&mut self) {
        if !self.is_temporary {
            return;
        }
        let deleted = wait_for(
            self.cluster
                .admin
                .delete_topics(&[&self.name], &admin_options()),
        );
        if let Err(error) = outcome(deleted) {
            eprintln!("cannot delete the topic {}: {error:#}", self.name);
        }
    }
}
