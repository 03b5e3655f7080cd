//! The configured topic or stream, and operator messages that explain how to create it.
//!
//! Used at startup, on core 0 and by offline commands.

use ankusa_config::{Config, IntakeConfig, IntakeType};
use ankusa_intake::{AskError, Expected};
use ankusa_recovery::Refusal;

use super::adapter::jetstream_settings;

/// A new topic gives the operator at least this long to replace a lost host.
const RETENTION_MS_MIN: u64 = 48 * 3_600_000;

/// If `is_secure` is true, adds `--command-config` to the Kafka commands in `text`. The tools take TLS settings and
/// a login only from a file.
pub fn with_command_config(text: &str, is_secure: bool) -> String {
    match is_secure {
        true => text.replace(
            ".sh --bootstrap-server ",
            ".sh --command-config client.properties --bootstrap-server ",
        ),
        false => text.to_owned(),
    }
}

/// The topic that a configuration names.
#[derive(Clone, Debug)]
pub struct Topic {
    /// `intake.topic`, or `intake.jetstream.stream`.
    pub name: String,
    /// `intake.kafka.brokers`, joined with commas for Kafka's command-line tools.
    pub brokers: String,
    /// The values that the topic's settings are checked against.
    pub expected: Expected,
    /// With JetStream, the command that creates the stream.
    stream_command: Option<String>,
    /// `Kafka` or `JetStream`, for messages. `None` for a log without brokers.
    pub service: Option<&'static str>,
    /// The brokers require TLS or a login.
    pub is_secure: bool,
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
            service: match intake.kind {
                IntakeType::Kafka => Some("Kafka"),
                IntakeType::Jetstream => Some("JetStream"),
                _ => None,
            },
            stream_command: nats.as_ref().map(|nats| {
                nats.create_command(Expected {
                    backup_max_age_ms: expected.backup_max_age_ms.max(RETENTION_MS_MIN / 2),
                    ..expected
                })
            }),
            name: match nats {
                Some(nats) => nats.stream,
                None if config.has_bucket_log() => {
                    format!("{} in backup.store", super::bucket::ROOT)
                }
                None => intake.topic.clone(),
            },
            brokers: intake.kafka.brokers.join(","),
            is_secure: intake.kafka.ssl.is_some() || intake.kafka.sasl.is_some(),
            expected,
        }
    }

    /// The `intake.fleet` in an identity of this log. Only JetStream identities have one.
    pub fn fleet_in<'a>(&self, identity: &'a str) -> Option<&'a str> {
        self.stream_command.as_ref()?;
        identity.rsplit_once('@').map(|(fleet, _created)| fleet)
    }

    /// Formats an error from the log. If the topic is missing, adds the command that creates it.
    pub fn what_to_do(&self, error: &AskError) -> String {
        match error {
            AskError::NotFound(_) => format!("{error}. Create it: {}", self.create_command()),
            _ => error.to_string(),
        }
    }

    /// Formats the reason why recovery waits or failed, with the advice of [`Topic::what_to_do`].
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
        let retention_ms = self
            .expected
            .backup_max_age_ms
            .saturating_mul(2)
            .max(RETENTION_MS_MIN);
        format!(
            "kafka-topics.sh --bootstrap-server {} --create --topic {} --partitions 16 --replication-factor 3 --config min.insync.replicas=2 --config unclean.leader.election.enable=false --config cleanup.policy=delete --config retention.ms={retention_ms} --config retention.bytes=-1 --config max.message.bytes={} --config message.timestamp.type=LogAppendTime",
            self.brokers, self.name, self.expected.max_record_bytes
        )
    }
}
