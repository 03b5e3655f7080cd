//! A topic of the drill's own on the three brokers of `drills/kafka`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use futures_lite::future::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;

use super::TIMEOUT;
use super::brokers::Brokers;
use super::host::{Host, output};
use crate::dual::topic::BROKERS;
use crate::power::host::Needs;

/// Dropping it stops the brokers if the drill started them. Otherwise it deletes the topic.
pub(super) struct Kafka {
    script: PathBuf,
    topic: String,
    owns_brokers: bool,
}

impl Kafka {
    /// Starts the brokers unless they are up, and creates the topic.
    pub(super) fn start(script: &Path) -> Result<Kafka> {
        let state = output(Command::new(script).arg("where"))
            .context("run the drill from the repository root, or set --kafka")?;
        let pid = std::fs::read_to_string(Path::new(state.trim()).join("1.pid"));
        let is_up = pid.is_ok_and(|pid| Path::new("/proc").join(pid.trim()).exists());
        if !is_up {
            let commands = vec![("java", "default-jre-headless"), ("mvn", "maven")];
            Needs {
                commands,
                ..Needs::default()
            }
            .check(false)?;
            println!("starting three Kafka brokers");
            output(Command::new(script).args(["up", "separate"]))?;
        }
        let kafka = Kafka {
            script: script.to_owned(),
            topic: format!(
                "ankusa.drill.{}",
                SystemTime::UNIX_EPOCH.elapsed()?.as_micros()
            ),
            owns_brokers: !is_up,
        };
        let topic = NewTopic::new(&kafka.topic, 2, TopicReplication::Fixed(3))
            .set("min.insync.replicas", "2")
            .set("unclean.leader.election.enable", "false")
            .set("message.timestamp.type", "LogAppendTime");
        let admin = admin()?;
        for result in block_on(admin.create_topics([&topic], &options(TIMEOUT)))? {
            result.map_err(|(name, code)| anyhow!("cannot create topic {name}: {code}"))?;
        }
        Ok(kafka)
    }

    fn script(&self, words: &[&str]) -> Result<()> {
        output(Command::new(&self.script).args(words)).map(drop)
    }
}

impl Brokers for Kafka {
    fn configure(&self, host: &mut Host) {
        let intake = &mut host.config["intake"];
        intake["type"] = "kafka".into();
        intake["topic"] = self.topic.as_str().into();
        intake["kafka"] = json!({ "brokers": BROKERS.split(',').collect::<Vec<_>>() });
    }

    fn trim(&self, partition: u64, offset: u64) -> Result<()> {
        let first_kept = Offset::Offset(i64::try_from(offset)? + 1);
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.topic, partition.try_into()?, first_kept)?;
        let admin = admin()?;
        let trimmed = block_on(admin.delete_records(&list, &options(TIMEOUT)))?;
        for partition in trimmed.elements() {
            partition.error().context("cannot trim the topic")?;
            ensure!(
                partition.offset() == first_kept,
                "the topic was not trimmed: {trimmed:?}"
            );
        }
        Ok(())
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        if self.owns_brokers {
            let _ = self.script(&["down"]);
        } else if let Ok(admin) = admin() {
            let _ =
                block_on(admin.delete_topics(&[&self.topic], &options(Duration::from_secs(10))));
        }
    }
}

fn admin() -> Result<AdminClient<DefaultClientContext>> {
    Ok(ClientConfig::new()
        .set("bootstrap.servers", BROKERS)
        .create()?)
}

fn options(timeout: Duration) -> AdminOptions {
    AdminOptions::new()
        .request_timeout(Some(timeout))
        .operation_timeout(Some(timeout))
}
