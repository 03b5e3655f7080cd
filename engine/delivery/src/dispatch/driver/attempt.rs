//! Makes one attempt to deliver a row.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished or
//! a dead letter, even while it waits for a retry. A *pull sink* is one whose consumers fetch its hooks. A
//! fetched hook is *leased*: no other consumer gets it for a time.
//!
//! An attempt has five stages:
//!
//! 1. Read the hook from the store.
//! 2. Find out whether it gets no retries, because it is a decision, which is of no use later, or a test
//!    hook without the provider's signature, which the handler is expected to reject.
//! 3. Send it, within the sink's timeout. That timeout also covers the read.
//! 4. Answer the provider's request, if one waits for this delivery.
//! 5. Count and record the result for operators.
//!
//! Invariant: an attempt does not change its row. The row stays due in the store and in flight in the
//! scheduler until the worker stores the result or a pull sink's lease, so a crash at any point only
//! repeats the delivery.
//!
//! Runs on the shard's core, in a worker task.

use std::pin::pin;
use std::time::Duration;

use ankusa_limits::log_limited;
use ankusa_ring::lock;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::{Envelope, ReadError, Seq};

use super::plan::{Parsed, Plan, Report};
use super::record::{MadeAttempt, Subject};
use super::{Clocks, Dispatcher};
use crate::dispatch::outcome::{AttemptCause, AttemptOutcome, Attempted, Blame};
use crate::dispatch::queue::lease::Summary;
use crate::dispatch::scheduler::{NoRetry, Start};
use crate::dispatch::store::backlog::Backlog;
use crate::sinks::NamedSink;

/// The shortest interval between two log lines about unreadable hooks.
const UNREADABLE_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a hook that could not be read is tried again.
const UNREADABLE_AGAIN_MS: u64 = 30_000;

/// When an attempt began, and when its hook was received.
struct Began {
    at_us: u64,
    received_ms: Option<u64>,
}

/// How and when an attempt ended.
pub(super) struct Ended {
    pub(super) outcome: AttemptOutcome,
    pub(super) at: Clocks,
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Makes one attempt for the hook `seq`. Describes it in `report`, and notes in `start`, the
    /// scheduler's record of the attempt, what the scheduler must know about the hook.
    pub(super) async fn attempt(
        &self,
        start: &mut Start,
        seq: Option<Seq>,
        report: &mut Report,
    ) -> Ended {
        let began_us = self.host.mono_us();
        let plan = self.plans.borrow().plan(start.sink).cloned();
        let (Some(plan), Some(seq)) = (plan, seq) else {
            return self.unreadable(0);
        };
        let mut deadline_ms = began_us / 1_000 + plan.timeout_ms;
        let read = self
            .deadlines
            .bound(deadline_ms, pin!(self.backlog.read(seq)))
            .await;
        let bytes = match read {
            Some(Ok(bytes)) => bytes,
            // The hook was erased before it could be read, which is no fault.
            Some(Err(_)) if self.backlog.seq_of(start.row) != Some(seq) => {
                return self.unreadable(0);
            }
            Some(Err(error)) => {
                self.log_unreadable(seq, &error);
                return self.unreadable(UNREADABLE_AGAIN_MS);
            }
            None => return self.unreadable(UNREADABLE_AGAIN_MS),
        };
        let mut stored = Parsed::new(&bytes);
        stored.attempt = start.attempt;
        stored.hashed = Some(&self.hashed_keys);
        stored.hasher = self.hasher.get();
        let subject = self.subject(start, &stored);

        let replay = self.replayed.of(seq, start.sink);
        let reply_by_ms = self.prepare_reply(seq, start.sink, report);
        let hook = stored.hook.as_ref().ok();
        if let Some((sink, hook)) = plan.target.as_named_sink().zip(hook) {
            start.no_retry = no_retry(sink, hook, reply_by_ms.is_some() || replay.is_some());
        }
        match start.no_retry {
            Some(NoRetry::Expired) => {
                return self.ended_now(AttemptOutcome::retry(AttemptCause::Timeout));
            }
            Some(NoRetry::Decision) => {
                deadline_ms = deadline_ms.min(reply_by_ms.unwrap_or(u64::MAX))
            }
            _ => {}
        }

        if ankusa_wal::planted!(ProgressBeforeConfirmation) {
            self.report_end(seq, start.sink, crate::End::Delivered);
        }
        let sent = self
            .deadlines
            .bound(deadline_ms, pin!(plan.attempt(&stored, replay, report)))
            .await;
        let mut outcome = sent.unwrap_or_else(|| {
            report.clear();
            AttemptOutcome::retry(AttemptCause::Timeout)
        });
        if reply_by_ms.is_some() {
            outcome = self.relay(start, seq, outcome, report);
        }

        self.classify_rejection(start, &plan, hook, outcome, report);
        if !outcome.is_made() {
            self.note_unsent(start, hook, outcome, report);
            return self.ended_now(outcome);
        }
        let began = Began {
            at_us: began_us,
            received_ms: hook.map(|hook| hook.received_at_ms),
        };
        self.count_and_record(start, &plan, subject, outcome, began, report)
    }

    fn ended_now(&self, outcome: AttemptOutcome) -> Ended {
        let at = self.clocks();
        Ended { outcome, at }
    }

    /// The result of an attempt whose hook could not be read, or whose sink has no settings. It does
    /// not use up one of the row's attempts.
    fn unreadable(&self, again_ms: u64) -> Ended {
        let cause = AttemptCause::Unreadable;
        self.ended_now(AttemptOutcome::NotMade { cause, again_ms })
    }

    pub(super) fn log_unreadable(&self, seq: Seq, error: &ReadError) {
        self.metrics.inc(Metric::DispatchReadFailures);
        log_limited!(
            error,
            UNREADABLE_LOG_INTERVAL,
            %seq,
            %error,
            "cannot read a hook from the store; its delivery will be retried"
        );
    }

    /// Marks the failures that do not mean that the sink is broken. A working handler can fail on an event
    /// that `ankusa send` has made up, and can reject a type of event that it does not use.
    #[inline]
    fn classify_rejection(
        &self,
        start: &mut Start,
        plan: &Plan,
        hook: Option<&Envelope<'_>>,
        outcome: AttemptOutcome,
        report: &mut Report,
    ) {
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
    }

    /// Handles an attempt that has sent nothing, or has only handed the hook to a consumer of a pull
    /// sink. It is added neither to the delivery metrics nor to the history.
    fn note_unsent(
        &self,
        start: &Start,
        hook: Option<&Envelope<'_>>,
        outcome: AttemptOutcome,
        report: &mut Report,
    ) {
        // A sink that has no bearer token to authenticate with, or whose broker makes all writers wait,
        // delivers nothing, so `status` must show the error.
        if let Some(cause @ (AttemptCause::Token | AttemptCause::Broker)) = outcome.cause()
            && report.error.is_some()
        {
            self.note_failure(start.sink, cause, report.error.take(), None);
        }
        // For a pull sink, the attempt is recorded when the consumer's lease on the message ends. The
        // hook is not in memory then, so the lease keeps what the history needs.
        if let (Some(grant), Some(hook)) = (&mut report.lease, hook) {
            grant.summary = Summary::of(hook);
        }
    }

    /// Adds an attempt that was made to the metrics, the history and the sink's status.
    #[inline]
    fn count_and_record(
        &self,
        start: &Start,
        plan: &Plan,
        subject: Option<Subject<'_>>,
        outcome: AttemptOutcome,
        began: Began,
        report: &mut Report,
    ) -> Ended {
        let ended_us = self.host.mono_us();
        let at = Clocks {
            wall_ms: self.host.wall_ms(),
            mono_ms: ended_us / 1_000,
        };
        let result = outcome.metric_result();
        self.metrics.delivery(plan.label, result);
        if report.is_skipped {
            self.metrics.row_skipped(self.label(start.sink));
        }
        let made = MadeAttempt {
            sink: start.sink,
            number: start.attempt,
            outcome,
            received_ms: began.received_ms,
            ended_ms: at.wall_ms,
            took_us: ended_us.saturating_sub(began.at_us),
        };
        self.record(&made, subject, report);
        Ended { outcome, at }
    }
}

/// Why the delivery of this hook gets no retries, if that is so. It `is_requested` if the provider's request
/// waits for it, or an operator has replayed it.
#[inline]
fn no_retry(sink: &NamedSink, hook: &Envelope<'_>, is_requested: bool) -> Option<NoRetry> {
    if sink.is_unsigned_test(hook) {
        Some(NoRetry::UnsignedTest)
    } else if !sink.decides(hook) {
        None
    } else if is_requested {
        Some(NoRetry::Decision)
    } else {
        // IMPORTANT: a decision, such as a card authorization, must not reach the handler after its request has
        // ended. A restart, a restore or a rescue can make it due again, and only this check stops it then.
        Some(NoRetry::Expired)
    }
}
