//! The Kafka side of [`crate::producer`].
//!
//! A broker rejects a whole batch if the batch, or one record in it, is too large or invalid. Such
//! records are sent again, each in its own batch, and only that result is permanent.
//!
//! An ordered sink has an idempotent client, so a broker drops a request that arrives after its retry. That
//! works only within one producer ID. All records of such a sink therefore use one client, until it is unusable.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer;
use tokio::sync::{OnceCell, Semaphore};

use super::admin::Admin;
use super::settings::{ClientSettings, KafkaSettings};
use super::sink_client::{Held, Kind, Native, Unusable, close, explain, open, produce, unusable};
use super::topic;
use crate::ask::lock;
use crate::internal::Destination;
use crate::producer::{CHECK_TIMEOUT, Message, SendError};

/// More than the records that librdkafka holds.
const PLACES: u32 = 1 << 20;
const NO_ID: &str = "the brokers refuse a producer ID, so after a timeout an old record can follow newer ones of its key";

pub(crate) struct Client {
    settings: Arc<ClientSettings>,
    batched: Mutex<Option<Native>>,
    unbatched: OnceCell<Native>,
    /// Set for an ordered sink. A record holds one place until its report, or all to be sent alone.
    places: Option<Arc<Semaphore>>,
}

impl Client {
    pub(crate) fn new(settings: ClientSettings, is_ordered: bool) -> Client {
        Client {
            settings: Arc::new(settings),
            batched: Mutex::default(),
            unbatched: OnceCell::new(),
            places: is_ordered.then(|| Arc::new(Semaphore::new(PLACES as usize))),
        }
    }

    /// Sends from the calling thread, which saves two wake-ups per message. Returns `None` if the
    /// message needs [`Client::send`]: no client is ready for it, or the broker rejected its batch.
    pub(crate) async fn try_send(
        &self,
        message: &Message<'_>,
        timeout: impl Future<Output = ()>,
    ) -> Option<Result<(), SendError>> {
        let batched = lock(&self.batched).clone()?;
        let held = match self.places.clone() {
            Some(places) => Some(Held {
                _places: places.try_acquire_owned().ok()?,
                turn: batched.context().turns.try_take(message)?,
            }),
            None => None,
        };
        tokio::select! {
            biased;
            result = produce(&batched, message, held) => match result {
                Err(SendError::TooLarge(_) | SendError::Invalid(_)) => None,
                Err(_) if unusable(&batched).is_some() => None,
                result => Some(result),
            },
            () = timeout => Some(Err(explain(&batched, Code::MessageTimedOut))),
        }
    }

    /// Sends a message, and opens the clients that it needs. Runs on the producer's thread.
    pub(crate) async fn send(&self, message: &Message<'_>) -> Result<(), SendError> {
        let attempt = async {
            match self.send_batched(message, 1).await {
                Err(SendError::TooLarge(_) | SendError::Invalid(_)) => {
                    self.send_alone(message).await
                }
                result => result,
            }
        };
        // The library reports its own timeout up to several seconds late.
        let timeout = Duration::from_millis(self.settings.publish_timeout_ms.into());
        let result = tokio::time::timeout(timeout, attempt).await;
        result.unwrap_or_else(|_| Err(explain(&self.batched()?, Code::MessageTimedOut)))
    }

    async fn send_alone(&self, message: &Message<'_>) -> Result<(), SendError> {
        if self.places.is_some() {
            return self.send_batched(message, PLACES).await;
        }
        let unbatched = || async { open(&self.settings, Kind::Unbatched) };
        produce(
            self.unbatched.get_or_try_init(unbatched).await?,
            message,
            None,
        )
        .await
    }

    /// Tries once more if the client turns out to be unusable.
    async fn send_batched(&self, message: &Message<'_>, places: u32) -> Result<(), SendError> {
        let native = self.batched()?;
        match self.send_in_turn(&native, message, places).await {
            Err(_) if unusable(&native).is_some() => {
                self.send_in_turn(&self.batched()?, message, places).await
            }
            result => result,
        }
    }

    async fn send_in_turn(
        &self,
        native: &Native,
        message: &Message<'_>,
        places: u32,
    ) -> Result<(), SendError> {
        let Some(all) = self.places.clone() else {
            return produce(native, message, None).await;
        };
        // IMPORTANT: the turn first. A record that waits for one must not keep places from those that have theirs.
        let Some(turn) = native.context().turns.take(message).await else {
            return Err(explain(native, Code::MessageTimedOut));
        };
        let taken = all.acquire_many_owned(places).await.ok();
        let held = taken.map(|_places| Held { turn, _places });
        produce(native, message, held).await
    }

    /// Opens or replaces the client if necessary. Runs only on the producer's thread.
    fn batched(&self) -> Result<Native, SendError> {
        let current = lock(&self.batched).clone();
        let kind = match current {
            None if self.places.is_some() => Kind::Idempotent,
            None => Kind::Plain,
            Some(native) => match unusable(&native) {
                None => return Ok(native),
                Some(Unusable::NoId) => {
                    tracing::warn!("an ordered Kafka sink continues without idempotence: {NO_ID}");
                    Kind::Plain
                }
                Some(Unusable::Fatal(error)) => {
                    tracing::warn!(
                        error,
                        "a Kafka sink replaces its client after a fatal error"
                    );
                    native.context().kind
                }
            },
        };
        // Not under the lock, which the cores take too.
        let native = open(&self.settings, kind)?;
        if let Some(replaced) = lock(&self.batched).replace(Arc::clone(&native)) {
            tokio::spawn(close(replaced));
        }
        Ok(native)
    }

    /// Reads the metadata of a topic. Runs on the producer's thread.
    pub(crate) async fn check(
        &self,
        topic: Arc<str>,
        reads_settings: bool,
    ) -> Result<Destination, SendError> {
        let native = self.batched()?;
        let checks_id = reads_settings && self.places.is_some();
        let applicant = checks_id
            .then(|| open(&self.settings, Kind::IdCheck))
            .transpose()?;
        let settings = Arc::new(ClientSettings {
            kafka: KafkaSettings {
                topic: topic.to_string(),
                ..self.settings.kafka.clone()
            },
            ..ClientSettings::clone(&self.settings)
        });
        let check = tokio::task::spawn_blocking(move || {
            let found = check_topic(&native, &settings, reads_settings)?;
            if !reads_settings {
                return Ok(Destination::Found(found));
            }
            let checked = check_settings(&settings, found);
            let Some(risk) = applicant.as_ref().and_then(check_id) else {
                return Ok(checked);
            };
            let (Destination::Found(text) | Destination::Unknown(text)) = checked;
            Ok(Destination::Unknown(format!("{text}; {risk}")))
        });
        check.await.map_err(|e| SendError::Connect(e.to_string()))?
    }
}

/// Says why the client has no producer ID. Blocking.
fn check_id(native: &Native) -> Option<String> {
    let deadline = Instant::now() + CHECK_TIMEOUT;
    while Instant::now() < deadline {
        if native.context().has_id() {
            return None;
        }
        if unusable(native).is_some() {
            return Some(format!(
                "{NO_ID}. Allow Write on the topic, and before Kafka 2.8 IdempotentWrite on the cluster. Then restart the node"
            ));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Some("the brokers have not assigned a producer ID yet, and the hooks of an ordered sink wait for one".into())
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

fn check_topic(
    native: &Native,
    settings: &ClientSettings,
    needs_all_leaders: bool,
) -> Result<String, SendError> {
    let metadata = native
        .client()
        .fetch_metadata(Some(&settings.kafka.topic), CHECK_TIMEOUT);
    let metadata = metadata.map_err(|error| {
        let cause = native.context().connection_error();
        SendError::Connect(cause.unwrap_or_else(|| native.context().with_hint(&error.to_string())))
    })?;
    let Some(topic) = metadata.topics().first() else {
        return Err(explain(native, Code::UnknownTopic));
    };
    if let Some(error) = topic.error() {
        return Err(explain(native, error.into()));
    }
    let partitions = topic.partitions();
    let has_leader = partitions.iter().any(|partition| partition.leader() >= 0);
    let offline = partitions.iter().find(|partition| partition.leader() < 0);
    match offline.filter(|_| needs_all_leaders || !has_leader) {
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
