//! Decides what becomes of a hook whose attempt has failed. It has no state, does no I/O and reads no
//! clock. The shard's core calls it.
//!
//! The *pacer* slows a sink down when its consumer is overloaded. An *early* attempt comes before the
//! hook's delay is over, because the sink seems to be back. An *added try* is a hook that a breaker
//! sends during its first open period, to test the sink.
//!
//! Normally a failure uses one of the hook's attempts and doubles its delay, and the last failure
//! makes it a dead letter. The exceptions, which [`Reason`] lists, protect a good hook from a
//! failure that is not its own, such as an outage or an overloaded consumer.
//!
//! The verdict depends only on the failure and the [`Circumstances`]. `tests/failures.txt` shows
//! the result for each kind of failure.
//!
//! A failure is *permanent* if a retry would not help, as after a 400. Its `Blame` says what it
//! shows about the hook: `Rejected` for a redirect or most 4xx, `Error` for 500, `Slow` for a
//! timeout, `Innocent` if the hook cannot be the cause, as with a refused connection, and otherwise
//! `Suspect`. The sink's `outage_ms` is how long an outage may keep a hook from becoming a dead
//! letter, and `retry.max_ms` is the longest delay.

use ankusa_wal::state::ATTEMPTS_MAX;

use super::backoff::{RETRY_AFTER_MS_MAX, RetryPolicy};
use super::verdict::{DeadReason, RetryOptions, Verdict};
use crate::dispatch::health::breaker::BreakerPolicy;
use crate::dispatch::outcome::{AttemptCause, Blame, FailedAttempt, IfPermanent, QUICK_RETRIES};
use crate::dispatch::pace::Diagnosis;

/// After its first quick retries, a hook that an adopted handler rejects waits this many times
/// `retry.max_ms`, but at most an hour.
const SLOW_RETRY_FACTOR: u64 = 12;
/// The longest delay after an overload response without `Retry-After`. The pacer may delay the retry
/// further.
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
    /// The handler has rejected several hooks in a row, so the cause is probably not in this one.
    pub(crate) rejects_every_hook: bool,
    /// Whether the pacer takes the failure for overload, which it does if the consumer has accepted
    /// a hook recently. It is undecided while older attempts, which may yet succeed, are in flight.
    /// All its flags are false if the hook has been refused so often that it is probably bad itself.
    pub(crate) load: Diagnosis,
    /// How often the consumer has refused the hook for its load.
    pub(crate) refusals: u32,
    /// Hooks of its ordered group wait behind it.
    pub(crate) has_followers: bool,
    /// Hooks wait behind it, and no delivery to the sink succeeds.
    pub(crate) stalls_group: bool,
    /// For how long every attempt to the sink has failed. `None` until that has lasted for
    /// `retry.max_ms`. If the sink has had no success since the node started, there is no such minimum,
    /// because the outage may have begun earlier.
    pub(crate) outage_ms: Option<u64>,
    /// The attempt came before the end of the hook's delay, because the sink seemed to be back.
    pub(crate) is_early: bool,
    /// Set if the attempt was one of the tries that a breaker adds to its first open period: the
    /// rest of that period.
    pub(crate) ahead_ms: Option<u64>,
    /// 64 random bits.
    pub(crate) random: u64,
}

pub(crate) struct Decided {
    pub(crate) verdict: Verdict,
    /// The hook has used all its attempts, and is no dead letter only because the sink's `outage_ms`
    /// has not passed.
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
    /// The consumer is overloaded, so the attempt does not count.
    Overload,
    /// The egress rules forbid the sink, and the attempt does not count.
    Forbidden,
    AttemptsLeft,
    /// The hook is not at fault, and holds up its ordered group while nothing succeeds. The breaker
    /// opens only after several hooks have failed, and the next hook of the group is not tried
    /// before this one has ended. An outage would otherwise make a dead letter of one hook after
    /// another.
    GroupInOutage,
    /// Every attempt has failed for `failing_ms`, and the sink's `outage_ms` has not passed.
    Outage {
        failing_ms: u64,
    },
    /// The last attempt came early, so the hook gets another after its full delay.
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
            AttemptCause::TooLarge => dead(of.attempt, DeadReason::TooLarge),
            AttemptCause::Filter => dead(of.attempt, DeadReason::Filter),
            _ => dead(of.attempt, DeadReason::Permanent),
        };
    }
    let usual = usual_retry(failure, of);
    let exhausted_at = exhausted_at(usual, is_rejected, of);
    let used = exhausted_at.unwrap_or(usual.attempts);
    let is_forbidden = failure.cause == AttemptCause::Egress && of.sink.waits_if_forbidden;
    let forbidden = is_forbidden.then_some(Reason::Forbidden);
    let Some(reason) = forbidden.or_else(|| reason(failure, exhausted_at.is_some(), of)) else {
        return dead(used, DeadReason::AttemptsExhausted);
    };
    let retry = match reason {
        Reason::Overload => overload_retry(failure, of),
        // A reload that changes the rules ends this delay.
        Reason::Forbidden => Retry {
            attempts: of.attempt - 1,
            delay_ms: of.retry.max_ms,
        },
        Reason::AttemptsLeft => usual,
        // The hook has no attempts left, so it gets its last one back.
        Reason::GroupInOutage | Reason::Outage { .. } | Reason::Early => Retry {
            attempts: used - 1,
            delay_ms: of.retry.delay_ms(used, of.random),
        },
    };
    // An early attempt normally does not count toward `max_attempts`. After a 500, the hook is probably
    // at fault, so the attempt counts and the hook moves on to longer delays. Even then it does not
    // count in the second half of the hook's attempts, so that early retries cannot use up the last
    // ones.
    let is_free = of.is_early
        && (failure.meaning.blame != Blame::Error || is_scarce(of.attempt, of.retry.attempts_max));
    // After an added try, the hook is due again no later than the breaker would have released it
    // without that try.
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

/// Whether the attempt is in the second half of the hook's attempts. The delays are long by then,
/// so using one early would noticeably shorten the time for which the hook is retried.
pub(crate) fn is_scarce(attempt: u32, attempts_max: u32) -> bool {
    2 * attempt >= attempts_max
}

/// Whether a permanent failure should be retried after all, because every hook would get it. That is
/// so after a token has expired or a route was removed, for example. The signs are that an adopted
/// handler rejects all hooks, or a status such as 401 or 404 while the breaker is open.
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
    // A short `Retry-After` must not use up the attempts sooner than the backoff would. If it asks for
    // one second when the backoff is ten, the attempt counts with a probability of one in ten. That
    // needs no state per hook.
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
    // An open breaker can let first attempts through. With a limit of one attempt, they would turn
    // the whole backlog into dead letters, so such an attempt is never the last.
    let is_exempt = of.was_sink_failing && of.attempt == 1;
    if of.attempt >= of.retry.attempts_max.min(ATTEMPTS_MAX.into()) && !is_exempt {
        return Some(of.attempt);
    }
    // A rejected hook is retried slowly, so it would take far longer to use all attempts. Its
    // retries end once they have lasted as long as the usual ones would. That needs both its age
    // and its attempts: a replayed hook is old from the start, and other failures use attempts more
    // quickly.
    let period_ms = u64::from(of.retry.attempts_max) * of.retry.delay_ms(ATTEMPTS_MAX.into(), 0);
    let rejections_max = u64::from(QUICK_RETRIES) + period_ms / slow_retry_ms(&of.retry);
    (is_rejected && u64::from(usual.attempts) > rejections_max && of.age_ms >= period_ms)
        .then_some(usual.attempts)
}

/// `None` if the hook becomes a dead letter.
fn reason(failure: FailedAttempt, is_exhausted: bool, of: &Circumstances) -> Option<Reason> {
    // A single bad hook at the head of an ordered group also prevents all successes. If hooks wait
    // behind this one, the time without a success is therefore an outage only if the breaker is open too.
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

/// The lower bound of the delay, which the reason for the retry or the kind of failure can impose.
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
        // The hook holds up its group, and either it or an outage may be at fault. Before its last
        // attempt, it waits as long as an open breaker would, so that a short outage can end.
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

/// The delay after an adopted handler has rejected the hook. It grows fourfold at first, and is
/// then the slow one.
fn rejection_delay_ms(of: &Circumstances) -> u64 {
    let slow_ms = slow_retry_ms(&of.retry);
    let delay_ms = match of.attempt {
        1..=QUICK_RETRIES => (of.retry.base_ms * 4u64.pow(of.attempt - 1)).min(slow_ms),
        _ => slow_ms,
    };
    let jitter_ms = if of.retry.jitter { delay_ms / 10 } else { 0 };
    delay_ms - of.random % (jitter_ms + 1)
}
