//! Queries a topic's settings, replicas, ID and positions. Every query blocks, so it runs on the background thread that
//! owns the `Admin` client, never on a core.
//!
//! A denied request gives an error, or is noted in `TopicFacts::refused`. An unreadable setting is never assumed to be
//! correct.

use std::time::{Duration, Instant};

use ankusa_intake::log::{AskError, Bounds};
use ankusa_intake::verify::TopicFacts;
use ankusa_intake::wait_for;
use rdkafka::admin::{AdminOptions, ResourceSpecifier};
use rdkafka::types::RDKafkaErrorCode;

use super::admin::Admin;
use super::topic_id;

/// The timeout of one request.
pub(super) const ASK_WAIT: Duration = Duration::from_secs(3);

/// How long to retry a request for a missing topic, and the interval between the retries.
const MISSING_WAIT: Duration = Duration::from_secs(2);
const MISSING_PAUSE: Duration = Duration::from_millis(100);

/// The leaders and replicas of the topic's partitions, as the brokers report them.
pub(super) struct Layout {
    /// One entry per partition, by number: whether it has a leader.
    pub(super) has_leader: Vec<bool>,
    pub(super) replicas: u32,
    /// The lowest number of in-sync replicas of any partition.
    pub(super) in_sync: u32,
}

/// The topic's partitions. Retries briefly if the topic is missing, because not every broker knows
/// it immediately after its creation or a restart.
pub(super) fn known_layout(admin: &Admin) -> Result<Layout, AskError> {
    let begun = Instant::now();
    loop {
        match layout(admin, ASK_WAIT) {
            Err(AskError::NotFound(_)) if begun.elapsed() < MISSING_WAIT => {
                std::thread::sleep(MISSING_PAUSE);
            }
            other => return other,
        }
    }
}

/// Requests the topic's partitions, without retrying.
pub(super) fn layout(admin: &Admin, wait: Duration) -> Result<Layout, AskError> {
    let topic = admin.topic();
    let client = admin.client.inner();
    let metadata = client
        .fetch_metadata(Some(topic), wait)
        .map_err(|error| admin.kafka_error(&error))?;
    admin.clear_error();
    admin.settings.learned.note(&metadata);
    let found = metadata.topics().iter().find(|t| t.name() == topic);
    let found = found.ok_or_else(|| AskError::NotFound(topic.to_owned()))?;
    if let Some(code) = found.error() {
        return Err(admin.error(code as i32));
    }
    if found.partitions().is_empty() {
        return Err(AskError::NotFound(topic.to_owned()));
    }
    let mut has_leader = vec![false; found.partitions().len()];
    for partition in found.partitions() {
        if let Some(slot) = has_leader.get_mut(partition.id() as usize) {
            *slot = partition.leader() >= 0;
        }
    }
    let replicas = found.partitions().iter().map(|p| p.replicas().len());
    let in_sync = found.partitions().iter().map(|p| p.isr().len());
    Ok(Layout {
        has_leader,
        replicas: replicas.min().unwrap_or(0) as u32,
        in_sync: in_sync.min().unwrap_or(0) as u32,
    })
}

/// Reads the id, replicas and settings of the topic.
pub(super) fn facts(admin: &Admin) -> Result<TopicFacts, AskError> {
    let topic = admin.topic();
    let layout = known_layout(admin)?;
    let identity = topic_id::read(admin, ASK_WAIT)?;
    let options = AdminOptions::new().request_timeout(Some(ASK_WAIT));
    let what = [ResourceSpecifier::Topic(topic)];
    let described = wait_for(admin.client.describe_configs(&what, &options))
        .map_err(|error| admin.kafka_error(&error))?;
    let described = described.into_iter().next().unwrap_or(Err(
        // Treat a response with neither a result nor an error as a timeout.
        RDKafkaErrorCode::OperationTimedOut,
    ));
    let described = described.map_err(|code| admin.error(code as i32))?;
    // The library does not report a denial for a single topic. It returns no settings instead.
    // `refused` is then the command that grants the node its permissions.
    let refused = described.entries.is_empty().then(|| admin.grant());
    let get = |name: &str| described.get(name).and_then(|entry| entry.value.clone());
    let facts = TopicFacts {
        topic: topic.to_owned(),
        identity,
        partitions: layout.has_leader.len() as u32,
        replicas: layout.replicas,
        min_insync: get("min.insync.replicas"),
        unclean: get("unclean.leader.election.enable"),
        retention_ms: get("retention.ms"),
        retention_bytes: get("retention.bytes"),
        max_message_bytes: get("max.message.bytes"),
        cleanup_policy: get("cleanup.policy"),
        timestamp_type: get("message.timestamp.type"),
        refused,
    };
    let names = described.entries.iter().map(|entry| entry.name.as_str());
    Ok(with_implied_settings(facts, names))
}

/// Fills in what Redpanda guarantees without a setting: Raft confirms a record on a majority of the
/// replicas and never elects one that lacks it. `names` are the settings that the broker reported.
fn with_implied_settings<'a>(
    mut facts: TopicFacts,
    mut names: impl Iterator<Item = &'a str>,
) -> TopicFacts {
    if names.any(|name| name.starts_with("redpanda.")) {
        // Report at least 2, so that with too few replicas the operator is told to correct only the replication factor.
        facts.min_insync = Some((facts.replicas / 2 + 1).max(2).to_string());
        facts.unclean = Some("false".to_owned());
    }
    facts
}

/// Fails if the partition does not exist. Call it first, because the library would search for a
/// missing partition until its timeout.
pub(super) fn has_partition(admin: &Admin, partition: u32) -> Result<(), AskError> {
    if known_layout(admin)?.has_leader.len() > partition as usize {
        return Ok(());
    }
    let topic = admin.topic();
    Err(AskError::NotFound(format!(
        "{topic}, partition {partition}"
    )))
}

/// The positions that a partition still holds.
pub(super) fn bounds(admin: &Admin, partition: u32) -> Result<Bounds, AskError> {
    has_partition(admin, partition)?;
    let topic = admin.topic();
    let client = admin.client.inner();
    let (earliest, head) = client
        .fetch_watermarks(topic, partition as i32, ASK_WAIT)
        .map_err(|error| admin.kafka_error(&error))?;
    Ok(Bounds {
        earliest: u64::try_from(earliest).unwrap_or(0),
        head: u64::try_from(head).unwrap_or(0),
    })
}

#[cfg(test)]
mod tests {
    use super::{TopicFacts, with_implied_settings};
    use ankusa_intake::Expected;

    #[test]
    fn redpanda_needs_three_replicas_and_no_isr_settings() {
        let findings = |replicas, name| {
            let facts = TopicFacts {
                replicas,
                retention_ms: Some("-1".into()),
                max_message_bytes: Some("1".into()),
                cleanup_policy: Some("delete".into()),
                ..TopicFacts::default()
            };
            let expected = Expected {
                backup_max_age_ms: 1,
                max_record_bytes: 1,
            };
            let verified = with_implied_settings(facts, [name].into_iter()).judge(expected);
            Vec::from_iter(verified.findings.iter().map(|f| f.setting))
        };
        assert!(findings(3, "redpanda.remote.read").is_empty());
        assert_eq!(findings(1, "redpanda.remote.read"), ["replication factor"]);
        assert_eq!(findings(3, "segment.bytes").len(), 2);
    }
}
