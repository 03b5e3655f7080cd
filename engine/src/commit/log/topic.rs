//! The topic as it must be, and what an operator must do where it is not there.
//!
//! Plain text for people; runs at boot, on core 0 and offline.

use ankusa_intake::{AskError, Expected};
use ankusa_recovery::Refusal;

use super::adapter::jetstream_settings;
use crate::config::{Config, IntakeConfig, IntakeType};

/// The topic that a configuration names.
#[derive(Clone, Debug)]
pub struct Topic {
    /// `intake.topic`, or `intake.jetstream.stream`.
    pub name: String,
    /// `intake.kafka.brokers`, as the brokers' own tools take them.
    pub brokers: String,
    /// What its settings must be.
    pub expected: Expected,
    /// With JetStream, the command that creates the stream.
    stream_command: Option<String>,
}

impl Topic {
    /// The topic or stream that the configuration names.
    pub fn of(config: &Config, intake: &IntakeConfig) -> Topic {
        let expected = Expected {
            backup_max_age_ms: config.backup.max_age_ms.unwrap_or_default(),
            max_record_bytes: intake.max_record_bytes,
        };
        let nats = (intake.kind == IntakeType::Jetstream).then(|| jetstream_settings(intake));
        Topic {
            stream_command: nats.as_ref().map(|nats| nats.create_command(expected)),
            name: nats.map_or_else(|| intake.topic.clone(), |nats| nats.stream),
            brokers: intake.kafka.brokers.join(","),
            expected,
        }
    }

    /// An answer of the log, with what is to be done about it.
    pub fn what_to_do(&self, error: &AskError) -> String {
        match error {
            AskError::NotFound(_) => format!("{error}. Create it: {}", self.create_command()),
            _ => error.to_string(),
        }
    }

    /// The same of what a recovery waits for or ends with.
    pub fn way_on(&self, refusal: &Refusal) -> String {
        match refusal {
            Refusal::Log(error) => self.what_to_do(error),
            refusal => refusal.to_string(),
        }
    }

    /// The command that creates the topic or stream with the required settings.
    fn create_command(&self) -> String {
        if let Some(command) = &self.stream_command {
            return command.clone();
        }
        let retention_ms = self.expected.backup_max_age_ms.saturating_mul(2);
        format!(
            "kafka-topics.sh --bootstrap-server {} --create --topic {} --partitions 16 --replication-factor 3 --config min.insync.replicas=2 --config unclean.leader.election.enable=false --config cleanup.policy=delete --config retention.ms={retention_ms} --config retention.bytes=-1 --config max.message.bytes={} --config message.timestamp.type=LogAppendTime",
            self.brokers, self.name, self.expected.max_record_bytes
        )
    }
}
