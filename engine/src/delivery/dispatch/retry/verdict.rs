//! Decides the next state of a row after an attempt. The functions are pure.

use ankusa_wal::state::ATTEMPTS_MAX;

use super::backoff::{RETRY_AFTER_MS_MAX, RetryPolicy};
use crate::config::handler::HandlerRules;
use crate::delivery::dispatch::health::breaker::BreakerPolicy;
use crate::delivery::dispatch::outcome::{Cause, Outcome, QUICK_RETRIES};

/// The later retries of a rejected hook are this many times `retry.max_ms` apart, and at most an hour.
const SLOW_RETRY_FACTOR: u64 = 12;
/// The first open period of an adopted sink's breaker. Most outages are deploys of a few seconds.
const ADOPTED_OPEN_MS: u64 = 1_000;

/// The retry settings of a sink that [`RetryPolicy`] does not have.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Persistence {
    /// For how long an outage suspends the limit on attempts.
    pub(crate) outage_ms: u64,
    /// The shortest delay after a timeout, because the consumer may still be processing the hook.
    pub(crate) timeout_delay_ms: u64,
    pub(crate) handler: HandlerRules,
    /// Whether the node looks for the end of an outage. If not, the operator's breaker times apply.
    pub(crate) is_probed: bool,
}

impl Persistence {
    /// Whether hooks are tried early to find the end of an outage, and retried early after it.
    pub(crate) fn recovers_early(&self) -> bool {
        self.is_probed && self.handler.is_adopted
    }

    /// The sink's breaker settings, given the node's.
    pub(crate) fn breaker(&self, mut node: BreakerPolicy) -> BreakerPolicy {
        if self.recovers_early() {
            node.open_ms = ADOPTED_OPEN_MS;
        }
        node
    }
}

/// The change to persist for a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The row was delivered.
    Delivered,
    /// The row will be retried after a delay.
    RetryIn {
        /// Failed attempts.
        attempts: u32,
        /// Milliseconds from now.
        delay_ms: u64,
    },
    /// The row becomes a dead letter.
    Dead {
        /// Failed attempts.
        attempts: u32,
        /// Why the row is no longer retried.
        reason: DeadReason,
    },
    /// The stored row does not change.
    Unchanged,
}

impl Verdict {
    /// Decides what follows the `attempt`th attempt. `sink_was_failing` says that the breaker was
    /// open during the attempt, so the hook may not be at fault. `random` is 64 random bits.
    pub(crate) fn decide(
        outcome: Outcome,
        attempt: u32,
        sink_was_failing: bool,
        retry: &RetryPolicy,
        random: u64,
    ) -> Verdict {
        let dead = |reason| Verdict::Dead {
            attempts: attempt,
            reason,
        };
        let asked_ms = match outcome {
            Outcome::Delivered => return Verdict::Delivered,
            Outcome::NotMade { .. } => return Verdict::Unchanged,
            Outcome::Permanent { cause } if sink_was_failing && cause.may_reject_every_hook() => 0,
            Outcome::Permanent {
                cause: Cause::TooLarge,
            } => return dead(DeadReason::TooLarge),
            Outcome::Permanent { .. } => return dead(DeadReason::Permanent),
            Outcome::Retry { retry_after_ms, .. } => retry_after_ms.unwrap_or(0),
        };
        // An open breaker lets first attempts through. With a limit of one attempt, they would
        // turn the whole backlog into dead letters.
        let is_exempt = sink_was_failing && attempt == 1;
        if attempt >= retry.attempts_max.min(ATTEMPTS_MAX.into()) && !is_exempt {
            return dead(DeadReason::AttemptsExhausted);
        }
        let backoff_ms = retry.delay_with_retry_after_ms(attempt, random, asked_ms);
        let delay_ms = match outcome.requested_pause_ms() {
            Some(pause_ms @ 1..) => pause_ms.min(RETRY_AFTER_MS_MAX),
            _ => backoff_ms,
        };
        // A short Retry-After must not use up the attempts sooner than the backoff would. The
        // attempt counts with probability delay / backoff, which needs no state per row.
        let counts = attempt == 1 || random % backoff_ms < delay_ms;
        Verdict::RetryIn {
            attempts: attempt - u32::from(!counts),
            delay_ms,
        }
    }

    pub(crate) fn is_exhausted(self) -> bool {
        matches!(
            self,
            Verdict::Dead {
                reason: DeadReason::AttemptsExhausted,
                ..
            }
        )
    }

    /// Gives the `attempt`th attempt back to a row that is retried.
    pub(crate) fn uncounted(mut self, attempt: u32) -> Verdict {
        if let Verdict::RetryIn { attempts, .. } = &mut self {
            *attempts = attempt - 1;
        }
        self
    }

    /// Keeps a row whose attempts are used up, with one attempt left.
    pub(crate) fn without_limit(self, retry: &RetryPolicy, random: u64) -> Verdict {
        match self {
            Verdict::Dead {
                attempts,
                reason: DeadReason::AttemptsExhausted,
            } => Verdict::RetryIn {
                attempts: attempts - 1,
                delay_ms: retry.delay_ms(attempts, random),
            },
            verdict => verdict,
        }
    }

    /// Ends the retries of a rejected hook once they have lasted as long as the usual ones would. Both
    /// conditions are needed: a replayed hook is old, and other failures use attempts more quickly.
    pub(crate) fn limit_rejections(self, retry: &RetryPolicy, age_ms: u64) -> Verdict {
        let period_ms = u64::from(retry.attempts_max) * retry.delay_ms(ATTEMPTS_MAX.into(), 0);
        let attempts_max = u64::from(QUICK_RETRIES) + period_ms / slow_retry_ms(retry);
        match self {
            Verdict::RetryIn { attempts, .. }
                if u64::from(attempts) > attempts_max && age_ms >= period_ms =>
            {
                Verdict::Dead {
                    attempts,
                    reason: DeadReason::AttemptsExhausted,
                }
            }
            verdict => verdict,
        }
    }

    /// Raises the delay of a retry to `min_ms`.
    pub(crate) fn not_before(mut self, min_ms: u64) -> Verdict {
        if let Verdict::RetryIn { delay_ms, .. } = &mut self {
            *delay_ms = min_ms.max(*delay_ms);
        }
        self
    }

    /// The verdict for the first row of an ordered group while no delivery to the sink succeeds. The breaker
    /// needs the failures of several hooks, so without this an outage would turn one row after another into a
    /// dead letter.
    pub(crate) fn during_outage(
        self,
        outcome: Outcome,
        retry: &RetryPolicy,
        breaker: &BreakerPolicy,
        random: u64,
    ) -> Verdict {
        let is_unavailable = outcome.failure().is_some_and(|cause| {
            !cause.may_depend_on_hook() || matches!(cause, Cause::Status(429 | 502..=504))
        });
        match self {
            _ if is_unavailable => self.without_limit(retry, random),
            // The hook may be at fault, so its last attempt only waits as for an open breaker.
            Verdict::RetryIn { attempts, delay_ms }
                if attempts + 1 == retry.attempts_max && attempts >= breaker.failures =>
            {
                Verdict::RetryIn {
                    attempts,
                    delay_ms: delay_ms.max(breaker.open_ms),
                }
            }
            verdict => verdict,
        }
    }
}

fn slow_retry_ms(retry: &RetryPolicy) -> u64 {
    (SLOW_RETRY_FACTOR * retry.max_ms).clamp(1, RETRY_AFTER_MS_MAX)
}

/// The delay after an adopted handler has rejected the `attempt`th attempt.
pub(crate) fn rejection_delay_ms(retry: &RetryPolicy, attempt: u32, random: u64) -> u64 {
    let delay_ms = match attempt {
        1..=QUICK_RETRIES => (retry.base_ms * 4u64.pow(attempt - 1)).min(slow_retry_ms(retry)),
        _ => slow_retry_ms(retry),
    };
    let jitter_ms = if retry.jitter { delay_ms / 10 } else { 0 };
    delay_ms - random % (jitter_ms + 1)
}

/// Why a row became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadReason {
    /// The sink rejected the hook permanently.
    Permanent,
    /// The last allowed attempt failed.
    AttemptsExhausted,
    /// The sink is no longer configured.
    SinkGone,
    /// Recovery restored the hook, but its source is not configured, so its sinks are unknown.
    SourceUnknown,
    /// The message exceeds the size limit of a broker sink.
    TooLarge,
}

impl DeadReason {
    /// The code under which the reason is stored.
    pub fn code(self) -> u8 {
        match self {
            DeadReason::Permanent => 1,
            DeadReason::AttemptsExhausted => 2,
            DeadReason::SinkGone => 3,
            DeadReason::SourceUnknown => 4,
            DeadReason::TooLarge => 5,
        }
    }

    /// The reason in a stored byte, which may also hold the last failure.
    pub fn from_code(code: u8) -> Option<DeadReason> {
        [
            DeadReason::Permanent,
            DeadReason::AttemptsExhausted,
            DeadReason::SinkGone,
            DeadReason::SourceUnknown,
            DeadReason::TooLarge,
        ]
        .into_iter()
        .find(|reason| reason.code() == super::dead_code::reason_code(code))
    }

    /// The name that operators see.
    pub fn word(self) -> &'static str {
        match self {
            DeadReason::Permanent => "permanent",
            DeadReason::AttemptsExhausted => "attempts_exhausted",
            DeadReason::SinkGone => "sink_gone",
            DeadReason::SourceUnknown => "source_unknown",
            DeadReason::TooLarge => "too_large",
        }
    }
}
