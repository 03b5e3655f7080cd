//! Makes one delivery attempt and records its outcome.
//!
//! Runs on the shard's core, in a worker task.

use std::pin::pin;

use ankusa_wal::mutations;

use super::*;
use crate::delivery::dispatch::LONG_PAUSE_MS;
use crate::delivery::dispatch::retry::dead_code;
use crate::platform::system::lock;

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Makes one attempt, and returns its outcome and when it ended. The row stays due in the store
    /// until `finish` records the outcome.
    pub(super) async fn attempt(
        &self,
        start: &mut Start,
        seq: Option<Seq>,
        report: &mut Report,
    ) -> (Outcome, Clocks) {
        let began_us = self.host.mono_us();
        let plan = self
            .plans
            .borrow()
            .get(usize::from(start.sink.0))
            .cloned()
            .flatten();
        let not_made = |again_ms| {
            let cause = Cause::Unreadable;
            (Outcome::NotMade { cause, again_ms }, self.clocks())
        };
        let (Some(plan), Some(seq)) = (plan, seq) else {
            return not_made(0);
        };
        let mut deadline_ms = began_us / 1_000 + plan.timeout_ms;
        let read = self
            .deadlines
            .bound(deadline_ms, pin!(self.backlog.read(seq)))
            .await;
        let bytes = match read {
            Some(Ok(bytes)) => bytes,
            Some(Err(error)) => {
                self.log_unreadable(seq, &error);
                return not_made(UNREADABLE_AGAIN_MS);
            }
            None => return not_made(UNREADABLE_AGAIN_MS),
        };
        let (mut stored, replay) = (Parsed::new(&bytes), self.replayed.of(seq, start.sink));
        stored.attempt = start.attempt;
        stored.hashed = Some(&self.hashed_keys);
        stored.hasher = self.hasher.get();
        let hook = stored.hook.as_ref().ok();
        let subject = self.subject(start, &stored);
        let reply_by_ms = self.prepare_reply(seq, start.sink, report);
        if let Some((sink, hook)) = plan.target.as_named_sink().zip(hook) {
            if sink.is_unsigned_test(hook) {
                start.no_retry = Some(NoRetry::UnsignedTest);
            } else if sink.decides(hook) {
                // IMPORTANT: every path by which a stored decision becomes due again ends here.
                if reply_by_ms.is_none() && replay.is_none() {
                    start.no_retry = Some(NoRetry::Expired);
                    return (Outcome::retry(Cause::Timeout), self.clocks());
                }
                start.no_retry = Some(NoRetry::Decision);
                deadline_ms = deadline_ms.min(reply_by_ms.unwrap_or(u64::MAX));
            }
        }
        let outcome = self
            .deadlines
            .bound(deadline_ms, pin!(plan.attempt(&stored, replay, report)))
            .await;
        let mut outcome = outcome.unwrap_or_else(|| {
            report.clear();
            Outcome::retry(Cause::Timeout)
        });
        if reply_by_ms.is_some() {
            outcome = self.relay(start, seq, outcome, report);
        }
        let attempted = Attempted::of(outcome);
        if let (None, Some(failure)) = (start.no_retry, attempted.failure())
            && matches!(failure.meaning.blame, Blame::Rejected | Blame::Error)
            && let Some((sink, hook)) = plan.target.as_named_sink().zip(hook)
            && sink.is_generated_test(hook)
        {
            start.no_retry = Some(NoRetry::RejectedTest);
        }
        report.is_unsigned_test = start.no_retry == Some(NoRetry::UnsignedTest);
        if let (Some(name), None) = (&report.event_type, start.no_retry) {
            let mut scheduler = self.scheduler.borrow_mut();
            let mut types = lock(&scheduler.health(start.sink).results.event_types);
            start.is_unwanted_type = types.note(name.as_str(), attempted, start.attempt);
        }
        let ended_us = self.host.mono_us();
        let ended = Clocks {
            wall_ms: self.host.wall_ms(),
            mono_ms: ended_us / 1_000,
        };
        let result = match outcome {
            Outcome::Delivered => DeliveryResult::Delivered,
            Outcome::Retry { .. } => DeliveryResult::Retry,
            Outcome::Permanent { .. } => DeliveryResult::Permanent,
            Outcome::NotMade { cause, .. } => {
                if matches!(cause, Cause::TOKEN | Cause::Broker) && report.error.is_some() {
                    self.note_failure(start.sink, cause, report.error.take(), None);
                }
                if let (Some(grant), Some(hook)) = (&mut report.lease, hook) {
                    grant.summary = Summary::of(hook);
                }
                return (outcome, ended);
            }
        };
        self.metrics.delivery(plan.label, result);
        self.metrics.sink_delivery(self.label(start.sink), result);
        if report.is_skipped {
            self.metrics.row_skipped(self.label(start.sink));
        }
        let took_us = ended_us.saturating_sub(began_us);
        self.record(
            (start.sink, start.attempt),
            subject,
            outcome,
            report,
            ended.wall_ms,
            took_us,
        );
        self.metrics
            .observe(Metric::DispatchAttemptDuration, took_us);
        (outcome, ended)
    }

    pub(super) fn log_unreadable(&self, seq: Seq, error: &ReadError) {
        self.metrics.inc(Metric::DispatchReadFailures);
        log_limited!(
            error,
            SAME_LOG,
            %seq,
            %error,
            "cannot read a hook from the store; its delivery will be retried"
        );
    }

    pub(super) fn finish(&self, mut start: Start, seq: Option<Seq>, outcome: Outcome, now: Clocks) {
        let (row, sink, attempt) = (start.row, start.sink, start.attempt);
        if outcome.failure().is_some() {
            start.has_followers = seq.is_some_and(|seq| self.has_followers(seq, sink));
            let received_ms = self.backlog.received_ms(row).unwrap_or(now.wall_ms);
            start.age_ms = now.wall_ms.saturating_sub(received_ms);
        }
        let no_retry = (start.no_retry).filter(|_| !matches!(outcome, Outcome::NotMade { .. }));
        let (now_ms, random) = (now.mono_ms, self.host.random());
        let mut scheduler = self.scheduler.borrow_mut();
        // Only the shard that opens or closes the breaker logs it.
        scheduler.sync(sink, now_ms);
        let before = scheduler.breaker(sink);
        let bytes = start.bytes;
        let seq_now = self.backlog.seq_of(row);
        // A row that was erased during its attempt must not be scheduled again.
        let is_due = outcome == Outcome::Delivered || self.backlog.facts(row).is_some();
        let verdict = match (seq_now == seq && is_due, no_retry) {
            (true, None) => scheduler.finish(start, outcome, now_ms, random),
            (true, Some(no_retry)) => {
                scheduler.finish_without_retry(start, no_retry, outcome, now_ms)
            }
            (false, _) => {
                scheduler.let_go(start, outcome, now_ms);
                Verdict::Unchanged
            }
        };
        let after = scheduler.breaker(sink);
        self.count_transitions(&scheduler);
        let must_watch = scheduler.note_attempt(row, sink, outcome, verdict);
        let has_recovered = scheduler.has_recovered(sink);
        drop(scheduler);
        if has_recovered {
            self.release_recovered(sink);
        }
        if must_watch {
            self.watch_outage(sink);
        }
        if before != after {
            self.log_breaker(sink, after, now_ms);
            self.wake();
        }
        if let Outcome::Retry {
            retry_after_ms: Some(pause_ms @ LONG_PAUSE_MS..),
            ..
        } = outcome
            && self.scheduler.borrow().paused_until_ms(sink).is_some()
        {
            self.log_pause(sink, pause_ms);
        }
        if seq_now != seq {
            if let Some(seq) = seq {
                self.replayed.forget(seq, sink);
            }
            // IMPORTANT: the row was finished elsewhere, and its id may now belong to another hook. The
            // outcome must not be applied to that hook, which has to be scheduled instead.
            if let Some(other) = seq_now {
                self.durable.borrow_mut().push_back((other, other, false));
            }
            self.wake();
            return;
        }
        match verdict {
            Verdict::Delivered if mutations::is("forget_delivered") => {}
            Verdict::Delivered => {
                let ready = self.scheduler.borrow().sink_load(sink).0;
                self.throttle
                    .delivered(ready, bytes, now_ms * 1000, || self.backlog.sink_count(row));
                self.end_row(row, sink, attempt, End::Delivered, None, now.wall_ms);
            }
            Verdict::RetryIn { attempts, delay_ms } => {
                if let Some(seq) = seq.filter(|_| attempt > 1) {
                    self.failed_retries.borrow_mut().insert(sink, seq);
                }
                let due_ms = now.wall_ms.saturating_add(delay_ms);
                self.write(row, sink, attempts, DeliveryState::Due, due_ms, 0);
                self.cancel_if_requested(row, sink);
                self.wake();
            }
            Verdict::Dead { attempts, .. }
                if matches!(
                    no_retry,
                    Some(NoRetry::UnsignedTest | NoRetry::RejectedTest)
                ) =>
            {
                self.end_row(row, sink, attempts, End::Tested, None, now.wall_ms);
            }
            Verdict::Dead { attempts, reason } => {
                self.make_dead_letter(row, sink, attempts, reason, outcome.failure())
            }
            Verdict::Unchanged => {
                self.cancel_if_requested(row, sink);
                self.wake();
            }
        }
    }

    /// Makes the row a dead letter. `cause` is the failure of its last attempt.
    pub(super) fn make_dead_letter(
        &self,
        row: RowId,
        sink: SinkNo,
        attempts: u32,
        reason: DeadReason,
        cause: Option<Cause>,
    ) {
        self.metrics.dead_lettered(self.label(sink));
        self.write(
            row,
            sink,
            attempts,
            DeliveryState::Dead,
            self.host.wall_ms(),
            dead_code::encode(reason, cause),
        );
    }

    /// Stores a retry or a dead letter.
    pub(super) fn write(
        &self,
        row: RowId,
        sink: SinkNo,
        attempts: u32,
        state: DeliveryState,
        due_ms: u64,
        mut reason: u8,
    ) {
        let Some(seq) = self.backlog.seq_of(row) else {
            return;
        };
        if state == DeliveryState::Dead {
            if self.take_cancellation(seq, sink) {
                reason = dead_code::CANCELLED;
            }
            if let Some(sequenced) = self.sequence(sink) {
                sequenced.change(|sequence| sequence.end(seq, true));
            }
            self.replayed.forget(seq, sink);
        }
        self.backlog.write(Delivery {
            seq,
            sink,
            attempts: attempts.min(u32::from(u16::MAX)) as u16,
            due_ms,
            state,
            reason,
        });
    }
}
