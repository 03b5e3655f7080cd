//! Collects the symptoms of a sink that `status` reports, from the recent attempts of all shards.
//!
//! A sink can be in trouble while its breaker is closed. For example, it may reject most hooks,
//! redirect them, or fail for one event type. [`Results`] records such signs, and [`Symptoms`] is
//! their summary. The scheduler also asks it for how long every attempt has failed, and whether
//! every hook is being rejected.
//!
//! All cores share one [`Results`] per sink. Apart from the event types, first attempts to a working
//! sink only read it, so that the cores do not contend for its cache lines.
//!
//! Rejected events are counted only for handlers that were written for their provider. An *event*
//! here is any hook that is not a decision. A failure *may be overload* if it is a 429, a 503 or a
//! timeout, for example.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use ankusa_ring::lock;
use ankusa_runtime::metrics::ReplyResult;

use super::event_types::EventTypes;
use super::failures::SharedFailures;
use crate::dispatch::outcome::{AttemptCause, Attempted, Blame, FailedAttempt, QUICK_RETRIES};

/// The size of the *window*: the recent hooks of which it is remembered whether they were rejected.
const WINDOW: u32 = 30;
/// A sink is not reported for fewer rejections than this. If the newest hooks are this many rejections,
/// or this many successes, the older hooks do not matter.
const RUN: u32 = 5;
/// The number of rejections in a row that is reported if a working handler could intend them: those
/// of decisions, and of event types that it does not use.
const LONG_RUN: u32 = 20;

#[derive(Debug, Default)]
pub struct Results {
    /// One bit per recent hook, set if it was rejected. The newest hook has the lowest bit. One
    /// more set bit, above the oldest hook, marks the length.
    rejections: AtomicU32,
    /// Whether any hook has been delivered since the node started.
    has_succeeded: AtomicBool,
    /// The failures since the last success.
    pub failures: SharedFailures,
    has_retry_timed_out: AtomicBool,
    /// When an attempt last timed out while others succeeded slowly, or 0. Such a timeout suggests
    /// a queue at the consumer.
    slow_timeout_ms: AtomicU64,
    /// A retry has failed directly after a success, and no retry has succeeded since.
    fails_among_successes: AtomicBool,
    /// A hook was redirected, and no retry has succeeded since.
    has_redirected: AtomicBool,
    /// The handler has failed on an event that `ankusa send` has made up.
    has_rejected_test: AtomicBool,
    missed_replies: Mutex<Option<MissedReplies>>,
    /// If the last failure was a rejection, the handler was up all the time, and need not get its
    /// backlog slowly when the breaker closes.
    was_last_failure_rejection: AtomicBool,
    pub event_types: Mutex<EventTypes>,
}

/// The requests of providers that waited for the sink's answer in vain, since the node started.
#[derive(Clone, Copy, Debug)]
pub struct MissedReplies {
    pub count: u64,
    pub last_reason: ReplyResult,
    /// On the wall clock.
    pub last_at_ms: u64,
    /// How many of them, such as Stripe's checkout events, waited only for the attempt to end, and
    /// did not need the consumer's response.
    pub checkouts: u64,
    /// The time of the last one that did need a reply.
    pub last_reply_at_ms: Option<u64>,
}

/// What `status` reports about a sink whose breaker may be closed.
#[derive(Clone, Debug, Default)]
pub struct Symptoms {
    pub is_rejecting: bool,
    pub is_refusing_decisions: bool,
    pub failing_event_types: Vec<String>,
    pub unused_event_types: Vec<String>,
    pub partly_accepted_event_types: Vec<String>,
    pub is_redirecting: bool,
    /// A test hook was rejected, and no hook has succeeded yet.
    pub has_rejected_test: bool,
    /// The last attempt has failed, or retries fail while other hooks succeed.
    pub is_still_failing: bool,
    /// Whether the last retry timed out.
    pub is_timing_out: bool,
    /// When an attempt last timed out while others succeeded slowly, on the monotonic clock.
    pub slow_timeout_ms: Option<u64>,
    /// The first failure since the last success, on the monotonic clock.
    pub failing_since_ms: Option<u64>,
    pub missed_replies: Option<MissedReplies>,
}

impl Results {
    #[inline]
    pub(crate) fn note_success(&self, is_retry: bool) {
        self.push(false);
        self.failures.end();
        if is_retry {
            self.has_retry_timed_out.store(false, Relaxed);
            self.fails_among_successes.store(false, Relaxed);
        }
        if !self.has_succeeded.load(Relaxed) {
            self.has_succeeded.store(true, Relaxed);
        }
    }

    pub fn note(&self, result: Attempted, is_retry: bool, now_ms: u64) {
        let failure = match result {
            Attempted::Delivered => return self.note_success(is_retry),
            Attempted::Unsent { .. } => return,
            // The consumer has got no request, and `status` has a problem of its own for a filter.
            Attempted::Failed(failure) if failure.cause == AttemptCause::Filter => return,
            Attempted::Failed(failure) => failure,
        };
        // Only first attempts and permanent failures count, so that the retries of one bad hook
        // cannot fill the window. Overload is no rejection.
        let has_error_status = failure.cause.status().is_some() && !failure.may_be_overload();
        if failure.is_permanent || (has_error_status && !is_retry) {
            self.push(true);
        }
        let follows_success = self.failures.begin(now_ms);
        if is_retry {
            self.has_retry_timed_out
                .store(failure.meaning.blame == Blame::Slow, Relaxed);
            self.fails_among_successes
                .fetch_or(follows_success, Relaxed);
        }
    }

    /// Counts a rejection by a handler that was written for its provider. `attempt` is the number
    /// of the attempt.
    pub(crate) fn note_rejection(&self, failure: FailedAttempt, attempt: u32) {
        self.was_last_failure_rejection
            .store(failure.is_rejection(), Relaxed);
        // A hook normally counts at its first attempt. After a restart, there may be nothing but
        // old retries, so those count until something succeeds. Old means past the `QUICK_RETRIES`
        // that a rejected hook gets before its slow schedule.
        let counts = attempt == 1
            || (attempt > QUICK_RETRIES && !self.has_succeeded.load(Relaxed))
            || (failure.is_permanent && !self.rejects_every_hook());
        if failure.is_rejection() && counts {
            self.failures
                .change(|failures| failures.rejected_events += 1);
        }
    }

    /// Notes the failure of an attempt, or `None` for a success. Only a successful retry shows that
    /// a redirect is gone, because it may concern only some hooks.
    #[inline]
    pub(crate) fn note_redirect(&self, cause: Option<AttemptCause>, attempt: u32) {
        match cause {
            Some(AttemptCause::Redirect(_)) => self.has_redirected.store(true, Relaxed),
            None if attempt > 1 => self.has_redirected.store(false, Relaxed),
            _ => {}
        }
    }

    pub(crate) fn note_slow_timeout(&self, now_ms: u64) {
        self.slow_timeout_ms.store(now_ms, Relaxed);
    }

    pub(crate) fn note_rejected_test(&self) {
        self.has_rejected_test.store(true, Relaxed);
    }

    /// Whether the handler has rejected so many hooks in a row that a further rejection says
    /// nothing about its hook.
    pub(crate) fn rejects_every_hook(&self) -> bool {
        self.failures.current().rejected_events >= RUN
    }

    pub(crate) fn was_last_failure_rejection(&self) -> bool {
        self.was_last_failure_rejection.load(Relaxed)
    }

    /// Adds a hook to the window. It writes nothing if the window stays the same, as it does for a
    /// working sink.
    fn push(&self, is_rejected: bool) {
        let _ = self.rejections.try_update(Relaxed, Relaxed, |old| {
            let mut new = (old.max(1) << 1) | u32::from(is_rejected);
            if new.ilog2() > WINDOW {
                new = (new % (1 << WINDOW)) | (1 << WINDOW);
            }
            (new != old).then_some(new)
        });
    }

    /// For how long every attempt has failed, if that is at least `min_ms`. Without any success, the outage
    /// may have begun before the node started, so there is no minimum.
    pub fn outage_ms(&self, min_ms: u64, now_ms: u64) -> Option<u64> {
        let for_ms = now_ms.saturating_sub(self.failures.current().since_ms?);
        (for_ms >= min_ms || !self.has_succeeded.load(Relaxed)).then_some(for_ms)
    }

    pub(crate) fn note_missed_reply(
        &self,
        last_reason: ReplyResult,
        last_at_ms: u64,
        is_checkout: bool,
    ) {
        let mut missed = lock(&self.missed_replies);
        let count = missed.map_or(0, |missed| missed.count) + 1;
        *missed = Some(MissedReplies {
            count,
            last_reason,
            last_at_ms,
            checkouts: missed.map_or(0, |missed| missed.checkouts) + u64::from(is_checkout),
            last_reply_at_ms: match is_checkout {
                true => missed.and_then(|missed| missed.last_reply_at_ms),
                false => Some(last_at_ms),
            },
        });
    }

    /// Forgets the rejections and timeouts, after `sink retry` or a reload that changes the sink's
    /// address or credentials.
    pub fn reset(&self) {
        self.rejections.store(0, Relaxed);
        self.slow_timeout_ms.store(0, Relaxed);
        self.failures.change(|failures| {
            failures.rejected_events = 0;
            failures.refused_decisions = 0;
        });
        for flag in [
            &self.has_retry_timed_out,
            &self.has_redirected,
            &self.fails_among_successes,
            &self.has_rejected_test,
        ] {
            flag.store(false, Relaxed);
        }
        lock(&self.event_types).reset();
    }

    pub fn symptoms(&self) -> Symptoms {
        let bits = self.rejections.load(Relaxed).max(1);
        let rejected = bits.count_ones() - 1;
        let is_majority = 2 * rejected > bits.ilog2() && bits.trailing_zeros() < RUN;
        let failures = self.failures.current();
        let types = lock(&self.event_types);
        let has_succeeded = self.has_succeeded.load(Relaxed);
        let run_max = if has_succeeded && types.unexplained_rejections < RUN {
            LONG_RUN
        } else {
            RUN
        };
        Symptoms {
            is_rejecting: failures.rejected_events >= run_max
                || (rejected >= RUN && (is_majority || bits.trailing_ones() >= RUN)),
            is_refusing_decisions: failures.refused_decisions >= LONG_RUN,
            failing_event_types: types.failing(),
            unused_event_types: types.unused(),
            partly_accepted_event_types: types.partly_accepted(),
            is_redirecting: self.has_redirected.load(Relaxed),
            has_rejected_test: !has_succeeded && self.has_rejected_test.load(Relaxed),
            failing_since_ms: failures.since_ms,
            is_still_failing: failures.since_ms.is_some()
                || self.fails_among_successes.load(Relaxed),
            is_timing_out: self.has_retry_timed_out.load(Relaxed),
            slow_timeout_ms: Some(self.slow_timeout_ms.load(Relaxed)).filter(|ms| *ms > 0),
            missed_replies: *lock(&self.missed_replies),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::AttemptOutcome;

    #[test]
    fn a_sink_is_rejecting_while_most_recent_hooks_get_an_error_status() {
        // A dot is a success, 4 a 400, 5 a 500, r a 500 to a retry, and o a 429.
        for (history, expected) in [
            ("4".repeat(4), false),
            ("44444".into(), true),
            (".".repeat(100) + "45454", true),
            ("45.".repeat(40), true),
            ("4..".repeat(40), false),
            ("4".repeat(100) + ".....", false),
            ("5rrrrrrrr".into(), false),
            ("oooooooo.".into(), false),
        ] {
            let results = Results::default();
            for result in history.chars() {
                let outcome = match result {
                    '.' => AttemptOutcome::Delivered,
                    '4' => AttemptOutcome::Permanent {
                        cause: AttemptCause::Status(400),
                    },
                    'o' => AttemptOutcome::retry(AttemptCause::Status(429)),
                    _ => AttemptOutcome::retry(AttemptCause::Status(500)),
                };
                results.note(Attempted::of(outcome), result == 'r', 1);
            }
            assert_eq!(results.symptoms().is_rejecting, expected, "{history}");
        }
    }
}
