//! Begins, changes and ends the leases of pull sinks.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A *slice* is the limited amount of work that a
//! task does before it lets other tasks run. The *store's queue* has the records that wait for a commit
//! group, and that the index does not show yet.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get
//! its row IDs, but never its seq.
//!
//! The consumer of a *pull sink* fetches its hooks, which it calls *messages*, with a request to
//! *receive*. A message that it has received is *leased*: no other consumer gets it until the lease
//! ends. If the consumer deletes the message, the row is delivered. If the lease expires or is given
//! back, the attempt has failed, and the row is retried or becomes a dead letter.
//!
//! Invariants:
//!
//! - A leased row is not in the scheduler, so it uses none of the limits on concurrent attempts.
//! - The store has the end of the lease as the row's due time. A restart therefore does not end the
//!   lease: the dispatcher finds a row that is due later, and *resumes* its lease. A resumed lease
//!   has no attempt, so its expiry is not counted as a failure.
//!
//! A consumer may delete a message after its lease has ended, because the *receipt* that it got with
//! the message identifies the row. Runs on the shard's core.

use std::time::Duration;

use ankusa_config::sink_types::{LEASE_MAX, LEASES_MAX};
use ankusa_limits::Backoff;
use ankusa_wal::state::{RowId, RowState};
use ankusa_wal::{Envelope, Seq, ShardId, SinkNo, planted};

use super::plan::Report;
use super::record::{MadeAttempt, Subject};
use super::{Dispatch, Dispatcher, SLICE_ROWS, SWEEP_MS};
use crate::dispatch::outcome::{AttemptCause, AttemptOutcome, Attempted};
use crate::dispatch::queue::lease::{
    Grant, HandlerResponse, Lease, LeaseError, LeasedAttempt, Receipt, Settlement, Summary,
};
use crate::dispatch::queue::row_key::RowKey;
use crate::dispatch::retry::decide::{Circumstances, decide};
use crate::dispatch::retry::verdict::Verdict;
use crate::dispatch::scheduler::Start;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;
use crate::end::End;

const LEASE_MS_MAX: u64 = LEASE_MAX.as_millis() as u64;
/// How long a consumer's request waits until it can be carried out. It cannot while the store's queue
/// is short of room, or while an attempt is handing the message to a consumer.
const SETTLE_TIMEOUT_MS: u64 = 3_000;
const BUSY_PAUSES: Backoff = Backoff {
    first_ms: 1,
    max_ms: SWEEP_MS,
};
const EXPIRED: &str = "the lease expired before the consumer deleted the message";
const RETURNED: &str = "the consumer ended the lease without deleting the message";

/// A row of a pull sink. Row IDs are reused, so the seq says which hook is meant.
#[derive(Clone, Copy)]
struct Message {
    sink: SinkNo,
    row: RowId,
    seq: Seq,
}

impl<B: Backlog + 'static> Dispatch<B> {
    /// Sets the shard that receipts name. Call it before `start`.
    pub fn set_shard(&self, shard: ShardId) {
        self.inner.shard.set(shard);
    }

    /// Deletes a message of a pull sink, or changes its lease.
    pub async fn settle(&self, sink: SinkNo, request: &Settlement) -> Result<(), LeaseError> {
        // After a restart, the sink of a managed source may not be built yet.
        self.sink_state(sink);
        let inner = &self.inner;
        let began_ms = inner.now_ms();
        let mut summary = None;
        let mut pauses = 0;
        while !inner.is_stopping() {
            let Some(message) = inner.find(sink, &request.receipt) else {
                return request.without_message();
            };
            let is_offered = inner.scheduler.borrow().is_in_flight(message.row);
            let result = match request.length_ms {
                _ if is_offered || !inner.backlog.has_room() => Err(LeaseError::Busy),
                Some(length_ms) => inner.change_lease(message, length_ms, request),
                // The history needs the hook's dedupe key and size. Only the lease of a receive keeps
                // them, so without one the hook is read. The row can change while the hook is read, so
                // the loop starts again.
                None if inner.leased_attempt(message).is_none() && summary.is_none() => {
                    let bytes = inner.backlog.read(message.seq).await.ok();
                    let hook = bytes
                        .as_deref()
                        .and_then(|bytes| Envelope::parse(bytes).ok());
                    summary = Some(hook.as_ref().map(Summary::of).unwrap_or_default());
                    continue;
                }
                None => {
                    inner.delete(message, request, summary.take().unwrap_or_default());
                    Ok(())
                }
            };
            if result != Err(LeaseError::Busy) || inner.now_ms() >= began_ms + SETTLE_TIMEOUT_MS {
                inner.wake();
                return result;
            }
            pauses += 1;
            inner
                .host
                .sleep(Duration::from_millis(BUSY_PAUSES.delay_ms(pauses)))
                .await;
        }
        Err(LeaseError::Busy)
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Moves a row from the scheduler to a lease, because a consumer has received its message.
    pub(super) fn begin_lease(
        &self,
        start: Start,
        seq: Seq,
        outcome: AttemptOutcome,
        grant: Grant,
    ) {
        let message = Message {
            sink: start.sink,
            row: start.row,
            seq,
        };
        let now = self.clocks();
        // While the attempt was handing the hook to a consumer, the hook may have been erased, or a
        // reload may have changed the sink's type.
        if !self.is_due(message) || self.scheduler.borrow().demand(start.sink).is_none() {
            return self.finish(start, Some(seq), outcome, now);
        }
        let lease = Lease {
            seq,
            since_ms: now.mono_ms,
            until_ms: now.mono_ms + grant.length_ms,
            attempt: Some(LeasedAttempt {
                number: start.attempt,
                summary: grant.summary,
            }),
            _token: grant.token,
        };
        self.scheduler
            .borrow_mut()
            .let_go(start, outcome, now.mono_ms);
        self.store_due_in(message, self.attempts_of(message.row), grant.length_ms);
        self.leases
            .borrow_mut()
            .insert(message.sink, message.row, lease);
        self.wake();
    }

    /// Whether a row of a pull sink must stay out of the scheduler, because it is leased or
    /// deleted. A row that the store has as due in `left_ms` may have been leased before a restart,
    /// so it gets a lease until then.
    pub(super) fn keeps_leased(&self, row: RowId, sink: SinkNo, left_ms: u64) -> bool {
        let Some(seq) = self.backlog.seq_of(row) else {
            return false;
        };
        let mut leases = self.leases.borrow_mut();
        if leases.get(sink, row, seq).is_some() || leases.is_deleted(RowKey { seq, sink }) {
            return true;
        }
        if !(1..=LEASE_MS_MAX).contains(&left_ms) || self.scheduler.borrow().has(row) {
            return false;
        }
        let Some(lease) = self.resumed_lease(sink, seq, left_ms) else {
            return false;
        };
        leases.insert(sink, row, lease);
        true
    }

    /// Forgets the leases of rows that were finished without a delivery. If another hook has one of
    /// these row IDs by now, it keeps its lease.
    pub(super) fn forget_leases(&self, rows: &[(RowId, SinkNo)]) {
        let mut leases = self.leases.borrow_mut();
        for &(row, sink) in rows {
            if let Some(lease) = leases.remove(sink, row)
                && self.is_due(Message {
                    sink,
                    row,
                    seq: lease.seq,
                })
            {
                leases.insert(sink, row, lease);
            }
        }
    }

    /// Ends a slice of the expired leases, and of those that `sink retry` or a reload has cancelled.
    /// Returns true if more may remain.
    pub(super) fn expire_leases(&self, now_ms: u64) -> bool {
        self.leases.borrow_mut().forget_applied_deletes(|key| {
            let row = self.row_state(key.seq, key.sink);
            row.is_none_or(|(_, state)| state == RowState::Finished)
        });
        for _ in 0..SLICE_ROWS {
            let ended = self
                .backlog
                .has_room()
                .then(|| self.leases.borrow_mut().pop_ended(now_ms));
            let Some((sink, row, lease)) = ended.flatten() else {
                return false;
            };
            let message = Message {
                sink,
                row,
                seq: lease.seq,
            };
            if self.is_due(message) && !planted!(ExpiredLeaseForgotten) {
                self.fail_lease(message, lease, &without_response(EXPIRED));
            }
        }
        true
    }

    fn is_due(&self, Message { row, seq, .. }: Message) -> bool {
        self.backlog.seq_of(row) == Some(seq) && self.backlog.facts(row).is_some()
    }

    /// The waiting delivery or the dead letter that a receipt names.
    fn find(&self, sink: SinkNo, receipt: &Receipt) -> Option<Message> {
        let seq = receipt.seq;
        let (row, state) = self.row_state(seq, sink)?;
        let hook = self
            .backlog
            .with_state(|state| state.hook(state.row(row).slot))?;
        let is_open =
            state != RowState::Finished && !self.leases.borrow().is_deleted(RowKey { seq, sink });
        (is_open && hook.is_durable && receipt.is_of_hook(hook.id)).then_some(Message {
            sink,
            row,
            seq,
        })
    }

    /// The number of the attempt that has the lease. `None` if there is no lease, or a resumed one.
    fn leased_attempt(&self, Message { sink, row, seq }: Message) -> Option<u32> {
        Some(
            self.leases
                .borrow()
                .get(sink, row, seq)?
                .attempt
                .as_ref()?
                .number,
        )
    }

    fn take_lease(&self, Message { sink, row, seq }: Message) -> Option<Lease> {
        self.leases
            .borrow_mut()
            .remove(sink, row)
            .filter(|lease| lease.seq == seq)
    }

    /// Makes a lease that has no attempt, because its message was received before a restart or its
    /// first lease has expired. `None` if the sink has `LEASES_MAX` such leases already.
    fn resumed_lease(&self, sink: SinkNo, seq: Seq, length_ms: u64) -> Option<Lease> {
        let scheduler = self.scheduler.borrow();
        let now_ms = self.now_ms();
        let resumed = &scheduler.demand(sink)?.resumed;
        (resumed.count() < LEASES_MAX).then(|| Lease {
            seq,
            since_ms: now_ms,
            until_ms: now_ms + length_ms,
            attempt: None,
            _token: resumed.token(),
        })
    }

    fn delete(&self, message: Message, request: &Settlement, summary: Summary) {
        let Message { sink, row, seq } = message;
        // A consumer whose lease has ended deletes the message, while another has received it and still
        // works on it. Finishing the row would let the next hook of its ordered group overtake that
        // work, so the delete is ignored.
        if self
            .leased_attempt(message)
            .is_some_and(|n| !request.receipt.is_of_attempt(n))
            && self.has_followers(seq, sink)
        {
            return;
        }
        let lease = self.take_lease(message);
        let now = self.clocks();
        if lease.is_none() {
            self.scheduler.borrow_mut().remove(&[(row, sink)]);
        }
        let took_ms = lease
            .as_ref()
            .map_or(0, |lease| now.mono_ms - lease.since_ms);
        let attempt = lease
            .and_then(|lease| lease.attempt)
            .unwrap_or(LeasedAttempt {
                number: request.receipt.attempt,
                summary,
            });
        let response = request.response.as_ref();
        self.record_lease(
            message,
            &attempt,
            AttemptOutcome::Delivered,
            response,
            took_ms,
        );
        self.scheduler
            .borrow_mut()
            .count_delivery(sink, now.mono_ms);
        self.leases.borrow_mut().note_deleted(RowKey { seq, sink });
        self.end_row(row, sink, attempt.number, End::Delivered, None, now.wall_ms);
    }

    /// Makes a lease end in `length_ms`. A length of 0 gives the message back. Only the receipt of
    /// the latest receive may do this. It may do so even after the lease has expired, as long as
    /// nobody has received the message again.
    fn change_lease(
        &self,
        message: Message,
        length_ms: u64,
        request: &Settlement,
    ) -> Result<(), LeaseError> {
        let Message { sink, row, seq } = message;
        let now_ms = self.now_ms();
        let failed = self.backlog.facts(row).ok_or(LeaseError::Unknown)?.attempts;
        // Without a lease, the latest receive was either counted as failed when it expired, or was
        // interrupted by a restart and has not been counted.
        let newest = self
            .leased_attempt(message)
            .map_or([failed, failed + 1], |n| [n; 2]);
        if !newest.iter().any(|n| request.receipt.is_of_attempt(*n)) {
            return Err(LeaseError::Unknown);
        }
        let since_ms = self
            .leases
            .borrow()
            .get(sink, row, seq)
            .map(|lease| lease.since_ms);
        if since_ms.is_some_and(|since_ms| now_ms + length_ms > since_ms + LEASE_MS_MAX) {
            return Err(LeaseError::TooLong);
        }
        let mut lease = match self.take_lease(message) {
            Some(lease) => lease,
            None if length_ms == 0 => return Ok(()),
            None => {
                let lease = self
                    .resumed_lease(sink, seq, length_ms)
                    .ok_or(LeaseError::Unknown)?;
                let removed = self.scheduler.borrow_mut().remove(&[(row, sink)]);
                // Neither the scheduler nor its group has the row. The startup scan has not found
                // it yet, or it is about to become a dead letter.
                if removed.is_empty() && !self.waits_in_group(seq, sink) {
                    return Err(LeaseError::Busy);
                }
                lease
            }
        };
        if length_ms == 0 {
            let returned = without_response(RETURNED);
            self.fail_lease(
                message,
                lease,
                request.response.as_ref().unwrap_or(&returned),
            );
        } else {
            lease.until_ms = now_ms + length_ms;
            self.store_due_in(message, failed, length_ms);
            self.leases.borrow_mut().insert(sink, row, lease);
        }
        Ok(())
    }

    /// Ends a lease whose message was not deleted. Its attempt, if it has one, counts as failed.
    /// The row is scheduled again, or becomes a dead letter.
    fn fail_lease(&self, message: Message, lease: Lease, failure: &HandlerResponse) {
        let Message { sink, row, seq } = message;
        let now_ms = self.now_ms();
        let took_ms = now_ms - lease.since_ms;
        let state = self.lane_state(sink);
        let mut verdict = Verdict::Unchanged;
        if let (Some(attempt), LaneState::Live(lane)) = (&lease.attempt, state) {
            let outcome = AttemptOutcome::retry(failure.cause);
            self.record_lease(message, attempt, outcome, Some(failure), took_ms);
            let circumstances = Circumstances {
                retry: lane.retry,
                attempt: attempt.number,
                random: self.host.random(),
                ..Circumstances::default()
            };
            if let Attempted::Failed(failure) = Attempted::of(outcome) {
                verdict = decide(failure, &circumstances).verdict;
            }
        }
        let (attempts, left_ms) = match verdict {
            Verdict::Dead { attempts, reason } => {
                return self.make_dead_letter(row, sink, attempts, reason, Some(failure.cause));
            }
            // The retry delay counts from the receive. A consumer that backs off by keeping its lease
            // has then served that part of the delay.
            Verdict::RetryIn { attempts, delay_ms } => (attempts, delay_ms.saturating_sub(took_ms)),
            _ => (self.attempts_of(row), 0),
        };
        self.store_due_in(message, attempts, left_ms);
        if !self.waits_in_group(seq, sink) {
            self.scheduler
                .borrow_mut()
                .add(row, left_ms, now_ms, &self.backlog);
        }
        self.cancel_if_requested(row, sink);
    }

    fn store_due_in(&self, message: Message, attempts: u32, left_ms: u64) {
        let due_ms = self.host.wall_ms() + left_ms;
        self.store_due(message.row, message.sink, attempts, due_ms);
    }

    /// Adds the attempt of a lease to the metrics, the history and the sink's status.
    fn record_lease(
        &self,
        Message { sink, row, seq }: Message,
        attempt: &LeasedAttempt,
        outcome: AttemptOutcome,
        response: Option<&HandlerResponse>,
        took_ms: u64,
    ) {
        let mut report = Report::default();
        if let Some(HandlerResponse { cause, text }) = response {
            match cause.status() {
                Some(status) => {
                    report.response.status = status;
                    report.response.body = text.as_str().into();
                }
                None => report.error = Some(text.clone()),
            }
        }
        let result = outcome.metric_result();
        if let Some(plan) = self.plans.borrow().plan(sink) {
            self.metrics.delivery(plan.label, result);
        }

        let hook = self
            .backlog
            .with_state(|state| state.hook(state.row(row).slot));
        let subject = hook.filter(|_| self.has_history()).map(|hook| Subject {
            id: hook.id,
            seq,
            key: &attempt.summary.key,
            body_bytes: attempt.summary.body_bytes,
            sinks: hook.rows,
        });
        let made = MadeAttempt {
            sink,
            number: attempt.number,
            outcome,
            received_ms: self.backlog.received_ms(row),
            ended_ms: self.host.wall_ms(),
            took_us: took_ms * 1000,
        };
        self.record(&made, subject, &mut report);
    }
}

/// The failure of a lease that has ended without a response of the consumer's handler.
fn without_response(text: &str) -> HandlerResponse {
    HandlerResponse {
        cause: AttemptCause::Timeout,
        text: text.into(),
    }
}
