//! Decides what becomes of a hook whose attempt has failed. Pure.

use ankusa_wal::state::ATTEMPTS_MAX;

use super::backoff::{RETRY_AFTER_MS_MAX, RetryPolicy};
use super::verdict::{DeadReason, RetryOptions, Verdict};
use crate::delivery::dispatch::health::breaker::BreakerPolicy;
use crate::delivery::dispatch::outcome::{Blame, Cause, FailedAttempt, IfPermanent, QUICK_RETRIES};
use crate::delivery::dispatch::pace::Diagnosis;

/// The later retries of a rejected hook are this many times `retry.max_ms` apart, and at most an hour.
const SLOW_RETRY_FACTOR: u64 = 12;
/// The longest delay after an overload response without `Retry-After`. The pacer adds its own.
const OVERLOAD_DELAY_MS_MAX: u64 = 1_000;

/// Everything apart from the failure on which the verdict depends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Circumstances {
    pub(crate) retry: RetryPolicy,
    pub(crate) sink: RetryOptions,
    pub(crate) breaker: BreakerPolicy,
    /// The number of the attempt, from 1.
    pub(crate) attempt: u32,
    /// The time since the hook arrived.
    pub(crate) age_ms: u64,
    /// The breaker was open during the attempt.
    pub(crate) was_sink_failing: bool,
    pub(crate) rejects_every_hook: bool,
    /// The pacer's view, unless the hook has been refused so often that the load does not excuse it.
    pub(crate) load: Diagnosis,
    /// How often the consumer has refused the hook for its load.
    pub(crate) refusals: u32,
    /// Hooks of its ordered group wait behind it.
    pub(crate) has_followers: bool,
    /// They do, and no delivery to the sink succeeds.
    pub(crate) stalls_group: bool,
    /// For how long every attempt has failed, if that counts as an outage.
    pub(crate) outage_ms: Option<u64>,
    /// The attempt came before its usual time.
    pub(crate) is_early: bool,
    /// For a try in the breaker's first open period, the rest of that period.
    pub(crate) ahead_ms: Option<u64>,
    /// 64 random bits.
    pub(crate) random: u64,
}

pub(crate) struct Decided {
    pub(crate) verdict: Verdict,
    /// Only `outage_ms` keeps the hook from becoming a dead letter.
    pub(crate) is_suspended: bool,
}

#[derive(Clone, Copy)]
struct Retry {
    /// The attempts that have been used.
    attempts: u32,
    delay_ms: u64,
}

/// Why a hook is retried. The first that applies is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    Overload,
    AttemptsLeft,
    /// The breaker needs several failed hooks, so an outage would make a dead letter of one hook after another.
    GroupInOutage,
    Outage {
        failing_ms: u64,
    },
    Early,
}

pub(crate) fn decide(failure: FailedAttempt, of: &Circumstances) -> Decided {
    let dead = |attempts, reason| Decided {
        verdict: Verdict::Dead { attempts, reason },
        is_suspended: false,
    };
    let is_rejected = failure.is_rejection() && of.sink.handler.is_adopted;
    if failure.is_permanent && !may_concern_every_hook(failure, is_rejected, of) {
        return match failure.cause {
            Cause::TooLarge => dead(of.attempt, DeadReason::TooLarge),
            _ => dead(of.attempt, DeadReason::Permanent),
        };
    }
    let usual = usual_retry(failure, of);
    let exhausted_at = exhausted_at(usual, is_rejected, of);
    let used = exhausted_at.unwrap_or(usual.attempts);
    let Some(reason) = reason(failure, exhausted_at.is_some(), of) else {
        return dead(used, DeadReason::AttemptsExhausted);
    };
    let retry = match reason {
        Reason::Overload => overload_retry(failure, of),
        Reason::AttemptsLeft => usual,
        // The hook keeps one attempt.
        Reason::GroupInOutage | Reason::Outage { .. } | Reason::Early => Retry {
            attempts: used - 1,
            delay_ms: of.retry.delay_ms(used, of.random),
        },
    };
    // A hook that its handler cannot process moves on to longer delays, unless it has few attempts left.
    let is_free = of.is_early
        && (failure.meaning.blame != Blame::Error || is_scarce(of.attempt, of.retry.attempts_max));
    // The hook of an added try is due again when the breaker would have released it.
    let longest_ms = of.ahead_ms.map_or(u64::MAX, |ms| {
        ms.max(failure.retry_after_ms.unwrap_or(0)).max(1)
    });
    Decided {
        verdict: Verdict::RetryIn {
            attempts: if is_free || of.ahead_ms.is_some() {
                of.attempt - 1
            } else {
                retry.attempts
            },
            delay_ms: retry
                .delay_ms
                .min(longest_ms)
                .max(shortest_delay_ms(failure, reason, retry, of)),
        },
        is_suspended: matches!(reason, Reason::Outage { .. }),
    }
}

/// Whether bringing this attempt forward would shorten the hook's retries noticeably.
pub(crate) fn is_scarce(attempt: u32, attempts_max: u32) -> bool {
    2 * attempt >= attempts_max
}

fn may_concern_every_hook(failure: FailedAttempt, is_rejected: bool, of: &Circumstances) -> bool {
    (is_rejected && of.rejects_every_hook)
        || (of.was_sink_failing && failure.meaning.if_permanent == IfPermanent::Counts)
}

fn usual_retry(failure: FailedAttempt, of: &Circumstances) -> Retry {
    let asked_ms = failure.retry_after_ms.unwrap_or(0);
    let backoff_ms = of
        .retry
        .delay_with_retry_after_ms(of.attempt, of.random, asked_ms);
    let delay_ms = failure
        .pause_ms()
        .filter(|ms| *ms > 0)
        .unwrap_or(backoff_ms);
    // A short Retry-After must not use up the attempts sooner than the backoff would. The attempt counts with
    // probability delay / backoff, which needs no state per row.
    let counts = of.attempt == 1 || of.random % backoff_ms < delay_ms;
    Retry {
        attempts: of.attempt - u32::from(!counts),
        delay_ms,
    }
}

fn overload_retry(failure: FailedAttempt, of: &Circumstances) -> Retry {
    let backoff_ms = of
        .retry
        .delay_ms(of.refusals, of.random)
        .min(OVERLOAD_DELAY_MS_MAX);
    Retry {
        attempts: of.attempt - 1,
        delay_ms: failure
            .pause_ms()
            .filter(|ms| *ms > 0)
            .unwrap_or(backoff_ms),
    }
}

/// The attempts that the hook has used, if it has none left.
fn exhausted_at(usual: Retry, is_rejected: bool, of: &Circumstances) -> Option<u32> {
    // An open breaker lets first attempts through. With a limit of one attempt, they would turn the whole backlog
    // into dead letters.
    let is_exempt = of.was_sink_failing && of.attempt == 1;
    if of.attempt >= of.retry.attempts_max.min(ATTEMPTS_MAX.into()) && !is_exempt {
        return Some(of.attempt);
    }
    // The retries of a rejected hook end once they have lasted as long as the usual ones would. Both conditions
    // are needed: a replayed hook is old, and other failures use attempts more quickly.
    let period_ms = u64::from(of.retry.attempts_max) * of.retry.delay_ms(ATTEMPTS_MAX.into(), 0);
    let rejections_max = u64::from(QUICK_RETRIES) + period_ms / slow_retry_ms(&of.retry);
    (is_rejected && u64::from(usual.attempts) > rejections_max && of.age_ms >= period_ms)
        .then_some(usual.attempts)
}

/// `None` if the hook becomes a dead letter.
fn reason(failure: FailedAttempt, is_exhausted: bool, of: &Circumstances) -> Option<Reason> {
    // One bad hook also stops all successes of an ordered sink, so that needs an open breaker.
    let outage_ms = (of.outage_ms)
        .filter(|ms| *ms < of.sink.outage_ms && (of.was_sink_failing || !of.has_followers));
    if of.load.is_overload || (of.load.is_undecided && is_exhausted) {
        Some(Reason::Overload)
    } else if !is_exhausted {
        Some(Reason::AttemptsLeft)
    } else if of.stalls_group && failure.meaning.blame == Blame::Innocent {
        Some(Reason::GroupInOutage)
    } else if let Some(failing_ms) = outage_ms {
        Some(Reason::Outage { failing_ms })
    } else {
        (of.is_early || of.ahead_ms.is_some()).then_some(Reason::Early)
    }
}

fn shortest_delay_ms(
    failure: FailedAttempt,
    reason: Reason,
    retry: Retry,
    of: &Circumstances,
) -> u64 {
    let blame = failure.meaning.blame;
    let is_before_last =
        retry.attempts + 1 == of.retry.attempts_max && retry.attempts >= of.breaker.failures;
    let for_reason = match reason {
        // Waiting for as long as the outage has lasted doubles the delay.
        Reason::Outage { failing_ms } => failing_ms.min(of.retry.max_ms),
        // The hook may be at fault, so its last attempt only waits as for an open breaker.
        Reason::Overload | Reason::AttemptsLeft
            if of.stalls_group && blame != Blame::Innocent && is_before_last =>
        {
            of.breaker.open_ms
        }
        _ => 0,
    };
    let for_failure = match blame {
        Blame::Slow => of.sink.timeout_delay_ms.min(of.retry.max_ms),
        Blame::Rejected if of.sink.handler.is_adopted => rejection_delay_ms(of),
        _ => 0,
    };
    for_reason.max(for_failure)
}

fn slow_retry_ms(retry: &RetryPolicy) -> u64 {
    (SLOW_RETRY_FACTOR * retry.max_ms).clamp(1, RETRY_AFTER_MS_MAX)
}

fn rejection_delay_ms(of: &Circumstances) -> u64 {
    let slow_ms = slow_retry_ms(&of.retry);
    let delay_ms = match of.attempt {
        1..=QUICK_RETRIES => (of.retry.base_ms * 4u64.pow(of.attempt - 1)).min(slow_ms),
        _ => slow_ms,
    };
    let jitter_ms = if of.retry.jitter { delay_ms / 10 } else { 0 };
    delay_ms - of.random % (jitter_ms + 1)
}
