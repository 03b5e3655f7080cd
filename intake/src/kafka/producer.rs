//! The Kafka side of [`crate::producer`].
//!
//! A broker rejects a whole batch if the batch, or one record in it, is too large or invalid. Such
//! records are sent again by a second client that does not batch, and only its result is permanent.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer;
use tokio::sync::OnceCell;

use super::admin::Admin;
use super::settings::{ClientSettings, KafkaSettings};
use super::sink_client::{Native, explain, open, produce};
use super::topic;
use crate::ask::lock;
use crate::internal::Destination;
use crate::producer::{CHECK_TIMEOUT, Message, SendError};

pub(crate) struct Client {
    settings: Arc<ClientSettings>,
    batched: OnceCell<Native>,
    unbatched: OnceCell<Native>,
}

impl Client {
    pub(crate) fn new(settings: ClientSettings) -> Client {
        Client {
            settings: Arc::new(settings),
            batched: OnceCell::new(),
            unbatched: OnceCell::new(),
        }
    }

    /// Sends from the calling thread, which saves two wake-ups per message. Returns `None` if the
    /// message needs [`Client::send`]: no client is open yet, or the broker rejected its batch.
    pub(crate) async fn try_send(
        &self,
        message: &Message<'_>,
        timeout: impl Future<Output = ()>,
    ) -> Option<Result<(), SendError>> {
        let batched = self.batched.get()?;
        tokio::select! {
            biased;
            result = produce(batched, message) => match result {
                Err(SendError::TooLarge(_) | SendError::Invalid(_)) => None,
                result => Some(result),
            },
            () = timeout => Some(Err(explain(batched, Code::MessageTimedOut))),
        }
    }

    /// Sends a message, and opens the clients that it needs. Runs on the producer's thread.
    pub(crate) async fn send(&self, message: &Message<'_>) -> Result<(), SendError> {
        let batched = self
            .batched
            .get_or_try_init(|| async { open(&self.settings, 10_000) })
            .await?;
        let attempt = async {
            match produce(batched, message).await {
                Err(SendError::TooLarge(_) | SendError::Invalid(_)) => {
                    let unbatched = self
                        .unbatched
                        .get_or_try_init(|| async { open(&self.settings, 1) });
                    produce(unbatched.await?, message).await
                }
                result => result,
            }
        };
        // The library reports its own timeout up to several seconds late.
        let timeout = Duration::from_millis(self.settings.publish_timeout_ms.into());
        let result = tokio::time::timeout(timeout, attempt).await;
        result.unwrap_or_else(|_| Err(explain(batched, Code::MessageTimedOut)))
    }

    /// Reads the metadata of a topic. Runs on the producer's thread.
    pub(crate) async fn check(
        &self,
        topic: Arc<str>,
        reads_settings: bool,
    ) -> Result<Destination, SendError> {
        let native = self
            .batched
            .get_or_try_init(|| async { open(&self.settings, 10_000) });
        let native = Arc::clone(native.await?);
        let settings = Arc::new(ClientSettings {
            kafka: KafkaSettings {
                topic: topic.to_string(),
                ..self.settings.kafka.clone()
            },
            ..ClientSettings::clone(&self.settings)
        });
        let check = tokio::task::spawn_blocking(move || {
            let found = check_topic(&native, &settings)?;
            Ok(match reads_settings {
                true => check_settings(&settings, found),
                false => Destination::Found(found),
            })
        });
        check.await.map_err(|e| SendError::Connect(e.to_string()))?
    }
}

/// Looks for settings with which a topic loses confirmed records.
fn check_settings(settings: &Arc<ClientSettings>, found: String) -> Destination {
    let facts = Admin::new(settings)
        .ok()
        .and_then(|admin| topic::facts(&admin).ok());
    let Some(facts) = facts.filter(|facts| facts.refused.is_none()) else {
        return Destination::Found(format!("{found}; its settings could not be read"));
    };
    let risk = if facts
        .cleanup_policy
        .is_some_and(|policy| policy.contains("compact"))
    {
        "cleanup.policy is compact, which keeps only the last record of each key"
    } else if facts.unclean.as_deref() == Some("true") {
        "with unclean.leader.election.enable, a failover can lose confirmed records"
    } else if facts.replicas == 1 || facts.min_insync.as_deref() == Some("1") {
        "one replica can confirm a record (min.insync.replicas), so the loss of a broker can lose it"
    } else {
        return Destination::Found(found);
    };
    Destination::Unknown(format!("{found}; {risk}"))
}

fn check_topic(native: &Native, settings: &ClientSettings) -> Result<String, SendError> {
    let metadata = native
        .client()
        .fetch_metadata(Some(&settings.kafka.topic), CHECK_TIMEOUT);
    let metadata = metadata.map_err(|error| {
        let cause = lock(&native.context().connection_error).clone();
        SendError::Connect(cause.unwrap_or_else(|| error.to_string()))
    })?;
    let Some(topic) = metadata.topics().first() else {
        return Err(explain(native, Code::UnknownTopic));
    };
    if let Some(error) = topic.error() {
        return Err(explain(native, error.into()));
    }
    let partitions = topic.partitions();
    match partitions.iter().find(|partition| partition.leader() < 0) {
        Some(partition) => Err(SendError::Broker(format!(
            "partition {} has no leader",
            partition.id()
        ))),
        None => Ok(format!(
            "the topic exists; partitions: {}",
            partitions.len()
        )),
    }
}
