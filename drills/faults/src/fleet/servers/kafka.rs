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

use crate::dual::topic::BROKERS;
use crate::fleet::TIMEOUT;
use crate::fleet::brokers::Brokers;
use crate::fleet::host::{Host, output};
use crate::power::host::Needs;

const PARTITIONS: i32 = 2;

/// Dropping it stops the brokers if the drill started them. Otherwise it deletes the topic.
pub(crate) struct Kafka {
    script: PathBuf,
    topic: String,
    /// The directory with the brokers' process ids.
    state: PathBuf,
    owns_brokers: bool,
    is_paused: bool,
}

impl Kafka {
    /// Starts the brokers unless they are up, and creates the topic.
    pub(crate) fn start(script: &Path) -> Result<Kafka> {
        let state = output(Command::new(script).arg("where"))
            .context("run the drill from the repository root, or set --kafka")?;
        let state = PathBuf::from(state.trim());
        let is_up = pid(&state, 1).is_some();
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
            state,
            owns_brokers: !is_up,
            is_paused: false,
        };
        let topic = NewTopic::new(&kafka.topic, PARTITIONS, TopicReplication::Fixed(3))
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
        intake["kafka"] =
            json!({ "brokers": BROKERS.split(',').collect::<Vec<_>>(), "compression": "lz4" });
    }

    fn trim(&mut self, partition: u64, offset: u64) -> Result<()> {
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

    fn trim_all(&mut self) -> Result<()> {
        let mut list = TopicPartitionList::new();
        for partition in 0..PARTITIONS {
            list.add_partition_offset(&self.topic, partition, Offset::End)?;
        }
        let trimmed = block_on(admin()?.delete_records(&list, &options(TIMEOUT)))?;
        let mut partitions = trimmed.elements().into_iter();
        partitions.try_for_each(|partition| partition.error().context("cannot trim the topic"))
    }

    fn set_paused(&mut self, is_paused: bool) -> Result<()> {
        self.is_paused = is_paused;
        let verb = if is_paused { "pause" } else { "resume" };
        self.script(&[verb, "2"]).and(self.script(&[verb, "3"]))
    }

    fn processes(&self) -> Vec<String> {
        let line = |(n, address)| Some(format!("kafka-{n} {} {address}", pid(&self.state, n)?));
        (1..).zip(BROKERS.split(',')).filter_map(line).collect()
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        if self.is_paused {
            let _ = self.set_paused(false);
        }
        if self.owns_brokers {
            let _ = self.script(&["down"]);
        } else if let Ok(admin) = admin() {
            let _ =
                block_on(admin.delete_topics(&[&self.topic], &options(Duration::from_secs(10))));
        }
    }
}

/// The process id of a broker, if it is running.
fn pid(state: &Path, broker: u32) -> Option<u32> {
    let pid = std::fs::read_to_string(state.join(format!("{broker}.pid"))).ok()?;
    let pid = pid.trim().parse().ok()?;
    let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    command.contains(state.to_str()?).then_some(pid)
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
