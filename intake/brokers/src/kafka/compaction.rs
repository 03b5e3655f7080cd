//! Finds out whether the topic of a Kafka sink is compacted. Such a topic keeps only the last record of each key, so
//! records must not share one there.
//!
//! The first records for a topic wait until its `cleanup.policy` is read, on the connection that they need anyway.
//! Later records never wait: the policy is read again in the background. A topic whose policy the sink may not read
//! counts as not compacted. After any other failure the known policy stays. If there is none, the records get their own
//! keys but stay in one partition, which is safe on either kind of topic.
//!
//! The cores read what is known. Everything else runs on the producer's thread, or on a thread that may block.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ankusa_ring::lock;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::producer::Producer;

use super::ask_broker::{self, Unanswered};
use super::sink_client::Native;
use crate::producer::CHECK_TIMEOUT;

/// While records are sent, the policy is read again after this time.
const AGE_MAX: Duration = Duration::from_secs(60);
/// The same while no read has succeeded.
const UNKNOWN_AGE_MAX: Duration = Duration::from_secs(5);
/// How long a broker may take to answer the request for the policy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// After this many failed requests, the records are sent without the policy.
const UNANSWERED_MAX: u32 = 2;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Compacted {
        partitions: i32,
    },
    /// No request for the policy has succeeded yet.
    Unknown {
        partitions: i32,
    },
    /// The topic is not compacted, or the brokers do not let the sink know.
    Other,
}

impl Policy {
    fn expires(self) -> Instant {
        Instant::now()
            + match self {
                Policy::Unknown { .. } => UNKNOWN_AGE_MAX,
                Policy::Compacted { .. } | Policy::Other => AGE_MAX,
            }
    }
}

/// The policies of the topics to which a client has sent.
#[derive(Default)]
pub(super) struct Policies(Mutex<HashMap<Arc<str>, Arc<Topic>>>);

#[derive(Default)]
struct Topic {
    known: Mutex<Option<Known>>,
    /// The first records wait for this lock, so that one request serves them all.
    first_read: Arc<tokio::sync::Mutex<FirstRead>>,
}

#[derive(Clone, Copy)]
struct Known {
    policy: Policy,
    expires: Instant,
}

#[derive(Default)]
struct FirstRead {
    /// When the brokers last reported an error for the topic, and its code.
    topic_error: Option<(Instant, Code)>,
    unanswered: u32,
}

enum ReadError {
    NoMetadata,
    /// For example, the topic does not exist. Its records would fail in the same way.
    Topic(Code),
    Unanswered {
        partitions: i32,
    },
}

impl Policies {
    /// `None` if the record needs [`Policies::get`].
    pub(super) fn current(&self, name: &str) -> Option<Policy> {
        let known = (*lock(&lock(&self.0).get(name)?.known))?;
        (Instant::now() < known.expires).then_some(known.policy)
    }

    /// Waits for as long as no broker can be reached, so the caller must have a timeout.
    pub(super) async fn get(&self, native: &Native, name: &Arc<str>) -> Result<Policy, Code> {
        let topic = Arc::clone(lock(&self.0).entry(Arc::clone(name)).or_default());
        if let Some(policy) = topic.known_and_renewed(native, name) {
            return Ok(policy);
        }
        let began = Instant::now();
        let mut first_read = Arc::clone(&topic.first_read).lock_owned().await;
        loop {
            if let Some(known) = *lock(&topic.known) {
                return Ok(known.policy);
            }
            if let Some((_, code)) = first_read.topic_error.filter(|(at, _)| *at >= began) {
                return Err(code);
            }
            let (topic, native, name) = (Arc::clone(&topic), Arc::clone(native), Arc::clone(name));
            // The thread holds the lock, so that a record that times out does not let a second thread start.
            let read = move || {
                topic.read_first(&native, &name, &mut first_read);
                first_read
            };
            let read = tokio::task::spawn_blocking(read).await;
            first_read = read.map_err(|_| Code::BrokerDestroy)?;
        }
    }
}

impl Topic {
    /// Starts another read if the known policy has expired. That policy applies until the read succeeds.
    fn known_and_renewed(self: &Arc<Self>, native: &Native, name: &Arc<str>) -> Option<Policy> {
        let mut known = lock(&self.known);
        let known = known.as_mut()?;
        if known.expires <= Instant::now() {
            known.expires = known.policy.expires();
            let (topic, native, name) = (Arc::clone(self), Arc::clone(native), Arc::clone(name));
            tokio::task::spawn_blocking(move || {
                if let Ok(policy) = read(&native, &name) {
                    topic.set(policy);
                }
            });
        }
        Some(known.policy)
    }

    fn set(&self, policy: Policy) {
        let expires = policy.expires();
        *lock(&self.known) = Some(Known { policy, expires });
    }

    /// Blocking.
    fn read_first(&self, native: &Native, name: &Arc<str>, state: &mut FirstRead) {
        // The watch treats the wait as that of a record, so the client leaves a broker that has stopped answering.
        let watch = &native.context().watch;
        let record = watch.sent(name);
        let result = read(native, name);
        watch.reported(record, false);
        state.unanswered += u32::from(matches!(result, Err(ReadError::Unanswered { .. })));
        match result {
            Ok(policy) => self.set(policy),
            Err(ReadError::Topic(code)) => state.topic_error = Some((Instant::now(), code)),
            Err(ReadError::Unanswered { partitions }) if state.unanswered >= UNANSWERED_MAX => {
                tracing::warn!(
                    topic = &**name,
                    "cannot read cleanup.policy; until a later request succeeds, each record has its idempotency key as its key"
                );
                self.set(Policy::Unknown { partitions });
            }
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
    }
}

/// Blocking.
fn read(native: &Native, name: &str) -> Result<Policy, ReadError> {
    let client = native.client();
    let metadata = client.fetch_metadata(Some(name), CHECK_TIMEOUT);
    let metadata = metadata.map_err(|_| ReadError::NoMetadata)?;
    let topic = metadata.topics().first().ok_or(ReadError::NoMetadata)?;
    match topic.error().map(Code::from) {
        None => {}
        Some(Code::LeaderNotAvailable) => return Err(ReadError::NoMetadata),
        Some(code) => return Err(ReadError::Topic(code)),
    }
    // A bootstrap connection has no broker ID, and the client closes it after this response.
    let leaders = topic.partitions().iter().map(|own| own.leader());
    let mut brokers = std::iter::once(metadata.orig_broker_id()).chain(leaders);
    let broker = brokers.find(|id| *id >= 0).ok_or(ReadError::NoMetadata)?;
    let partitions = topic.partitions().len() as i32;
    if partitions == 0 {
        return Err(ReadError::NoMetadata);
    }
    let policy = ask_broker::cleanup_policy(client.native_client(), broker, name, ANSWER_TIMEOUT);
    let policy = policy.map_err(|Unanswered| ReadError::Unanswered { partitions })?;
    Ok(match is_compacted(policy.as_deref()) {
        true => Policy::Compacted { partitions },
        false => Policy::Other,
    })
}

/// `cleanup.policy` is a list, which can have both `compact` and `delete`.
pub(super) fn is_compacted(cleanup_policy: Option<&str>) -> bool {
    cleanup_policy.is_some_and(|policy| policy.contains("compact"))
}
