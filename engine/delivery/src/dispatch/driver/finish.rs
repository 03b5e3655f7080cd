//! Ends an attempt: gives the row back to the scheduler, and stores the scheduler's *verdict*. That
//! says whether the row is delivered, is retried or becomes a dead letter.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! A *row ID* is a row's place in the store's index. When a hook leaves the store, a new hook can get
//! its row IDs, but never its seq.
//!
//! Invariants:
//!
//! - A delivery is stored as successful only if its sink has confirmed the hook.
//! - A result is stored only for the hook that was attempted. The store reuses row IDs, so the row
//!   alone does not identify that hook:
//!
//!   1. The attempt for hook 7 starts. Its row has the ID 3.
//!   2. An operator erases hook 7, and the store gives the ID 3 to the new hook 9.
//!   3. Hook 9 becomes durable, but the scheduler ignores its row, because the ID 3 is in flight.
//!   4. The attempt succeeds. Storing that for the ID 3 would finish hook 9, which nobody has received.
//!
//!   In step 4, [`Dispatcher::finish`] therefore compares the seqs, drops the result, and schedules hook 9.
//!
//! Runs on the shard's core.

use ankusa_wal::state::RowId;
use ankusa_wal::{Delivery, DeliveryState, Seq, SinkNo, planted};

use super::{Clocks, Dispatcher};
use crate::dispatch::LONG_PAUSE_MS;
use crate::dispatch::outcome::{AttemptCause, AttemptOutcome};
use crate::dispatch::retry::dead_code;
use crate::dispatch::retry::verdict::{DeadReason, Verdict};
use crate::dispatch::scheduler::{NoRetry, Start};
use crate::dispatch::store::backlog::Backlog;
use crate::end::End;

/// What is still needed of an attempt after the scheduler has taken its [`Start`] back. A `Start` is
/// the scheduler's record of an attempt in flight.
struct Finished {
    row: RowId,
    sink: SinkNo,
    seq: Option<Seq>,
    attempt: u32,
    bytes: u32,
    no_retry: Option<NoRetry>,
    outcome: AttemptOutcome,
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Ends the attempt that was made for the hook `seq`.
    pub(super) fn finish(
        &self,
        mut start: Start,
        seq: Option<Seq>,
        outcome: AttemptOutcome,
        now: Clocks,
    ) {
        if outcome.failure().is_some() {
            start.has_followers = self.scheduler.borrow().is_ordered(start.sink)
                && seq.is_some_and(|seq| self.has_followers(seq, start.sink));
            let received_ms = self.backlog.received_ms(start.row).unwrap_or(now.wall_ms);
            start.age_ms = now.wall_ms.saturating_sub(received_ms);
        }
        let finished = Finished {
            row: start.row,
            sink: start.sink,
            seq,
            attempt: start.attempt,
            bytes: start.bytes,
            // Even a delivery without retries is tried again if nothing was sent.
            no_retry: start.no_retry.filter(|_| outcome.is_made()),
            outcome,
        };
        let seq_now = self.backlog.seq_of(start.row);
        let verdict = self.get_verdict(start, &finished, seq_now == seq, now.mono_ms);
        self.log_long_pause(&finished);
        if seq_now == seq {
            self.store_verdict(&finished, verdict, now);
        } else {
            self.hand_over_row(&finished, seq_now);
        }
    }

    /// Gives the row back to the scheduler, and reacts to what the attempt has shown about the sink.
    #[inline]
    fn get_verdict(
        &self,
        start: Start,
        finished: &Finished,
        is_same_hook: bool,
        now_ms: u64,
    ) -> Verdict {
        let Finished {
            row, sink, outcome, ..
        } = *finished;
        let random = self.host.random();
        let mut scheduler = self.scheduler.borrow_mut();
        // Only the shard that opens or closes the breaker logs that, so the changes by other shards are
        // applied before the state is read.
        scheduler.sync(sink, now_ms);
        let breaker_before = scheduler.breaker(sink);
        // A row that was erased during its attempt must not be scheduled again.
        let is_due = outcome == AttemptOutcome::Delivered || self.backlog.facts(row).is_some();
        let verdict = match (is_same_hook && is_due, finished.no_retry) {
            (true, None) => scheduler.finish(start, outcome, now_ms, random),
            (true, Some(no_retry)) => {
                scheduler.finish_without_retry(start, no_retry, outcome, now_ms)
            }
            (false, _) => {
                scheduler.let_go(start, outcome, now_ms);
                Verdict::Unchanged
            }
        };
        let breaker = scheduler.breaker(sink);
        self.count_transitions(&scheduler);
        // After a failure, a task may have to watch for the end of the outage. When that has come, the
        // rows that failed during it are retried at once.
        let must_watch = scheduler.note_attempt(row, sink, outcome, verdict);
        let has_recovered = scheduler.has_recovered(sink);
        drop(scheduler);
        if has_recovered {
            self.release_recovered(sink);
        }
        if must_watch {
            self.watch_outage(sink);
        }
        if breaker != breaker_before {
            self.log_breaker(sink, breaker, now_ms);
            self.wake();
        }
        verdict
    }

    /// Logs a long `Retry-After`, if it has paused the whole sink.
    #[inline]
    fn log_long_pause(&self, finished: &Finished) {
        if let AttemptOutcome::Retry {
            retry_after_ms: Some(pause_ms @ LONG_PAUSE_MS..),
            ..
        } = finished.outcome
            && self
                .scheduler
                .borrow()
                .paused_until_ms(finished.sink)
                .is_some()
        {
            self.log_pause(finished.sink, pause_ms);
        }
    }

    /// Handles a row whose hook has left the store during the attempt. `new_hook` is the hook that has
    /// the row's ID now, if any, and is scheduled again.
    fn hand_over_row(&self, finished: &Finished, new_hook: Option<Seq>) {
        if let Some(seq) = finished.seq {
            self.replayed.forget(seq, finished.sink);
        }
        if let Some(seq) = new_hook {
            self.unscheduled.borrow_mut().report_again(seq);
        }
        self.wake();
    }

    #[inline]
    fn store_verdict(&self, finished: &Finished, verdict: Verdict, now: Clocks) {
        let Finished {
            row, sink, attempt, ..
        } = *finished;
        match verdict {
            Verdict::Delivered if planted!(ForgetDelivered) => {}
            Verdict::Delivered => {
                // Continuing would delete a hook that no consumer has.
                assert!(
                    matches!(finished.outcome, AttemptOutcome::Delivered),
                    "only a confirmed delivery is stored as successful"
                );
                // The throttle delays new requests while deliveries are behind, so it learns of each
                // one.
                let ready = self.scheduler.borrow().sink_load(sink).0;
                let sink_count = || self.backlog.sink_count(row);
                self.throttle
                    .delivered(ready, finished.bytes, now.mono_ms * 1000, sink_count);
                self.end_row(row, sink, attempt, End::Delivered, None, now.wall_ms);
            }
            Verdict::RetryIn { attempts, delay_ms } => {
                if let Some(seq) = finished.seq.filter(|_| attempt > 1) {
                    self.results.borrow_mut().note_failed_retry(sink, seq);
                }
                self.store_due(row, sink, attempts, now.wall_ms.saturating_add(delay_ms));
                self.cancel_if_requested(row, sink);
                self.supersede_failed(row, sink);
                self.wake();
            }
            // A failed test hook, from `ankusa send`, is not an event that an operator would replay,
            // so it leaves no dead letter.
            Verdict::Dead { attempts, .. }
                if matches!(
                    finished.no_retry,
                    Some(NoRetry::UnsignedTest | NoRetry::RejectedTest)
                ) =>
            {
                self.end_row(row, sink, attempts, End::Tested, None, now.wall_ms);
            }
            Verdict::Dead { attempts, reason } => {
                self.make_dead_letter(row, sink, attempts, reason, finished.outcome.failure());
            }
            Verdict::Unchanged => {
                self.cancel_if_requested(row, sink);
                self.wake();
            }
        }
    }

    /// Stores that the row has had `attempts` failures, and is due at the wall-clock time `due_ms`.
    pub(super) fn store_due(&self, row: RowId, sink: SinkNo, attempts: u32, due_ms: u64) {
        if let Some(seq) = self.backlog.seq_of(row) {
            self.backlog.write(Delivery {
                seq,
                sink,
                attempts: stored_attempts(attempts),
                due_ms,
                state: DeliveryState::Due,
                reason: 0,
            });
        }
    }

    /// Makes the row a dead letter. `cause` is the failure of its last attempt.
    pub(super) fn make_dead_letter(
        &self,
        row: RowId,
        sink: SinkNo,
        attempts: u32,
        reason: DeadReason,
        cause: Option<AttemptCause>,
    ) {
        self.store_dead_letter(row, sink, attempts, dead_code::encode(reason, cause));
    }

    /// Stores a dead letter with `code`, the byte that packs its reason and its last failure. Tells
    /// the row's group, whose next hook may wait for it. If an operator has cancelled the row during
    /// its last attempt, that is stored as the reason instead.
    pub(super) fn store_dead_letter(&self, row: RowId, sink: SinkNo, attempts: u32, code: u8) {
        self.metrics.dead_lettered(self.label(sink));
        let Some(seq) = self.backlog.seq_of(row) else {
            return;
        };
        if planted!(ProgressCoversDeadLetters) {
            self.report_end(seq, sink, End::Purged);
        }
        let reason = match self.take_cancellation(seq, sink) {
            true => dead_code::CANCELLED,
            false => code,
        };
        if let Some(sequenced) = self.sequence(sink) {
            sequenced.change(|sequence| sequence.end(seq, true));
        }
        self.replayed.forget(seq, sink);
        self.backlog.write(Delivery {
            seq,
            sink,
            attempts: stored_attempts(attempts),
            due_ms: self.host.wall_ms(),
            state: DeliveryState::Dead,
            reason,
        });
    }
}

/// The store counts attempts in 16 bits.
pub(super) fn stored_attempts(attempts: u32) -> u16 {
    attempts.min(u16::MAX.into()) as u16
}
