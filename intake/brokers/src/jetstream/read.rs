//! Replays one node's subject through a temporary pull consumer. Runs on the client thread.
//!
//! A consumer can skip messages silently in three ways, and each has a check:
//! * A delivery is lost in transit. Consumer sequences must be contiguous, or a new consumer resumes
//!   after the last message read.
//! * Retention removes unread messages. The start of the stream is checked after every batch.
//! * The consumer runs on a lagging replica and reports no more messages. The leader must agree.

use std::time::{Duration, Instant};

use ankusa_intake::Chunker;
use ankusa_intake::Feed;
use ankusa_intake::log::{AskError, From, ReplayRequest};
use async_nats::{Message, StatusCode, jetstream};
use futures_util::StreamExt;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::connection::{Connection, REQUEST_TIMEOUT, unreachable};

const BATCH_MESSAGES_MAX: usize = 2_000;
/// A batch may exceed the server's `max_payload` by this much, so that any message fits.
const BATCH_EXTRA_BYTES: usize = 1 << 20;
/// A replay that makes no progress for this long fails, and the caller resumes it.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The server deletes a consumer that is unused for this long.
const CONSUMER_IDLE_NS: u64 = 10_000_000_000;

/// Feeds the requested records in position order.
pub(super) async fn replay(
    connection: &Connection,
    request: ReplayRequest,
    feed: &mut Feed,
) -> Result<(), AskError> {
    let mut stream = connection.stream().await?;
    let head = request.below.unwrap_or(stream.bounds.head);
    stream.bounds.head = head;
    let mut reader = Reader {
        connection,
        identity: stream.identity,
        subject: connection.settings.subject(&request.node),
        next: stream.bounds.start(request.from)?,
        may_skip_expired: request.from == From::Earliest,
        consumer: None,
    };
    let mut chunker = Chunker::new(request);
    let mut progressed = Instant::now();
    while reader.next < head && feed.is_read() {
        let batch = match reader.read_batch(head).await {
            Err(AskError::Unreachable(_)) if progressed.elapsed() < STALL_TIMEOUT => {
                sleep(RETRY_DELAY).await;
                continue;
            }
            batch => batch?,
        };
        for (position, message) in batch.into_iter().take_while(|(at, _)| *at < head) {
            if add(&mut chunker, position, message) && !feed.push(Ok(chunker.take())).await {
                return Ok(());
            }
        }
        progressed = Instant::now();
    }
    feed.push(Ok(chunker.finish(head))).await;
    Ok(())
}

/// Adds a message to the current chunk. Returns whether the chunk is full.
fn add(chunker: &mut Chunker, position: u64, message: Message) -> bool {
    let headers = message.headers.unwrap_or_default();
    let headers = headers.iter().flat_map(|(name, values)| {
        let name: &str = name.as_ref();
        values
            .iter()
            .map(move |value| (name, Some(value.as_str().as_bytes())))
    });
    chunker.add(position, headers, Some(message.payload))
}

struct Reader<'a> {
    connection: &'a Connection,
    identity: String,
    subject: String,
    /// The first position not yet read.
    next: u64,
    /// True before the first batch of a replay from the earliest position.
    may_skip_expired: bool,
    consumer: Option<Consumer>,
}

struct Consumer {
    name: String,
    delivered: u64,
}

/// Messages with their positions.
type Batch = Vec<(u64, Message)>;

impl Reader<'_> {
    /// Reads the next messages and advances `next`, to `head` if there are no more. After an error
    /// `next` is unchanged, and a consumer that may have moved past it is not used again.
    async fn read_batch(&mut self, head: u64) -> Result<Batch, AskError> {
        let mut consumer = match self.consumer.take() {
            Some(consumer) => consumer,
            None => self.create_consumer().await?,
        };
        let batch = self.fetch(&mut consumer).await?;
        let next = match batch.last() {
            Some((position, _)) => position + 1,
            None if self.is_complete(head).await? => head,
            None => {
                self.consumer = Some(consumer);
                return Err(unreachable("replay", "the replica has not caught up"));
            }
        };
        let stream = self.connection.stream().await?;
        if stream.identity != self.identity {
            return Err(AskError::Damaged(
                "the stream was re-created during the replay".into(),
            ));
        }
        if !self.may_skip_expired && stream.bounds.earliest > self.next {
            return Err(AskError::Truncated {
                wanted: self.next,
                earliest: stream.bounds.earliest,
            });
        }
        (self.next, self.may_skip_expired, self.consumer) = (next, false, Some(consumer));
        Ok(batch)
    }

    /// Whether the leader has the stream up to `head`, with no unread message of the subject in it.
    async fn is_complete(&self, head: u64) -> Result<bool, AskError> {
        if self.connection.stream().await?.bounds.head < head {
            return Ok(false);
        }
        let query = json!({ "seq": self.next + 1, "next_by_subj": self.subject });
        let found = self.connection.api("STREAM.MSG.GET", query).await?;
        Ok(found.is_null() || found["message"]["seq"].as_u64() > Some(head))
    }

    async fn create_consumer(&self) -> Result<Consumer, AskError> {
        let request = json!({
            "stream_name": self.connection.settings.stream,
            "config": {
                "filter_subject": self.subject,
                "deliver_policy": "by_start_sequence",
                "opt_start_seq": self.next + 1,
                "ack_policy": "none",
                "mem_storage": true,
                "num_replicas": 1,
                "inactive_threshold": CONSUMER_IDLE_NS,
            },
        });
        let created = self.connection.api("CONSUMER.CREATE", request).await?;
        let name = created["name"]
            .as_str()
            .ok_or_else(|| unreachable("CONSUMER.CREATE", "no name in the reply"))?;
        Ok(Consumer {
            name: name.to_owned(),
            delivered: 0,
        })
    }

    /// Pulls the messages that the consumer has now, up to the batch limits.
    async fn fetch(&self, consumer: &mut Consumer) -> Result<Batch, AskError> {
        let (client, settings) = (self.connection.client().await?, &self.connection.settings);
        let (inbox, started) = (client.new_inbox(), Instant::now());
        let mut messages = client
            .subscribe(inbox.clone())
            .await
            .map_err(|e| unreachable("replay", e))?;
        let subject = format!(
            "$JS.API.CONSUMER.MSG.NEXT.{}.{}",
            settings.stream, consumer.name
        );
        let max_bytes = client.max_payload() + BATCH_EXTRA_BYTES;
        let pull = json!({ "batch": BATCH_MESSAGES_MAX, "max_bytes": max_bytes, "no_wait": true });
        let sent = client.publish_with_reply(subject.clone(), inbox, pull.to_string().into());
        sent.await.map_err(|e| unreachable("replay", e))?;
        let context = jetstream::new(client.clone());
        let mut batch = Batch::new();
        for _ in 0..BATCH_MESSAGES_MAX {
            let message =
                match timeout(REQUEST_TIMEOUT + settings.publish_timeout, messages.next()).await {
                    Ok(Some(message)) => message,
                    _ if !batch.is_empty() => break,
                    _ => {
                        let denied = self.connection.denied(&subject, started);
                        return Err(denied.unwrap_or_else(|| unreachable(&subject, "timed out")));
                    }
                };
            match message.status {
                None => {}
                Some(StatusCode::NOT_FOUND | StatusCode::TIMEOUT) => break,
                Some(_) if !batch.is_empty() => break,
                Some(status) => {
                    let description = message.description.unwrap_or_default();
                    return Err(unreachable(&subject, format!("{status} {description}")));
                }
            }
            let message = jetstream::Message {
                message,
                context: context.clone(),
            };
            let info = message.info().map_err(|e| unreachable("replay", e))?;
            consumer.delivered += 1;
            if info.consumer_sequence != consumer.delivered {
                return Err(unreachable("replay", "a delivery was lost"));
            }
            // A lagging replica may start below the requested sequence.
            if info.stream_sequence > self.next {
                batch.push((info.stream_sequence - 1, message.message));
            }
        }
        Ok(batch)
    }
}
