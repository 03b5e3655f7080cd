//! The rules for a topic's settings, independent of how the settings are read.
//!
//! All wrong settings are reported together, each with its value, the required value and the
//! command that sets it. A *finding* keeps the node unready. A *warning* is only reported. No I/O.

use std::fmt;

/// The node's requirements on the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expected {
    /// `backup.max_age_ms`: retention must be at least twice this.
    pub backup_max_age_ms: u64,
    /// `intake.max_record_bytes`.
    pub max_record_bytes: u64,
}

/// A setting of the log that has a wrong value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the setting on the broker.
    pub setting: &'static str,
    /// The current value.
    pub is: String,
    /// The required value.
    pub must_be: String,
    /// The command that corrects it.
    pub command: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Finding {
            setting,
            is,
            must_be,
            command,
        } = self;
        write!(f, "{setting} is {is}, must be {must_be}: {command}")
    }
}

/// The log's metadata and the result of checking its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Distinguishes this log from another of the same name. For Kafka it is the topic id.
    pub identity: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The lowest replication factor of any partition.
    pub replicas: u32,
    /// `min.insync.replicas`.
    pub min_insync: u32,
    /// Wrong settings that keep the node unready.
    pub findings: Vec<Finding>,
    /// Settings that are not advisable but do not affect readiness.
    pub warnings: Vec<Finding>,
}

/// The finding reported when the brokers refuse to show the topic settings.
const UNREADABLE: &str = "the topic configuration";

/// Settings whose wrong value lets the log lose a record right after confirming it.
const DURABILITY_SETTINGS: &[&str] = &[
    "replication factor",
    "min.insync.replicas",
    "unclean.leader.election.enable",
    "cleanup.policy",
    // JetStream.
    "num_replicas",
    "storage",
    "retention",
    "max_msgs_per_subject",
    "subject_transform",
];

/// The part of `intake.max_record_bytes` that is reserved for everything but the body.
const ENVELOPE_BYTES: u64 = 65_536;

impl Verified {
    /// Whether a finding makes the log's confirmations unreliable, so that no hook may be
    /// acknowledged. `None` if the settings could not be read.
    pub fn is_unsafe(&self) -> Option<bool> {
        let has = |setting: &&str| self.findings.iter().any(|f| f.setting == *setting);
        let is_unsafe = DURABILITY_SETTINGS.iter().any(has);
        (is_unsafe || !has(&UNREADABLE)).then_some(is_unsafe)
    }

    /// The store's partition, unless the topic lacks it. Partitions are never removed, so such a topic is
    /// another one than the store used, and the partition must be chosen again.
    pub fn existing_partition(&self, stored: Option<u32>) -> Option<u32> {
        stored.filter(|partition| self.partitions == 0 || *partition < self.partitions)
    }
}

/// Whether `identity` identifies a log. Brokers without topic ids report the all-zero id, which
/// stores written by 0.1.0 may contain.
pub fn is_known_identity(identity: &str) -> bool {
    !matches!(identity, "" | "AAAAAAAAAAAAAAAAAAAAAA")
}

/// Whether two identities prove that the log was re-created. An unknown identity proves nothing.
pub fn is_other_log(stored: &str, found: &str) -> bool {
    is_known_identity(stored) && is_known_identity(found) && stored != found
}

/// The requirement on a size limit of the log. Managed services cap such limits, so the text also
/// names the keys to lower.
pub fn size_requirement(wanted: u64, limit: Option<u64>) -> String {
    match limit.filter(|limit| *limit > ENVELOPE_BYTES) {
        Some(limit) => format!(
            "at least {wanted} (or lower intake.max_record_bytes to {limit}, with \
             http.max_body_bytes at most {})",
            limit - ENVELOPE_BYTES
        ),
        None => format!("at least {wanted} (intake.max_record_bytes)"),
    }
}

/// A topic as the brokers describe it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicFacts {
    /// Topic name.
    pub topic: String,
    /// Topic id.
    pub identity: String,
    /// Number of partitions.
    pub partitions: u32,
    /// The lowest replication factor of any partition.
    pub replicas: u32,
    /// `min.insync.replicas`.
    pub min_insync: Option<String>,
    /// `unclean.leader.election.enable`.
    pub unclean: Option<String>,
    /// `retention.ms`.
    pub retention_ms: Option<String>,
    /// `retention.bytes`.
    pub retention_bytes: Option<String>,
    /// `max.message.bytes`.
    pub max_message_bytes: Option<String>,
    /// `cleanup.policy`.
    pub cleanup_policy: Option<String>,
    /// `message.timestamp.type`.
    pub timestamp_type: Option<String>,
    /// Set if the brokers refuse to show the settings. Holds the command that grants the
    /// permission.
    pub refused: Option<String>,
}

impl TopicFacts {
    /// Checks the topic's settings against the requirements.
    pub fn judge(&self, expected: Expected) -> Verified {
        let mut findings = Vec::new();
        let mut warnings = Vec::new();
        let topic = &self.topic;
        let alter = |setting: &str, value: &str| {
            format!(
                "kafka-configs.sh --bootstrap-server BROKER --alter --entity-type topics \
                 --entity-name {topic} --add-config {setting}={value}"
            )
        };
        if self.replicas < 3 {
            findings.push(Finding {
                setting: "replication factor",
                is: self.replicas.to_string(),
                must_be: "at least 3".into(),
                command: format!(
                    "kafka-reassign-partitions.sh --bootstrap-server BROKER --execute \
                     --reassignment-json-file FILE (three replicas for each partition of {topic})"
                ),
            });
        }
        if let Some(command) = &self.refused {
            findings.push(Finding {
                setting: UNREADABLE,
                is: "not reported".into(),
                must_be: "readable (needs the DescribeConfigs permission)".into(),
                command: command.clone(),
            });
            return self.verified(findings, warnings);
        }
        let wanted_retention = expected.backup_max_age_ms.saturating_mul(2);
        let wanted_bytes = expected.max_record_bytes;
        let at_least = |value: &str, least: u64| {
            value
                .parse::<i64>()
                .is_ok_and(|v| v < 0 || v as u64 >= least)
        };
        let not_below = |value: &str, least: u64| value.parse::<u64>().is_ok_and(|v| v >= least);
        let mut rule = |setting: &'static str,
                        value: &Option<String>,
                        ok: &dyn Fn(&str) -> bool,
                        must_be: String,
                        set: &str| {
            if !value.as_deref().is_some_and(ok) {
                findings.push(Finding {
                    setting,
                    is: value.clone().unwrap_or_else(|| "not reported".into()),
                    must_be,
                    command: alter(setting, set),
                });
            }
        };
        rule(
            "min.insync.replicas",
            &self.min_insync,
            &|v| not_below(v, 2),
            "at least 2".into(),
            "2",
        );
        rule(
            "unclean.leader.election.enable",
            &self.unclean,
            &|v| v == "false",
            "false".into(),
            "false",
        );
        rule(
            "retention.ms",
            &self.retention_ms,
            &|v| at_least(v, wanted_retention),
            format!(
                "at least {wanted_retention} (twice backup.max_age_ms) or -1, and more if you need longer to replace a lost host"
            ),
            &wanted_retention.to_string(),
        );
        rule(
            "max.message.bytes",
            &self.max_message_bytes,
            &|v| not_below(v, wanted_bytes),
            size_requirement(
                wanted_bytes,
                self.max_message_bytes.as_ref().and_then(|v| v.parse().ok()),
            ),
            &wanted_bytes.to_string(),
        );
        rule(
            "cleanup.policy",
            &self.cleanup_policy,
            &|v| v == "delete",
            "delete (compaction removes hooks: they share one key)".into(),
            "delete",
        );
        if self
            .retention_bytes
            .as_deref()
            .is_none_or(|v| !v.starts_with('-'))
        {
            warnings.push(Finding {
                setting: "retention.bytes",
                is: self
                    .retention_bytes
                    .clone()
                    .unwrap_or_else(|| "not reported".into()),
                must_be: "-1, or enough for retention.ms at the node's rate".into(),
                command: alter("retention.bytes", "-1"),
            });
        }
        if self.timestamp_type.as_deref() != Some("LogAppendTime") {
            warnings.push(Finding {
                setting: "message.timestamp.type",
                is: self
                    .timestamp_type
                    .clone()
                    .unwrap_or_else(|| "not reported".into()),
                must_be: "LogAppendTime (otherwise retention follows the node's clock)".into(),
                command: alter("message.timestamp.type", "LogAppendTime"),
            });
        }
        self.verified(findings, warnings)
    }

    fn verified(&self, findings: Vec<Finding>, warnings: Vec<Finding>) -> Verified {
        Verified {
            identity: self.identity.clone(),
            partitions: self.partitions,
            replicas: self.replicas,
            min_insync: self
                .min_insync
                .as_deref()
                .and_then(|v| v.parse().ok())
                .unwrap_or(0),
            findings,
            warnings,
        }
    }
}

#[cfg(test)]
mod tests;
