//! Reads a partition back: one consumer, assigned by hand, on a thread of its own.
//!
//! Invariants: it never joins a group and never commits; it starts where it is told or says why it
//! cannot (no silent jump); it ends where it is told, and never because a broker says that there is
//! no more: one that has just come to lead may not know yet what was confirmed. A broker that goes
//! away is waited for with patience, then it is an error: the caller asks again from where it is.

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

/// A topic that is said to be missing for so long is.
const MISSING_MAX: Duration = Duration::from_secs(5);

/// An end short of a head that was only read is looked into after so long.
const END_WAIT: Duration = Duration::from_secs(2);

/// Nothing read for this long ends a replay with an error.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Interval at which the OAUTHBEARER token is read again.
const TOKEN_EVERY: Duration = Duration::from_secs(5);
const POLL_WAIT: Duration = Duration::from_millis(200);

/// What is known of an end that a broker named.
enum End {
    /// None was named since the last record.
    Ahead,
    /// One was, then.
    Said(Instant),
    /// The head was found to stand, and reading began again from there.
    Read,
}

/// The thread's body.
pub(super) fn read_back(
    settings: &Arc<ClientSettings>,
    request: ReplayRequest,
    bounds: Asked<Bounds>,
    feed: &mut Feed,
) {
    if let Err(error) = read(settings, request, bounds, feed) {
        feed.send(Err(error));
    }
}

fn read(
    settings: &Arc<ClientSettings>,
    request: ReplayRequest,
    bounds: Asked<Bounds>,
    feed: &mut Feed,
) -> Result<(), AskError> {
    let mut bounds = wait_for(bounds)?;
    let is_confirmed = request.below.is_some();
    bounds.head = request.below.unwrap_or(bounds.head);
    let start = bounds.start(request.from)?;
    let topic = &settings.topic;
    let partition = request.partition as i32;
    let mut chunker = Chunker::new(request);
    if start >= bounds.head {
        feed.send(Ok(chunker.finish(bounds.head)));
        return Ok(());
    }
    let told = |error: &KafkaError| consumer_error(error, topic);
    let consumer: BaseConsumer = settings.consumer().create().map_err(|e| told(&e))?;
    let read_from = |position: u64| {
        let mut at = TopicPartitionList::new();
        at.add_partition_offset(topic, partition, Offset::Offset(position as i64))?;
        consumer.assign(&at)
    };
    read_from(start).map_err(|e| told(&e))?;
    let mut next = start;
    let mut heard = Instant::now();
    let mut last_error = None;
    // The topic was there a moment ago: a broker that does not know it yet, or not for now, is asked
    // again before it is believed.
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
                    // The reader may have taken its time: that was not the log's silence.
                    heard = Instant::now();
                }
                if done {
                    feed.send(Ok(chunker.finish(bounds.head)));
                    return Ok(());
                }
            }
            // IMPORTANT: below a head that was confirmed there is a record yet to come.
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
                // The client looks for its group's coordinator all the same; reading from a position needs
                // none, and we no right to a group.
                Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
                // IMPORTANT: not read past: the client has lost its place in the batch, and goes on wherever
                // that leads it.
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
        // It can be the end: what is not a record has a position too. Where the head still stands, what
        // is below it is asked for once more, since it may have become readable meanwhile.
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
