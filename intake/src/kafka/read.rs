//! Replays a partition with a manually assigned consumer, on a thread of its own.
//!
//! Invariants:
//!
//! - The consumer never joins a group and never commits offsets.
//! - It starts at the requested position or fails. It never skips ahead silently.
//! - It reads up to the requested head, even if a broker reports an earlier end. A newly elected
//!   leader may not know yet what was confirmed.
//!
//! If no record arrives within a timeout, the replay fails, and the caller resumes it from its
//! position.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Headers, Message};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};

use super::admin::consumer_error;
use super::settings::ClientSettings;
use super::token;
use crate::ask::{Asked, Feed, wait_for};
use crate::log::{AskError, Bounds, ReplayRequest};
use crate::replay::Chunker;

/// A topic counts as missing only after brokers have reported that for this long.
const MISSING_MAX: Duration = Duration::from_secs(5);

/// How long to wait before checking an end of partition that is below an unconfirmed head.
const END_WAIT: Duration = Duration::from_secs(2);

/// A replay fails if it reads no record for this long.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Interval at which the OAUTHBEARER token is read again.
const TOKEN_EVERY: Duration = Duration::from_secs(5);
const POLL_WAIT: Duration = Duration::from_millis(200);

/// The state of checking an end of partition that a broker reported below the head.
enum End {
    /// No end was reported since the last record.
    Ahead,
    /// An end was reported at this time.
    Said(Instant),
    /// The head was checked again, and the remaining positions are being read once more.
    Read,
}

/// Runs a replay and sends its chunks, or its error, to `feed`.
pub(super) fn read_back(
    settings: &Arc<ClientSettings>,
    request: ReplayRequest,
    with_sinks: bool,
    bounds: Asked<Bounds>,
    feed: &mut Feed,
) {
    if let Err(error) = read(settings, request, with_sinks, bounds, feed) {
        feed.send(Err(error));
    }
}

fn read(
    settings: &Arc<ClientSettings>,
    request: ReplayRequest,
    with_sinks: bool,
    bounds: Asked<Bounds>,
    feed: &mut Feed,
) -> Result<(), AskError> {
    let mut bounds = wait_for(bounds)?;
    let is_confirmed = request.below.is_some();
    bounds.head = request.below.unwrap_or(bounds.head);
    let start = bounds.start(request.from)?;
    let topic = &settings.topic;
    let partition = request.partition as i32;
    let mut chunker = Chunker::new(request, with_sinks);
    if start >= bounds.head {
        feed.send(Ok(chunker.finish(bounds.head)));
        return Ok(());
    }
    let told = |error: &KafkaError| consumer_error(error, topic);
    let consumer: BaseConsumer = settings
        .consumer(settings.compression.fetch_bytes(settings.memory_bytes))
        .create()
        .map_err(|e| told(&e))?;
    let read_from = |position: u64| {
        let mut at = TopicPartitionList::new();
        at.add_partition_offset(topic, partition, Offset::Offset(position as i64))?;
        consumer.assign(&at)
    };
    read_from(start).map_err(|e| told(&e))?;
    let mut next = start;
    let mut heard = Instant::now();
    let mut last_error = None;
    // The topic existed a moment ago. A broker may not know it yet, so retry before reporting it as
    // missing.
    let mut missing: Option<Instant> = None;
    let mut end = End::Ahead;
    let mut token_given: Option<Instant> = None;
    while feed.is_read() {
        if token_given.is_none_or(|at| at.elapsed() > TOKEN_EVERY) {
            token::give_to_client(consumer.client(), settings);
            token_given = Some(Instant::now());
        }
        match consumer.poll(POLL_WAIT) {
            None => {}
            Some(Ok(message)) => {
                heard = Instant::now();
                (missing, end) = (None, End::Ahead);
                let position = u64::try_from(message.offset()).unwrap_or(0);
                next = position + 1;
                let full = add(&mut chunker, position, &message);
                let done = next >= bounds.head;
                if full && !done {
                    if !feed.send(Ok(chunker.take())) {
                        return Ok(());
                    }
                    // Time spent waiting for the reader does not count towards the timeout.
                    heard = Instant::now();
                }
                if done {
                    feed.send(Ok(chunker.finish(bounds.head)));
                    return Ok(());
                }
            }
            // IMPORTANT: a confirmed head guarantees more records, so keep waiting.
            Some(Err(KafkaError::PartitionEOF(_))) if is_confirmed => {
                last_error = Some(format!("{topic} ends at {next} for now"));
            }
            Some(Err(KafkaError::PartitionEOF(_))) => match end {
                End::Read => {
                    feed.send(Ok(chunker.finish(bounds.head)));
                    return Ok(());
                }
                _ => end = End::Said(Instant::now()),
            },
            Some(Err(error)) => match error.rdkafka_error_code() {
                Some(RDKafkaErrorCode::AutoOffsetReset | RDKafkaErrorCode::OffsetOutOfRange) => {
                    return Err(AskError::Truncated {
                        wanted: start,
                        earliest: bounds.earliest,
                    });
                }
                // The client looks for a group coordinator anyway. Reading from a position needs
                // none, so the node needs no group permission.
                Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                // IMPORTANT: do not continue. The client has lost its place in the batch and could
                // resume at any position.
                Some(RDKafkaErrorCode::BadMessage | RDKafkaErrorCode::BadCompression) => {
                    return Err(AskError::Unreachable(format!(
                        "{topic}, partition {partition}: a record at or soon after offset {next} is \
                         corrupt on the leader; make another replica the leader"
                    )));
                }
                _ => match told(&error) {
                    AskError::Unreachable(text) => last_error = Some(text),
                    AskError::NotFound(text) => {
                        let since = *missing.get_or_insert_with(Instant::now);
                        if since.elapsed() > MISSING_MAX {
                            return Err(AskError::NotFound(text));
                        }
                        last_error = Some(format!("{text} does not exist"));
                    }
                    other => return Err(other),
                },
            },
        }
        // This may be the real end, because control records take positions too. If the head is
        // unchanged, read the remaining positions once more: they may have become readable
        // meanwhile.
        if matches!(end, End::Said(at) if at.elapsed() > END_WAIT) {
            match consumer.fetch_watermarks(topic, partition, END_WAIT) {
                Ok((_, head)) if u64::try_from(head).is_ok_and(|head| head >= bounds.head) => {
                    read_from(next).map_err(|e| told(&e))?;
                    end = End::Read;
                }
                Ok((_, head)) => last_error = Some(format!("{topic} ends at {head} for now")),
                Err(error) => last_error = Some(error.to_string()),
            }
        }
        if heard.elapsed() > SILENCE_MAX {
            let text = last_error.unwrap_or_else(|| "nothing was read for 15 s".to_owned());
            return Err(AskError::Unreachable(text));
        }
    }
    Ok(())
}

fn add(chunker: &mut Chunker, position: u64, message: &BorrowedMessage<'_>) -> bool {
    let value = message.payload().map(Bytes::copy_from_slice);
    let headers = message.headers();
    let headers = headers
        .iter()
        .flat_map(|headers| headers.iter())
        .map(|header| (header.key, header.value));
    chunker.add(position, headers, value)
}
