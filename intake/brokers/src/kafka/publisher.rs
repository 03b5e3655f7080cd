//! One core's *publisher*, its producer for the node's partition of the intake log. It has its own librdkafka client,
//! which wakes the core directly without a polling thread.
//!
//! An *attempt* is one publish of one record. Each gets exactly one result by its deadline, and only a late
//! confirmation can follow a timeout. The publisher never retries, because the node publishes a failed record again
//! itself. A *report* is the client's result for a record, and an *answer* is the result that the caller gets, which
//! can also be a timeout. A record passes through these components:
//!
//! 1. [`ClientRotation`] keeps its payload until the client reports on it.
//! 2. [`NextRequest`] holds it back until the previous request has its result.
//! 3. [`ClientHealth`] notes its report, and decides whether the client must be replaced.
//!
//! Runs on its core. Blocking work goes to two background threads: the *keeper* refreshes metadata and tokens and
//! replaces clients, and the *flusher* makes the client send a batch at once. Each component has its own `RefCell`,
//! because sending borrows the first two together, and needs the third if the client refuses a record.

mod health;
mod next_request;
mod quota;
mod rotation;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::task::{Context, Poll};

use ankusa_intake::attempts::Key;
use ankusa_intake::log::{Answer, Class, Failure, Outgoing, Publisher, Readiness};
use ankusa_intake::record::sinks::SinksOf;
use ankusa_intake::record::{HEADERS, HeaderRoom, OVERHEAD_BYTES_MAX};
use atomic_waker::AtomicWaker;
use bytes::Bytes;

use self::health::{ClientHealth, LogState};
use self::next_request::NextRequest;
use self::quota::QuotaDelay;
pub(super) use self::rotation::HELD_RECORDS_MAX;
use self::rotation::{ClientRotation, Refused};
use super::batch::Waiting;
use super::codes::{INVALID_TIMESTAMP, failure_of};
use super::flusher::Flusher;
use super::keeper::BlockingJob;
use super::raw::{ClientEvent, RawClient, Report};
use super::settings::KafkaSettings;
use crate::compression::Compression;

/// During a stall or failures, metadata is refreshed at this interval to find a new leader. A *stall* is a wait in
/// which the leader has confirmed nothing for much longer than a request usually takes.
const METADATA_INTERVAL_US: u64 = 100_000;
/// The minimum interval between log messages about a wrong clock.
const CLOCK_WARNING_INTERVAL_US: u64 = 60_000_000;

const FULL: Failure = Failure {
    class: Class::Unavailable,
    reason: "queue full",
};

/// The state that a publisher shares with the log's background threads.
pub(super) struct Shared {
    pub(super) core: u16,
    pub(super) jobs: SyncSender<BlockingJob>,
    pub(super) ready: Arc<AtomicU8>,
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
    record_bytes_max: usize,
    compression: Compression,
    clients: RefCell<ClientRotation>,
    next_request: RefCell<NextRequest>,
    health: RefCell<ClientHealth>,
    /// Reports timeouts as throttling while a broker quota delays the requests.
    quota: RefCell<QuotaDelay>,
    flusher: Flusher,
    /// The time of the last publish or tick. `poll_answers` uses it, because its caller passes no time.
    now_us: Cell<u64>,
    /// The failures of records that no client has accepted. The next poll returns them.
    refused: RefCell<Vec<Answer>>,
    /// The known *head* of the partition, the position of its next record. A confirmation without an offset never moves
    /// it.
    head: Cell<u64>,
    /// When metadata was last requested, or 0 if never.
    metadata_requested_us: Cell<u64>,
    /// The keeper clears this when that request has ended.
    is_metadata_pending: Arc<AtomicBool>,
    /// A record was rejected for its timestamp since the last tick.
    clock_is_off: Cell<bool>,
    clock_warned_us: Cell<Option<u64>>,
    /// The client needs a new OAUTHBEARER token. Each tick tries to pass that request to the keeper.
    wants_token: Cell<bool>,
}

impl KafkaPublisher {
    pub(super) fn new(
        shared: Shared,
        client: RawClient,
        partition: u32,
        settings: &KafkaSettings,
    ) -> std::io::Result<KafkaPublisher> {
        let generation = shared.files_changed.load(Ordering::Acquire);
        Ok(KafkaPublisher {
            flusher: Flusher::start(Arc::clone(&shared.wake))?,
            partition: i32::try_from(partition).unwrap_or(i32::MAX),
            node: Bytes::copy_from_slice(settings.node.as_bytes()),
            record_bytes_max: settings.max_record_bytes as usize,
            compression: settings.compression,
            clients: RefCell::new(ClientRotation::new(client, shared.jobs.clone())),
            next_request: RefCell::new(NextRequest::new(settings)),
            health: RefCell::new(ClientHealth::new(generation)),
            quota: RefCell::default(),
            now_us: Cell::new(0),
            refused: RefCell::default(),
            head: Cell::new(0),
            metadata_requested_us: Cell::new(0),
            is_metadata_pending: Arc::default(),
            clock_is_off: Cell::new(false),
            clock_warned_us: Cell::new(None),
            wants_token: Cell::new(false),
            shared,
        })
    }

    /// How often the client was replaced by a new one.
    pub fn rebuilds(&self) -> u64 {
        self.clients.borrow().switches()
    }

    fn refuse(&self, answer: Answer) {
        self.refused.borrow_mut().push(answer);
        self.shared.wake.wake();
    }

    fn send_if_due(&self) {
        let is_flushing = || self.flusher.poll_busy();
        let is_due = (self.next_request.borrow()).is_due(is_flushing, self.now_us.get());
        if is_due {
            self.send();
        }
    }

    /// Passes the waiting records to the client.
    fn send(&self) {
        let mut room = HeaderRoom::default();
        let mut padding = Vec::new();
        let produce = |record: Waiting<'_>| {
            let bytes = OVERHEAD_BYTES_MAX + record.sinks.len() + record.value_bytes;
            // With zstd, random padding limits how far a record can shrink, and so how much memory a fetch takes when
            // recovery decompresses it.
            let padding_bytes = self.compression.padding_bytes(bytes, self.record_bytes_max);
            padding.resize(padding_bytes, 0);
            fastrand::fill(&mut padding);
            let mut headers = [record.sinks; HEADERS + 2];
            headers[..HEADERS].copy_from_slice(&record.head.headers(&mut room));
            headers[HEADERS + 1] = &padding;
            let queued = (self.clients.borrow_mut()).produce(
                record.key,
                self.partition,
                &self.node,
                &headers,
            );
            queued.map_err(|refused| self.on_refused(refused)).is_ok()
        };
        let now_us = self.now_us.get();
        let has_sent = (self.next_request.borrow_mut()).send(&self.node, now_us, produce);
        if has_sent {
            self.flusher.flush(self.clients.borrow().client());
        }
    }

    fn on_refused(&self, refused: Refused) {
        if let Some(answer) = refused.answer {
            self.refuse(answer);
        }
        let now_us = self.now_us.get();
        self.health.borrow_mut().note_refusal(refused.code, now_us);
        // The client treats a denied or missing topic as such until it refreshes its metadata.
        self.request_metadata(now_us);
    }

    /// Handles a report of the current client.
    fn on_report(&self, report: &Report) {
        self.health.borrow_mut().note_report(report.code);
        if report.code == INVALID_TIMESTAMP {
            self.clock_is_off.set(true);
        }
        let mut next_request = self.next_request.borrow_mut();
        next_request.reported(Key(report.opaque), report.code == 0, self.now_us.get());
    }

    fn on_event(&self, event: ClientEvent) {
        match event {
            ClientEvent::Error(code) => {
                self.health.borrow_mut().note_error(code);
                tracing::debug!(reason = failure_of(code).reason, "the Kafka client reports");
            }
            ClientEvent::WantsToken => self.wants_token.set(true),
        }
    }

    /// Returns the result of a report to the caller, and raises the known head past a confirmed record.
    fn on_answer(&self, answer: Option<Answer>, out: &mut Vec<Answer>) {
        if let Some(Answer::Confirmed { confirm, .. }) = &answer
            && let Some(position) = confirm.position
        {
            self.note_head(position + 1);
        }
        out.extend(answer);
    }

    /// Fails the current client's attempts whose deadline has passed. Returns whether there were any.
    fn expire(&self, now_us: u64, out: &mut Vec<Answer>) -> bool {
        let before = out.len();
        let mut clients = self.clients.borrow_mut();
        clients.expire(now_us, out);
        let delay_ms = clients.client().take_throttle_ms();
        if delay_ms > 0 {
            (self.shared.throttle_ms).fetch_max(delay_ms, Ordering::Relaxed);
        }
        let mut quota = self.quota.borrow_mut();
        quota.tick(delay_ms, now_us);
        quota.reclassify(&mut out[before..]);
        out.len() > before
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

    /// Asks the keeper to refresh the topic's metadata, with at most one request outstanding. The client
    /// alone can take seconds to notice that the partition has another leader.
    fn request_metadata(&self, now_us: u64) {
        let last_us = self.metadata_requested_us.get();
        let is_early = last_us != 0 && now_us.saturating_sub(last_us) < METADATA_INTERVAL_US;
        if is_early || self.is_metadata_pending.swap(true, Ordering::AcqRel) {
            return;
        }
        self.metadata_requested_us.set(now_us);
        let job = BlockingJob::RefreshMetadata {
            client: self.clients.borrow().client(),
            is_pending: Arc::clone(&self.is_metadata_pending),
        };
        if self.shared.jobs.try_send(job).is_err() {
            self.is_metadata_pending.store(false, Ordering::Release);
        }
    }

    /// Asks the keeper for a new token if the client needs one, because reading the token file
    /// blocks.
    fn request_token(&self) {
        if self.wants_token.get() {
            let job = BlockingJob::RefreshToken(self.clients.borrow().client());
            self.wants_token
                .set(self.shared.jobs.try_send(job).is_err());
        }
    }

    /// Asks the keeper for a new client if the current one is broken or outdated.
    fn request_client(&self, now_us: u64) {
        let log = LogState {
            generation: self.shared.files_changed.load(Ordering::Acquire),
            has_leader: self.shared.ready.load(Ordering::Acquire) == Readiness::Up as u8,
        };
        let mut health = self.health.borrow_mut();
        if let Some(reason) = health.wants_replacement(log, now_us)
            && (self.clients.borrow()).request_client(self.shared.core, &self.shared.wake)
        {
            health.requested(reason, log, now_us);
        }
    }

    fn switch_to(&self, client: RawClient, out: &mut Vec<Answer>) {
        // The payloads of the old client's attempts are freed only by its reports, so it must get all waiting records.
        self.send();
        self.next_request.borrow_mut().client_switched();
        let reason = self.health.borrow_mut().replaced();
        self.clients.borrow_mut().switch(client, reason, out);
        // IMPORTANT: poll the new client now. Its queue wakes the task only when it stops being empty:
        //
        // 1. The keeper creates the client, which queues a request for a token and wakes the task.
        // 2. The task polls, but only the old client.
        // 3. The clients switch here. The new queue is not empty, so no later report wakes the task.
        self.shared.wake.wake();
    }
}

impl Publisher for KafkaPublisher {
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        now_us: u64,
        deadline_us: u64,
    ) {
        self.now_us.set(now_us);
        for record in records {
            let key =
                (self.clients.borrow_mut()).add(&record, self.head.get(), now_us, deadline_us);
            match key {
                Some(key) => self.next_request.borrow_mut().push(key, &record, sinks),
                None => self.refuse(Answer::Failed {
                    token: record.token,
                    failure: FULL,
                }),
            }
        }
        self.send_if_due();
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        // IMPORTANT: register the waker before draining. The library wakes the task only when its
        // queue stops being empty, so a report that arrived between the two steps would wake nobody.
        self.shared.wake.register(cx.waker());
        let before = out.len();
        out.append(&mut self.refused.borrow_mut());
        let on_report = |report: &Report, answer| {
            self.on_report(report);
            self.on_answer(answer, out);
        };
        let mut has_more =
            (self.clients.borrow_mut()).drain(on_report, |event| self.on_event(event));
        self.send_if_due();
        has_more |=
            (self.clients.borrow_mut()).drain_previous(|answer| self.on_answer(answer, out));
        self.quota.borrow().reclassify(&mut out[before..]);
        if has_more {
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
        let oldest_us = self.clients.borrow().oldest_open_us();
        let has_timeouts = self.expire(now_us, out);
        let has_failed = self.health.borrow_mut().tick(has_timeouts, now_us);
        let has_stalled = |since_us| self.next_request.borrow().has_stalled(since_us, now_us);
        if has_failed || oldest_us.is_some_and(has_stalled) {
            self.request_metadata(now_us);
        }
        self.warn_of_clock(now_us);
        self.request_token();
        self.clients.borrow_mut().close_drained(now_us, out);
        let new_client = self.clients.borrow().take_new_client();
        match new_client {
            Some(client) => self.switch_to(client, out),
            None => self.request_client(now_us),
        }
    }

    fn outstanding(&self) -> (usize, usize) {
        self.clients.borrow().held()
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
        // Only a report frees a payload, so the client must get all waiting records before it is closed.
        self.send();
    }
}

#[cfg(test)]
mod replacement_tests;
#[cfg(test)]
mod tests;
