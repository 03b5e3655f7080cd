//! Runs a *replay*, which reads a partition of the intake log back during recovery, on a thread of its own. The *head*
//! is the position at which the replay ends. A head is *confirmed* if the caller has found it by publishing a probe
//! record. Otherwise it is the end that a broker has reported.
//!
//! Invariants:
//!
//! - The consumer never joins a group and never commits offsets.
//! - It starts at the requested position or fails. It never skips ahead silently.
//! - It reads up to the requested head, even if a broker reports an earlier end. A newly elected
//!   leader may not know yet what was confirmed.
//!
//! If no record arrives, the replay continues with smaller fetches; see `fetch_size`. If that does not
//! help, it fails, and the caller resumes it from its position.
//!
//! A Kafka consumer reads the records, and the replay passes them to its caller in *chunks* through a bounded channel,
//! the `Feed`. The node keeps its own offset in the WAL, so Kafka need not store one. A skipped record could be an
//! acknowledged hook that recovery would then lose.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ankusa_intake::Chunker;
use ankusa_intake::log::{AskError, Bounds, ReplayRequest};
use ankusa_intake::{Asked, Feed, wait_for};
use bytes::Bytes;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::types::RDKafkaErrorCode;
use rdkafka::{Offset, TopicPartitionList};

use super::admin::consumer_error;
use super::fetch_size::{Change, FetchSize, Progress};
use super::settings::KafkaSettings;
use super::{headers, token};

/// A topic counts as missing only after brokers have reported that for this long.
const MISSING_MAX: Duration = Duration::from_secs(5);

/// How long to wait before checking an end of partition that is below an unconfirmed head.
const END_WAIT: Duration = Duration::from_secs(2);

/// A replay fails if one consumer reads no record for this long.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The interval at which the OAUTHBEARER token is read again.
const TOKEN_EVERY: Duration = Duration::from_secs(5);
const POLL_WAIT: Duration = Duration::from_millis(200);

/// The state of checking an end of partition that a broker reported below the head.
enum End {
    /// No end was reported since the last record.
    Ahead,
    /// An end was reported below a confirmed head, so more records will follow.
    Premature,
    /// An end was reported at this time.
    Reported(Instant),
    /// The head was checked again, and the remaining positions are being read once more.
    Read,
}

/// Runs a replay and sends its chunks, or its error, to `feed`.
pub(super) fn read_back(
    settings: &Arc<KafkaSettings>,
    request: ReplayRequest,
    bounds: Asked<Bounds>,
    feed: &mut Feed,
) {
    if let Err(error) = read(settings, request, bounds, feed) {
        feed.send(Err(error));
    }
}

fn read(
    settings: &KafkaSettings,
    request: ReplayRequest,
    bounds: Asked<Bounds>,
    feed: &mut Feed,
) -> Result<(), AskError> {
    let mut bounds = wait_for(bounds)?;
    bounds.head = request.below.unwrap_or(bounds.head);
    let start = bounds.start(request.from)?;
    let mut reader = Reader {
        settings,
        partition: request.partition as i32,
        bounds,
        is_head_confirmed: request.below.is_some(),
        start,
        next: start,
        fetch_size: FetchSize::new(settings.compression.fetch_bytes(settings.memory_bytes)),
        silent_since: Instant::now(),
        last_error: None,
        missing_since: None,
        end: End::Ahead,
    };
    let mut chunker = Chunker::new(request);
    if start >= bounds.head {
        feed.send(Ok(chunker.finish(bounds.head)));
        return Ok(());
    }
    loop {
        // The size of its fetches is fixed when a consumer is created.
        let consumer = reader.open()?;
        match reader.consume(&consumer, &mut chunker, feed)? {
            Stop::Resized => {}
            Stop::Abandoned => return Ok(()),
            Stop::AtHead => {
                feed.send(Ok(chunker.finish(bounds.head)));
                return Ok(());
            }
        }
    }
}

/// Why a consumer has stopped without an error.
enum Stop {
    AtHead,
    /// The replay continues with another size of fetches.
    Resized,
    /// Nobody receives the chunks any more.
    Abandoned,
}

/// The progress of one replay.
struct Reader<'a> {
    settings: &'a KafkaSettings,
    partition: i32,
    bounds: Bounds,
    is_head_confirmed: bool,
    start: u64,
    /// The position after the last record that was read.
    next: u64,
    fetch_size: FetchSize,
    /// Since when the reader has been waiting for a record.
    silent_since: Instant,
    last_error: Option<String>,
    /// The topic existed a moment ago. A broker may not know it yet, so it is not reported as missing
    /// at once.
    missing_since: Option<Instant>,
    end: End,
}

impl Reader<'_> {
    /// Creates a consumer that starts at the next position.
    fn open(&self) -> Result<BaseConsumer, AskError> {
        let config = self.settings.consumer(self.fetch_size.bytes());
        let consumer = config.create().map_err(|error| self.explain(&error))?;
        self.seek(&consumer)?;
        Ok(consumer)
    }

    fn seek(&self, consumer: &BaseConsumer) -> Result<(), AskError> {
        let offset = Offset::Offset(self.next as i64);
        let mut assignment = TopicPartitionList::new();
        assignment
            .add_partition_offset(&self.settings.topic, self.partition, offset)
            .and_then(|()| consumer.assign(&assignment))
            .map_err(|error| self.explain(&error))
    }

    fn explain(&self, error: &KafkaError) -> AskError {
        consumer_error(error, &self.settings.topic)
    }

    /// Sends every full chunk to `feed`. The last chunk stays in `chunker`.
    fn consume(
        &mut self,
        consumer: &BaseConsumer,
        chunker: &mut Chunker,
        feed: &mut Feed,
    ) -> Result<Stop, AskError> {
        let opened = Instant::now();
        self.silent_since = opened;
        let mut token_given: Option<Instant> = None;
        while feed.is_read() {
            if token_given.is_none_or(|at| at.elapsed() > TOKEN_EVERY) {
                token::give_to_client(consumer.client(), self.settings);
                token_given = Some(Instant::now());
            }
            let position = self.next;
            let stop = match consumer.poll(POLL_WAIT) {
                None => None,
                Some(Ok(message)) => self.on_record(&message, chunker, feed),
                Some(Err(KafkaError::PartitionEOF(_))) => self.on_end(),
                Some(Err(error)) => self.on_error(&error).map(|()| None)?,
            };
            if let Some(stop) = stop {
                return Ok(stop);
            }
            self.check_end(consumer)?;
            let now = Instant::now();
            let progress = Progress {
                age: now - opened,
                silence: now - self.silent_since,
                has_record: self.next > position,
            };
            if self.resize(progress) {
                return Ok(Stop::Resized);
            }
            if progress.silence > SILENCE_MAX {
                return Err(self.timeout());
            }
        }
        Ok(Stop::Abandoned)
    }

    /// Returns whether the size of the fetches has changed.
    fn resize(&mut self, progress: Progress) -> bool {
        // A broker that reports an end has answered the fetch, so its size is not the cause.
        if !matches!(self.end, End::Ahead) {
            return false;
        }
        let change = self.fetch_size.adjust(progress);
        if change == Some(Change::Smaller) {
            tracing::info!(
                partition = self.partition,
                offset = self.next,
                fetch_bytes = self.fetch_size.bytes(),
                "waiting for records of the intake log; retrying with smaller fetches"
            );
        }
        change.is_some()
    }

    fn on_record(
        &mut self,
        message: &BorrowedMessage<'_>,
        chunker: &mut Chunker,
        feed: &mut Feed,
    ) -> Option<Stop> {
        let position = u64::try_from(message.offset()).unwrap_or(0);
        self.next = position + 1;
        self.last_error = None;
        self.missing_since = None;
        self.end = End::Ahead;
        let value = message.payload().map(Bytes::copy_from_slice);
        let is_full = chunker.add(position, headers::of(message), value);
        if self.next >= self.bounds.head {
            return Some(Stop::AtHead);
        }
        if is_full && !feed.send(Ok(chunker.take())) {
            return Some(Stop::Abandoned);
        }
        // Time spent waiting for the receiver does not count towards the timeout.
        self.silent_since = Instant::now();
        None
    }

    /// Handles an end of partition below the head.
    fn on_end(&mut self) -> Option<Stop> {
        match self.end {
            // IMPORTANT: a confirmed head guarantees more records, so keep waiting.
            _ if self.is_head_confirmed => {
                self.end = End::Premature;
                self.note_end_at(self.next);
            }
            End::Read => return Some(Stop::AtHead),
            End::Ahead | End::Premature | End::Reported(_) => {
                self.end = End::Reported(Instant::now())
            }
        }
        None
    }

    fn note_end_at(&mut self, end: u64) {
        self.last_error = Some(format!("{} ends at {end} for now", self.settings.topic));
    }

    /// Returns an error if the replay cannot continue. Otherwise the consumer keeps trying.
    fn on_error(&mut self, error: &KafkaError) -> Result<(), AskError> {
        match error.rdkafka_error_code() {
            Some(RDKafkaErrorCode::AutoOffsetReset | RDKafkaErrorCode::OffsetOutOfRange) => {
                return Err(AskError::Truncated {
                    wanted: self.start,
                    earliest: self.bounds.earliest,
                });
            }
            // The client looks for a group coordinator anyway. Reading from a position needs
            // none, so the node needs no group permission.
            Some(RDKafkaErrorCode::GroupAuthorizationFailed) => {}
            // IMPORTANT: do not continue. The client has lost its place in the batch and could
            // resume at any position.
            Some(RDKafkaErrorCode::BadMessage | RDKafkaErrorCode::BadCompression) => {
                return Err(AskError::Unreachable(format!(
                    "{}, partition {}: a record at or soon after offset {} is corrupt on the \
                     leader; make another replica the leader",
                    self.settings.topic, self.partition, self.next
                )));
            }
            _ => match self.explain(error) {
                AskError::Unreachable(text) => self.last_error = Some(text),
                AskError::NotFound(text) => {
                    let since = *self.missing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() > MISSING_MAX {
                        return Err(AskError::NotFound(text));
                    }
                    self.last_error = Some(format!("{text} does not exist"));
                }
                other => return Err(other),
            },
        }
        Ok(())
    }

    /// Checks an end that was reported below an unconfirmed head. It may be the real end of the data, because
    /// transaction markers take positions too. If the broker still reports the head, the remaining positions are read
    /// once more, as they may have become readable meanwhile.
    fn check_end(&mut self, consumer: &BaseConsumer) -> Result<(), AskError> {
        if !matches!(self.end, End::Reported(at) if at.elapsed() > END_WAIT) {
            return Ok(());
        }
        let watermarks = consumer.fetch_watermarks(&self.settings.topic, self.partition, END_WAIT);
        match watermarks.map(|(_, head)| u64::try_from(head).unwrap_or(0)) {
            Ok(head) if head >= self.bounds.head => {
                self.seek(consumer)?;
                self.end = End::Read;
            }
            Ok(head) => self.note_end_at(head),
            Err(error) => self.last_error = Some(error.to_string()),
        }
        Ok(())
    }

    fn timeout(&mut self) -> AskError {
        AskError::Unreachable(self.last_error.take().unwrap_or_else(|| {
            format!(
                "{}, partition {}: a fetch of {} KiB at offset {} returns no record; check the \
                 link to the leader, its consumer quota and, with tiered storage, its \
                 remote.fetch.max.wait.ms",
                self.settings.topic,
                self.partition,
                self.fetch_size.bytes() >> 10,
                self.next
            )
        }))
    }
}
