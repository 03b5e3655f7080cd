//! Items for the other crates of this workspace. They are not offered to other programs and can
//! change in any release.

use std::borrow::Cow;

pub use crate::ask::{FedReplay, Feed, stream};
pub use crate::compression::Compression;
pub use crate::memory::external::{Appender, Queued, header_names, wrap, wrapped};
use crate::producer::{Message, Producer, SendError, THROTTLED};
pub use crate::record::sinks::{SinksOf, join_sinks, split_sinks, write_sinks};
pub use crate::replay::{Chunker, gap_chunk, gap_start};

/// What a broker says about the topic or subject of a sink. Each variant has a text for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// It exists.
    Found(String),
    /// The login works, but the broker did not tell whether it exists.
    Unknown(String),
}

/// Connects, logs in and looks up a topic or subject. Publishes nothing.
pub async fn check_destination(producer: &Producer, name: &str) -> Result<Destination, SendError> {
    producer.check(name.into(), true).await
}

/// Whether the login works, and for Kafka whether the topic exists. Unlike [`check_destination`], it reads no settings.
pub async fn is_reachable(producer: &Producer, name: &str) -> bool {
    producer.check(name.into(), false).await.is_ok()
}

/// Copies the headers that a message borrows.
pub fn into_owned(message: Message<'_>) -> Message<'static> {
    message.into_owned()
}

/// An entry of [`Message::headers`] with a name that is not a constant. The name must have no colon.
pub fn named_header(name: &str, value: &[u8]) -> (&'static str, Cow<'static, [u8]>) {
    crate::producer::named_header(name, value)
}

/// The headers of a message as a broker gets them, including those of [`named_header`].
pub fn headers_of<'m>(message: &'m Message<'_>) -> impl Iterator<Item = (&'m str, &'m [u8])> {
    crate::producer::headers_of(message)
}

/// An error for which [`is_throttled`] is true.
pub fn throttled(detail: &str) -> SendError {
    SendError::Broker(format!("{THROTTLED}: {detail}"))
}

/// Whether the broker refused a message because the client exceeds a quota.
pub fn is_throttled(error: &SendError) -> bool {
    matches!(error, SendError::Broker(text) if text.starts_with(THROTTLED))
}

/// The topic's `retention.ms` as of the last `verify`. `None` if it is unknown or unlimited.
#[cfg(feature = "kafka")]
pub fn kafka_retention_ms(log: &crate::kafka::KafkaLog) -> Option<u64> {
    log.retention_ms()
}

/// The stream's `max_age` as of the last `verify`. `None` if it is unknown or unlimited.
pub fn jetstream_retention_ms(log: &crate::jetstream::JetstreamLog) -> Option<u64> {
    *crate::ask::lock(&log.retention_ms)
}

/// The header values of a record that readers skip.
pub fn probe_headers(node: &[u8]) -> [&[u8]; 3] {
    crate::record::probe_headers(node)
}

/// The replicas of the stream from which its leader has recently heard, including the leader.
pub fn live_replicas(log: &crate::jetstream::JetstreamLog) -> crate::Asked<u32> {
    log.live_replicas()
}

/// The connection and durability settings of a core's producer.
#[cfg(feature = "kafka")]
pub fn kafka_producer_config(
    settings: &crate::kafka::KafkaSettings,
    compression: Compression,
) -> rdkafka::ClientConfig {
    settings.producer("bare", compression)
}

#[cfg(feature = "kafka")]
pub use crate::kafka::settings::ClientSettings as KafkaClientSettings;

/// Like [`crate::kafka::KafkaLog::open`], with all settings.
#[cfg(feature = "kafka")]
pub fn open_kafka_log(
    settings: KafkaClientSettings,
) -> Result<crate::kafka::KafkaLog, crate::AskError> {
    crate::kafka::KafkaLog::open_with(settings)
}

/// Like [`Producer::kafka`], with all settings.
#[cfg(feature = "kafka")]
pub fn kafka_producer(
    settings: KafkaClientSettings,
    is_ordered: bool,
) -> std::io::Result<(Producer, crate::producer::Driver)> {
    Producer::kafka_with(settings, is_ordered)
}
