//! The topic as it must be, and what an operator must do where it is not there.
//!
//! Plain text for people; runs at boot, on core 0 and offline.

use ankusa_intake::{AskError, Expected};
use ankusa_recovery::Refusal;

use crate::config::{Config, IntakeConfig};

/// The topic that a configuration names.
#[derive(Clone, Debug)]
pub struct Topic {
    /// `intake.topic`.
    pub name: String,
    /// `intake.kafka.brokers`, as the brokers' own tools take them.
    pub brokers: String,
    /// What its settings must be.
    pub expected: Expected,
}

impl Topic {
    /// Of a configuration.
    pub fn of(config: &Config, intake: &IntakeConfig) -> Topic {
        Topic {
            name: intake.topic.clone(),
            brokers: intake.kafka.brokers.join(","),
            expected: Expected {
                backup_max_age_ms: config.backup.max_age_ms.unwrap_or_default(),
                max_record_bytes: intake.max_record_bytes,
            },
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

    /// The command that makes the topic as it must be.
    fn create_command(&self) -> String {
        let retention_ms = self.expected.backup_max_age_ms.saturating_mul(2);
        format!(
            "kafka-topics.sh --bootstrap-server {} --create --topic {} --partitions 16 --replication-factor 3 --config min.insync.replicas=2 --config unclean.leader.election.enable=false --config cleanup.policy=delete --config retention.ms={retention_ms} --config retention.bytes=-1 --config max.message.bytes={} --config message.timestamp.type=LogAppendTime",
            self.brokers, self.name, self.expected.max_record_bytes
        )
    }
}
