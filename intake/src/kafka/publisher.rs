//! One core's publisher for a Kafka partition. It has its own client, which wakes the core directly
//! without a polling thread.
//!
//! It keeps the invariants of [`crate::log::Publisher`] and never retries. A payload is kept until
//! the client reports on it, even after its deadline or the client's replacement. The number and
//! size of kept payloads are limited. A confirmation without an offset never moves the known head.
//!
//! An attempt starts, with its deadline, when the record is published. The record then waits in a
//! [`Batch`] until [`batch::is_due`].
//!
//! Runs on its core, and passes blocking work to the keeper and flusher threads.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::task::{Context, Poll};

use atomic_waker::AtomicWaker;
use bytes::Bytes;

use super::batch::{self, Batch, Previous};
use super::codes::{INVALID_TIMESTAMP, failure_of};
use super::flusher::Flusher;
use super::keeper::{BlockingJob, Replacement, RetiredClient};
use super::raw::{ClientEvent, FATAL, RawClient, Report};
use super::settings::ClientSettings;
use super::stall::StallClock;
use crate::attempts::{Attempts, DEADLINE, Key};
use crate::compression::Compression;
use crate::log::{Answer, Class, Failure, Outgoing, Publisher, Readiness};
use crate::record::sinks::SinksOf;
use crate::record::{HEADERS, HeaderRoom, OVERHEAD_BYTES_MAX, RecordHead};

/// Limits on the attempts of one core, in its batch and its client together.
pub(super) const HELD_RECORDS_MAX: usize = 50_000;
const HELD_BYTES_MAX: usize = 256 << 20;
/// Results taken per poll, so that other tasks get the core.
const DRAIN_MAX: usize = 1024;
/// During a stall or failures, metadata is refreshed at this interval to find a new leader.
const METADATA_INTERVAL_US: u64 = 100_000;
/// The client is replaced if it has only failures for this long although the partition has a
/// leader.
const REBUILD_US: u64 = 60_000_000;

/// A run of failures ends if there is no further failure for this long.
const RECENT_US: u64 = 10_000_000;

/// The minimum interval between log messages about a wrong clock.
const CLOCK_WARNING_INTERVAL_US: u64 = 60_000_000;

/// Requests that queued behind a quota delay may still time out this long after it.
const THROTTLE_AFTERMATH_US: u64 = 3_000_000;

const THROTTLED: Failure = Failure {
    class: Class::Throttled {
        retry_after_ms: None,
    },
    reason: "a timeout caused by a broker quota",
};
const FULL: Failure = Failure {
    class: Class::Unavailable,
    reason: "queue full",
};
const REPLACED: Failure = Failure {
    class: Class::Unavailable,
    reason: "the client was replaced",
};

/// The state that a publisher shares with the log's background threads.
pub(super) struct Shared {
    pub(super) core: u16,
    pub(super) jobs: SyncSender<BlockingJob>,
    pub(super) ready: Arc<std::sync::atomic::AtomicU8>,
    /// Incremented when clients must be replaced, for example because a certificate file changed.
    pub(super) files_changed: Arc<AtomicU64>,
    /// See [`super::KafkaLog::take_throttle_ms`].
    pub(super) throttle_ms: Arc<AtomicU32>,
    pub(super) wake: Arc<AtomicWaker>,
}

/// See [`super::KafkaLog::publisher`].
pub struct KafkaPublisher {
    shared: Shared,
    partition: i32,
    node: Bytes,
    client: RefCell<Option<Arc<RawClient>>>,
    attempts: RefCell<Attempts>,
    /// The attempts that the client does not have yet.
    batch: RefCell<Batch>,
    request_bytes: usize,
    record_bytes_max: usize,
    compression: Compression,
    stall: RefCell<StallClock>,
    flusher: Flusher,
    /// The last record of the previous batch, until the client reports on it.
    in_flight: Cell<Option<Key>>,
    /// When the previous batch went to the client.
    sent_us: Cell<u64>,
    /// The time of the last publish or tick. A poll has no time of its own.
    now_us: Cell<u64>,
    /// The previous client, kept while its attempts may still be confirmed.
    draining: RefCell<Option<RetiredClient>>,
    refused: RefCell<Vec<(u64, Failure)>>,
    head: Cell<u64>,
    metadata_requested_us: Cell<u64>,
    is_metadata_pending: Arc<AtomicBool>,
    failing_since_us: Cell<Option<u64>>,
    failed_last_us: Cell<u64>,
    /// The client has reported a failure since the last tick.
    failed: Cell<bool>,
    fatal: Cell<bool>,
    /// The replacement was requested because the current client is broken.
    is_broken: Cell<bool>,
    /// A record was rejected for its timestamp since the last tick.
    clock_is_off: Cell<bool>,
    clock_warned_us: Cell<Option<u64>>,
    /// The client needs a token. Each tick tries to pass that request to the keeper.
    wants_token: Cell<bool>,
    files_seen: Cell<u64>,
    replacement: Replacement,
    rebuilds: Cell<u64>,
    /// While set, timeouts are attributed to a broker quota.
    throttled_until_us: Cell<Option<u64>>,
}

impl KafkaPublisher {
    pub(super) fn new(
        shared: Shared,
        client: RawClient,
        partition: u32,
        settings: &ClientSettings,
    ) -> std::io::Result<KafkaPublisher> {
        Ok(KafkaPublisher {
            flusher: Flusher::start(Arc::clone(&shared.wake))?,
            files_seen: Cell::new(shared.files_changed.load(Ordering::Acquire)),
            shared,
            partition: i32::try_from(partition).unwrap_or(i32::MAX),
            node: Bytes::copy_from_slice(settings.node.as_bytes()),
            client: RefCell::new(Some(Arc::new(client))),
            attempts: RefCell::default(),
            batch: RefCell::default(),
            request_bytes: settings.batch_bytes() as usize,
            record_bytes_max: settings.max_record_bytes as usize,
            compression: settings.compression,
            stall: RefCell::new(StallClock::new(settings.publish_timeout_ms)),
            in_flight: Cell::new(None),
            sent_us: Cell::new(0),
            now_us: Cell::new(0),
            draining: RefCell::default(),
            refused: RefCell::default(),
            head: Cell::new(0),
            metadata_requested_us: Cell::new(0),
            is_metadata_pending: Arc::new(AtomicBool::new(false)),
            failing_since_us: Cell::new(None),
            failed_last_us: Cell::new(0),
            failed: Cell::new(false),
            fatal: Cell::new(false),
            is_broken: Cell::new(false),
            clock_is_off: Cell::new(false),
            clock_warned_us: Cell::new(None),
            wants_token: Cell::new(false),
            replacement: Replacement::default(),
            rebuilds: Cell::new(0),
            throttled_until_us: Cell::new(None),
        })
    }

    /// How often the client was replaced by a new one.
    pub fn rebuilds(&self) -> u64 {
        self.rebuilds.get()
    }

    fn refuse(&self, token: u64, failure: Failure) {
        self.refused.borrow_mut().push((token, failure));
        self.shared.wake.wake();
    }

    fn has_stalled(&self, since_us: u64) -> bool {
        self.stall.borrow().has_stalled(since_us, self.now_us.get())
    }

    fn send_if_due(&self) {
        if self.batch.borrow().is_empty() {
            return;
        }
        let is_busy = self.in_flight.get().is_some() || self.flusher.poll_busy();
        let previous = match is_busy {
            false => Previous::Finished,
            true if self.has_stalled(self.sent_us.get()) => Previous::Stalled,
            true => Previous::InFlight,
        };
        let size = self.batch.borrow().size();
        if batch::is_due(size, previous, self.request_bytes) {
            self.send();
        }
    }

    /// Passes the batch to the client.
    ///
    /// IMPORTANT: call this before `attempts` moves into a [`RetiredClient`], which expects a report for
    /// each of them.
    fn send(&self) {
        let Some(client) = self.client.borrow().clone() else {
            return;
        };
        let (mut room, mut last) = (HeaderRoom::default(), None);
        let mut padding = Vec::new();
        let produce = |key: Key, head: RecordHead<'_>, sinks: &[u8], value: &[u8]| {
            let bytes = OVERHEAD_BYTES_MAX + sinks.len() + value.len();
            padding.resize(
                self.compression.padding_bytes(bytes, self.record_bytes_max),
                0,
            );
            fastrand::fill(&mut padding);
            let mut headers = [sinks; HEADERS + 2];
            headers[..HEADERS].copy_from_slice(&head.headers(&mut room));
            headers[HEADERS + 1] = &padding;
            #[expect(unsafe_code, reason = "the payload is not copied")]
            // SAFETY: `attempts` shares the payload, and keeps it until the report for `key` is
            // drained and settled. If the client is retired first, `attempts` moves with it into a
            // `RetiredClient`, which waits for the reports. `Bytes` never moves or changes its data.
            let queued =
                unsafe { client.produce(self.partition, &self.node, &headers, value, key.0) };
            match queued {
                Ok(()) => last = Some(key),
                Err(code) => self.fail_unqueued(key, code),
            }
        };
        self.batch.borrow_mut().drain(&self.node, produce);
        if let Some(key) = last {
            self.stall.borrow_mut().sent(key, self.now_us.get());
            self.in_flight.set(last);
            self.sent_us.set(self.now_us.get());
            self.flusher.flush(&client);
        }
    }

    /// Fails an attempt that the client did not accept, unless it has already timed out.
    fn fail_unqueued(&self, key: Key, code: i32) {
        let answer = (self.attempts.borrow_mut()).settle(key, Err(failure_of(code)));
        if let Some(Answer::Failed { token, failure }) = answer {
            self.refuse(token, failure);
        }
        self.fatal.set(self.fatal.get() || code == FATAL);
        self.note_failure(self.now_us.get());
        // The client treats a denied or missing topic as such until it refreshes its metadata.
        self.request_metadata(self.now_us.get());
    }

    /// Tracks the quota delays that the brokers report.
    fn note_throttle(&self, now_us: u64) {
        let ms = self
            .client
            .borrow()
            .as_ref()
            .map_or(0, |c| c.take_throttle_ms());
        let mut until_us = self.throttled_until_us.get().filter(|at| *at > now_us);
        if ms > 0 {
            self.shared.throttle_ms.fetch_max(ms, Ordering::Relaxed);
            until_us = until_us.max(Some(now_us + u64::from(ms) * 1000 + THROTTLE_AFTERMATH_US));
        }
        self.throttled_until_us.set(until_us);
    }

    /// Reclassifies client-side timeouts during a quota delay. A broker enforces a quota by not
    /// reading requests, so there is no error code for it.
    fn mark_throttled(&self, answers: &mut [Answer]) {
        if self.throttled_until_us.get().is_none() {
            return;
        }
        for answer in answers {
            if let Answer::Failed { failure, .. } = answer
                && (*failure == DEADLINE
                    || matches!(
                        failure.reason,
                        "_TIMED_OUT" | "_TIMED_OUT_QUEUE" | "_MSG_TIMED_OUT"
                    ))
            {
                *failure = THROTTLED;
            }
        }
    }

    fn note_failure(&self, now_us: u64) {
        let since_last_us = now_us.saturating_sub(self.failed_last_us.replace(now_us));
        if since_last_us >= RECENT_US || self.failing_since_us.get().is_none() {
            self.failing_since_us.set(Some(now_us));
        }
    }

    /// Settles the attempt of a delivery report, and raises the known head past a confirmed record.
    fn settled(&self, attempts: &mut Attempts, report: &Report) -> Option<Answer> {
        let outcome = match report.code {
            0 => Ok(report.position),
            code => Err(failure_of(code)),
        };
        let answer = attempts.settle(Key(report.opaque), outcome);
        if let Some(Answer::Confirmed { confirm, .. }) = &answer
            && let Some(at) = confirm.position
        {
            self.head.set(self.head.get().max(at + 1));
        }
        answer
    }

    /// Closes the previous client once all its attempts have a result.
    fn close_drained(&self, now_us: u64, out: &mut Vec<Answer>) {
        let mut draining = self.draining.borrow_mut();
        if let Some(old) = &mut *draining {
            old.attempts.expire(now_us, out);
        }
        let is_done = |old: &mut RetiredClient| old.attempts.oldest_open_us().is_none();
        if let Some(old) = draining.take_if(is_done) {
            old.close(&self.shared.jobs);
        }
    }

    /// Logs that records are rejected for their timestamps. The brokers are reachable, so nothing
    /// else would explain why hooks are refused.
    fn warn_of_clock(&self, now_us: u64) {
        let is_recent = |at: u64| now_us.saturating_sub(at) < CLOCK_WARNING_INTERVAL_US;
        if self.clock_is_off.replace(false) && !self.clock_warned_us.get().is_some_and(is_recent) {
            self.clock_warned_us.set(Some(now_us));
            tracing::error!(
                reason = failure_of(INVALID_TIMESTAMP).reason,
                "the intake log refuses every record: set the clock, or the topic's \
                 message.timestamp.type to LogAppendTime"
            );
        }
    }

    /// Asks the keeper to refresh the topic's metadata, with at most one request outstanding.
    fn request_metadata(&self, now_us: u64) {
        if now_us.saturating_sub(self.metadata_requested_us.get()) < METADATA_INTERVAL_US
            && self.metadata_requested_us.get() != 0
        {
            return;
        }
        let Some(client) = self.client.borrow().clone() else {
            return;
        };
        if self.is_metadata_pending.swap(true, Ordering::AcqRel) {
            return;
        }
        self.metadata_requested_us.set(now_us);
        let is_metadata_pending = Arc::clone(&self.is_metadata_pending);
        if self
            .shared
            .jobs
            .try_send(BlockingJob::RefreshMetadata(client, is_metadata_pending))
            .is_err()
        {
            self.is_metadata_pending.store(false, Ordering::Release);
        }
    }

    /// Asks the keeper for a new token if the client needs one, because reading the token file
    /// blocks.
    fn fetch_token(&self) {
        if !self.wants_token.get() {
            return;
        }
        let Some(client) = self.client.borrow().clone() else {
            return;
        };
        let sent = self.shared.jobs.try_send(BlockingJob::RefreshToken(client));
        self.wants_token.set(sent.is_err());
    }

    /// Requests a new client if this one is broken or its files changed, and switches to it when it
    /// is ready.
    fn replace(&self, now_us: u64, out: &mut Vec<Answer>) {
        if let Some(client) = self.replacement.take() {
            self.send();
            self.in_flight.set(None);
            self.stall.borrow_mut().forget_request();
            let attempts = std::mem::take(&mut *self.attempts.borrow_mut());
            if let Some(old) = self.client.replace(Some(Arc::new(client))) {
                let old = RetiredClient {
                    client: old,
                    attempts,
                };
                // A client that only has outdated files finishes its attempts. Failing them would
                // refuse every hook in flight, and three such groups would open the breaker.
                let closing = match self.is_broken.replace(false) || self.fatal.get() {
                    true => Some(old),
                    false => self.draining.replace(Some(old)),
                };
                if let Some(mut closing) = closing {
                    closing.attempts.give_up(REPLACED, out);
                    closing.close(&self.shared.jobs);
                }
            }
            self.fatal.set(false);
            self.failing_since_us.set(None);
            self.rebuilds.set(self.rebuilds.get() + 1);
            // IMPORTANT: poll the new client now. Its queue wakes the task only when it stops being
            // empty, and it may already hold events from before the switch.
            self.shared.wake.wake();
            return;
        }
        let files = self.shared.files_changed.load(Ordering::Acquire);
        let has_leader = self.shared.ready.load(Ordering::Acquire) == Readiness::Up as u8;
        let failing_us = match self.failing_since_us.get() {
            Some(since) if now_us.saturating_sub(self.failed_last_us.get()) < RECENT_US => {
                now_us.saturating_sub(since)
            }
            _ => 0,
        };
        let is_broken = self.fatal.get() || (failing_us >= REBUILD_US && has_leader);
        if (is_broken || files != self.files_seen.get())
            && self
                .replacement
                .request(&self.shared.jobs, self.shared.core, &self.shared.wake)
        {
            self.files_seen.set(files);
            self.is_broken.set(is_broken);
            // Do not replace it again before another minute of failures.
            self.failing_since_us.set(is_broken.then_some(now_us));
        }
    }
}

impl Publisher for KafkaPublisher {
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        now_us: u64,
        deadline_us: u64,
    ) {
        self.publish_with_sinks(records, &|_, _| {}, now_us, deadline_us);
    }

    fn publish_with_sinks(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        now_us: u64,
        deadline_us: u64,
    ) {
        self.now_us.set(now_us);
        for out in records {
            let mut attempts = self.attempts.borrow_mut();
            let (held, bytes) = attempts.held();
            if held >= HELD_RECORDS_MAX || bytes.saturating_add(out.value.len()) > HELD_BYTES_MAX {
                self.refuse(out.token, FULL);
                continue;
            }
            let value = out.value.clone();
            let key = attempts.add(out.token, self.head.get(), now_us, deadline_us, value);
            self.batch.borrow_mut().push(key, out, sinks);
        }
        self.send_if_due();
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        // IMPORTANT: register the waker before draining. The library wakes the task only when its
        // queue goes from empty to non-empty.
        self.shared.wake.register(cx.waker());
        let before = out.len();
        for (token, failure) in self.refused.borrow_mut().drain(..) {
            out.push(Answer::Failed { token, failure });
        }
        let client = self.client.borrow().clone();
        let mut attempts = self.attempts.borrow_mut();
        let mut more = client.is_some_and(|client| {
            client.drain(
                DRAIN_MAX,
                |report| {
                    match report.code {
                        0 => self.failing_since_us.set(None),
                        code => {
                            self.failed.set(true);
                            self.clock_is_off
                                .set(self.clock_is_off.get() || code == INVALID_TIMESTAMP);
                            self.fatal.set(self.fatal.get() || code == FATAL);
                        }
                    }
                    let key = Key(report.opaque);
                    self.stall
                        .borrow_mut()
                        .reported(key, report.code == 0, self.now_us.get());
                    if self.in_flight.get() == Some(key) {
                        self.in_flight.set(None);
                    }
                    out.extend(self.settled(&mut attempts, &report));
                },
                |event| match event {
                    ClientEvent::Error(code) => {
                        self.fatal.set(self.fatal.get() || code == FATAL);
                        tracing::debug!(
                            reason = failure_of(code).reason,
                            "the Kafka client reports"
                        );
                    }
                    ClientEvent::WantsToken => self.wants_token.set(true),
                },
            )
        });
        drop(attempts);
        self.send_if_due();
        // Failures of the previous client do not count against the current one.
        if let Some(RetiredClient { client, attempts }) = &mut *self.draining.borrow_mut() {
            let each = |report: Report| out.extend(self.settled(attempts, &report));
            more |= client.drain(DRAIN_MAX, each, |_| ());
        }
        self.mark_throttled(&mut out[before..]);
        if more {
            cx.waker().wake_by_ref();
        }
        match out.len() > before {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    fn tick(&self, now_us: u64, out: &mut Vec<Answer>) {
        self.now_us.set(now_us);
        self.send_if_due();
        let oldest = self.attempts.borrow().oldest_open_us();
        let before = out.len();
        self.attempts.borrow_mut().expire(now_us, out);
        self.note_throttle(now_us);
        self.mark_throttled(&mut out[before..]);
        let failed = self.failed.replace(false) || out.len() > before;
        if failed {
            self.note_failure(now_us);
        }
        if failed || oldest.is_some_and(|at| self.has_stalled(at)) {
            self.request_metadata(now_us);
        }
        self.warn_of_clock(now_us);
        self.fetch_token();
        self.close_drained(now_us, out);
        self.replace(now_us, out);
    }

    fn outstanding(&self) -> (usize, usize) {
        let (records, bytes) = self.attempts.borrow().held();
        let draining = self.draining.borrow();
        let before = draining.as_ref().map_or((0, 0), |old| old.attempts.held());
        (records + before.0, bytes + before.1)
    }

    fn note_head(&self, head: u64) {
        self.head.set(self.head.get().max(head));
    }

    fn forget_head(&self) {
        self.head.set(0);
    }
}

impl Drop for KafkaPublisher {
    fn drop(&mut self) {
        self.send();
        if let Some(old) = self.draining.take() {
            old.close(&self.shared.jobs);
        }
        let attempts = std::mem::take(&mut *self.attempts.borrow_mut());
        if let Some(client) = self.client.take() {
            RetiredClient { client, attempts }.close(&self.shared.jobs);
        }
    }
}

#[cfg(test)]
mod replacement_tests;
#[cfg(test)]
mod tests;
