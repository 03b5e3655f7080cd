//! Sends the messages of one Kafka sink for [`crate::producer`], and chooses the librdkafka client for each.
//!
//! A broker rejects a whole batch if the batch, or one record in it, is too large or invalid. Such
//! records are sent again, each in its own batch, and only that result is permanent.
//!
//! An ordered sink has an idempotent client, so a broker drops a request that arrives after its retry. That works only
//! within one producer ID. All records of such a sink therefore use one client, until it is *unusable*: it has had a
//! fatal error, or the brokers refuse its producer ID. If the brokers refuse an ID, the sink continues with a client
//! that is not idempotent; see `id_retry` for its return.
//!
//! Records are sent from a core, or from the *producer's thread*, a background thread that also opens the clients. The
//! library's polling thread reports their results.

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_ring::lock;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer;
use tokio::sync::{OnceCell, Semaphore};

use super::admin::Admin;
use super::compaction::{Policies, Policy, is_compacted};
use super::id_retry::IdRetry;
use super::settings::KafkaSettings;
use super::sink_client::{
    IdRefusal, Kind, Native, PERMITS, SendPermits, Unusable, add_bootstrap_brokers, close, explain,
    is_outdated, open, produce, unusable,
};
use super::topic;
use crate::producer::{CHECK_TIMEOUT, COMPACTED, Destination, Message, SendError};

const NO_ID: &str = "the brokers refuse a producer ID, so after a timeout an old record can follow newer ones of its key";

pub(crate) struct Client {
    settings: Arc<KafkaSettings>,
    /// The librdkafka client that normally sends the records. It is opened on first use.
    batched: Arc<Mutex<Option<Native>>>,
    /// A second client, which puts each record in its own batch. An ordered sink does not use it.
    unbatched: OnceCell<Native>,
    /// Set for an ordered sink, which must use one client for everything. A record holds one permit until its result is
    /// known. A record that must be alone in its batch takes all permits.
    permits: Option<Arc<Semaphore>>,
    /// How often the sink has asked for a producer ID again after a refusal; see [`IdRetry::tries`].
    id_tries: Arc<AtomicU32>,
    policies: Policies,
}

impl Client {
    pub(crate) fn new(settings: KafkaSettings, is_ordered: bool) -> Client {
        Client {
            settings: Arc::new(settings),
            batched: Arc::default(),
            unbatched: OnceCell::new(),
            permits: is_ordered.then(|| Arc::new(Semaphore::new(PERMITS as usize))),
            id_tries: Arc::default(),
            policies: Policies::default(),
        }
    }

    /// Sends from the calling thread, which saves two wake-ups per message. Returns `None` if the
    /// message needs [`Client::send`]: no client is ready for it, its topic's policy must be read, or the broker
    /// rejected its batch.
    pub(crate) async fn try_send(
        &self,
        message: &Message<'_>,
        timeout: impl Future<Output = ()>,
    ) -> Option<Result<(), SendError>> {
        let batched = lock(&self.batched).clone()?;
        let policy = match message.key_if_compacted {
            Some(_) => self.policies.current(&message.destination)?,
            None => Policy::Other,
        };
        let permits = match self.permits.clone() {
            Some(permits) => Some(SendPermits {
                _client: permits.try_acquire_owned().ok()?,
                turn: batched.context().turns.try_take(message)?,
            }),
            None => None,
        };
        tokio::select! {
            biased;
            result = produce(&batched, message, policy, permits) => match result {
                Err(SendError::TooLarge(_) | SendError::Invalid(_)) => None,
                Err(_) if is_outdated(&batched) => None,
                result => Some(result),
            },
            () = timeout => Some(Err(explain(&batched, Code::MessageTimedOut))),
        }
    }

    /// Sends a message, and opens the clients that it needs. Runs on the producer's thread.
    pub(crate) async fn send(&self, message: &Message<'_>) -> Result<(), SendError> {
        let attempt = async {
            let policy = self.policy(message).await?;
            match self.send_batched(message, policy, 1).await {
                Err(SendError::TooLarge(_) | SendError::Invalid(_)) => {
                    self.send_alone(message, policy).await
                }
                result => result,
            }
        };
        // The library reports its own timeout up to several seconds late.
        let timeout = Duration::from_millis(self.settings.publish_timeout_ms.into());
        let result = tokio::time::timeout(timeout, attempt).await;
        result.unwrap_or_else(|_| Err(explain(&self.batched()?, Code::MessageTimedOut)))
    }

    async fn policy(&self, message: &Message<'_>) -> Result<Policy, SendError> {
        if message.key_if_compacted.is_none() {
            return Ok(Policy::Other);
        }
        let native = self.batched()?;
        let policy = self.policies.get(&native, &message.destination).await;
        policy.map_err(|code| explain(&native, code))
    }

    async fn send_alone(&self, message: &Message<'_>, policy: Policy) -> Result<(), SendError> {
        if self.permits.is_some() {
            return self.send_batched(message, policy, PERMITS).await;
        }
        let unbatched = || async { open(&self.settings, Kind::Unbatched) };
        produce(
            self.unbatched.get_or_try_init(unbatched).await?,
            message,
            policy,
            None,
        )
        .await
    }

    /// Sends through the shared client. Tries once more if that client turns out to be unusable, or has been replaced.
    async fn send_batched(
        &self,
        message: &Message<'_>,
        policy: Policy,
        permit_count: u32,
    ) -> Result<(), SendError> {
        let native = self.batched()?;
        match self
            .send_in_turn(&native, message, policy, permit_count)
            .await
        {
            Err(_) if is_outdated(&native) => {
                self.send_in_turn(&self.batched()?, message, policy, permit_count)
                    .await
            }
            result => result,
        }
    }

    async fn send_in_turn(
        &self,
        native: &Native,
        message: &Message<'_>,
        policy: Policy,
        permit_count: u32,
    ) -> Result<(), SendError> {
        let Some(all) = self.permits.clone() else {
            return produce(native, message, policy, None).await;
        };
        // IMPORTANT: first wait for the turn, which is room in the record's partition, and only then for permits. A
        // record that waits for its partition must not keep permits from records that could be sent.
        let Some(turn) = native.context().turns.take(message).await else {
            return Err(explain(native, Code::MessageTimedOut));
        };
        let taken = all.acquire_many_owned(permit_count).await.ok();
        let permits = taken.map(|_client| SendPermits { turn, _client });
        produce(native, message, policy, permits).await
    }

    /// Opens or replaces the client if necessary. Runs only on the producer's thread.
    fn batched(&self) -> Result<Native, SendError> {
        let current = lock(&self.batched).clone();
        let mut is_denied = false;
        let kind = match current {
            None if self.permits.is_some() => Kind::Idempotent,
            None => Kind::Plain,
            Some(native) => match unusable(&native) {
                None => return Ok(native),
                Some(Unusable::NoId(refusal)) => {
                    tracing::warn!(
                        "an ordered Kafka sink continues without idempotence: {}",
                        advice(refusal)
                    );
                    is_denied = refusal == IdRefusal::Denied;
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
        // Opening blocks, so it must not happen under the lock of `batched`, which the cores take too.
        let native = open(&self.settings, kind)?;
        if let Some(replaced) = lock(&self.batched).replace(Arc::clone(&native)) {
            tokio::spawn(close(replaced));
        }
        if is_denied && let Some(permits) = self.permits.clone() {
            let retry = IdRetry {
                settings: Arc::clone(&self.settings),
                current: Arc::downgrade(&self.batched),
                permits,
                tries: Arc::clone(&self.id_tries),
            };
            tokio::spawn(retry.run());
        }
        Ok(native)
    }

    /// Reads the metadata of a topic. With `reads_settings`, it also looks for settings that can lose or reorder
    /// records, and returns `Destination::Unknown` with the risk if it finds one. Runs on the producer's thread.
    pub(crate) async fn check(
        &self,
        topic: Arc<str>,
        reads_settings: bool,
    ) -> Result<Destination, SendError> {
        let native = self.batched()?;
        let checks_id = reads_settings && self.permits.is_some();
        let id_client = checks_id
            .then(|| open(&self.settings, Kind::IdCheck))
            .transpose()?;
        let settings = Arc::new(KafkaSettings {
            topic: topic.to_string(),
            ..KafkaSettings::clone(&self.settings)
        });
        let check = tokio::task::spawn_blocking(move || {
            let found = check_topic(&native, &settings, reads_settings)?;
            if !reads_settings {
                return Ok(Destination::Found(found));
            }
            let checked = check_settings(&settings, found);
            let Some(risk) = id_client.as_ref().and_then(check_id) else {
                return Ok(checked);
            };
            let (Destination::Found(text) | Destination::Unknown(text)) = checked;
            Ok(Destination::Unknown(format!("{text}; {risk}")))
        });
        check.await.map_err(|e| SendError::Connect(e.to_string()))?
    }
}

fn advice(refusal: IdRefusal) -> String {
    let step = match refusal {
        IdRefusal::Denied => {
            "Allow Write on the topic, and before Kafka 2.8 IdempotentWrite on the cluster. The sink then gets an ID by itself"
        }
        IdRefusal::Unsupported => "Restart the node once they support idempotent producers",
    };
    format!("{NO_ID}. {step}")
}

/// Waits for the client to get a producer ID. Returns the reason if it gets none. Blocking.
fn check_id(native: &Native) -> Option<String> {
    let deadline = Instant::now() + CHECK_TIMEOUT;
    while Instant::now() < deadline {
        if native.context().has_id() {
            return None;
        }
        match unusable(native) {
            Some(Unusable::NoId(refusal)) => return Some(advice(refusal)),
            Some(Unusable::Fatal(error)) => return Some(format!("{NO_ID}: {error}")),
            None => {}
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Some("the brokers have not assigned a producer ID yet, and the hooks of an ordered sink wait for one".into())
}

/// Looks for settings with which a topic loses confirmed records.
fn check_settings(settings: &Arc<KafkaSettings>, found: String) -> Destination {
    let facts = Admin::new(settings)
        .ok()
        .and_then(|admin| topic::facts(&admin).ok());
    let Some(facts) = facts.filter(|facts| facts.refused.is_none()) else {
        return Destination::Found(format!(
            "{found}; its settings could not be read, so it counts as not compacted"
        ));
    };
    let found = match is_compacted(facts.cleanup_policy.as_deref()) {
        true => format!("{found}; {COMPACTED}"),
        false => found,
    };
    let risk = if facts.unclean.as_deref() == Some("true") {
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
    settings: &KafkaSettings,
    needs_all_leaders: bool,
) -> Result<String, SendError> {
    let metadata = native
        .client()
        .fetch_metadata(Some(&settings.topic), CHECK_TIMEOUT);
    let metadata = metadata.map_err(|error| {
        add_bootstrap_brokers(native, settings);
        let cause = native.context().connection_error();
        SendError::Connect(cause.unwrap_or_else(|| native.context().with_hint(&error.to_string())))
    })?;
    settings.learned.note(&metadata);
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
