//! The result of an attempt, and what it means for the hook and for the sink.
//!
//! A sink returns an `AttemptOutcome`, which for a failure has an `AttemptCause`. `meaning` has the table
//! of what each failure says about the hook and the sink, and `attempted` combines an outcome with its
//! row of that table for the rest of dispatch. None of this has state, does I/O or
//! reads a clock, so any thread may use it.

mod attempted;
mod cause;
mod meaning;

pub(crate) use attempted::{Attempted, FailedAttempt, ForBreaker, ForPace, ForSink};
pub use cause::AttemptCause;
pub(crate) use meaning::{Blame, BreakerScope, Early, IfPermanent, Load, Probe};

use ankusa_runtime::metrics::DeliveryResult;

/// The longest Retry-After that is honoured, milliseconds.
pub(crate) const RETRY_AFTER_MS_MAX: u64 = 3_600_000;
/// A hook that an adopted handler rejects gets this many quick retries before the slow ones, which are up
/// to an hour apart. The quick retries are meant to outlast a deploy, during which a working handler may
/// reject hooks.
pub(crate) const QUICK_RETRIES: u32 = 5;

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum AttemptOutcome {
    /// The sink has confirmed that it has the hook.
    Delivered,
    /// The sink did not confirm. It may still have received the hook, so a retry can cause a duplicate.
    Retry {
        cause: AttemptCause,
        /// The delay that the sink requested, at most one hour.
        retry_after_ms: Option<u64>,
    },
    /// The sink rejected the hook, and a retry would not help.
    Permanent { cause: AttemptCause },
    /// Nothing was sent, for a local reason. The delivery is tried again in `again_ms`, and uses no
    /// attempt.
    NotMade { cause: AttemptCause, again_ms: u64 },
    /// Connecting timed out, and the hook is retried. Operators see the cause `connect`. Unlike a refused
    /// connection, this can mean overload, because a full listen queue causes it.
    ConnectTimeout,
    /// A broker refused this hook for now, but may accept others. The hook is retried, and operators see the
    /// cause `broker`.
    BrokerRefused,
    /// A broker makes all writers wait, so nothing was sent. This uses no attempt, because the hook is not at
    /// fault, but counts toward opening the breaker.
    BrokerBlocked,
}

impl AttemptOutcome {
    /// The delay after [`AttemptOutcome::BrokerBlocked`].
    const BLOCKED_AGAIN_MS: u64 = 100;

    /// A retryable failure without a `Retry-After`.
    pub fn retry(cause: AttemptCause) -> AttemptOutcome {
        AttemptOutcome::Retry {
            cause,
            retry_after_ms: None,
        }
    }

    /// Whether this counts as an attempt. If not, nothing was sent.
    #[inline]
    pub(crate) fn is_made(self) -> bool {
        !matches!(
            self,
            AttemptOutcome::NotMade { .. } | AttemptOutcome::BrokerBlocked
        )
    }

    /// Why the hook was not delivered. `None` if it was.
    #[inline]
    pub fn cause(self) -> Option<AttemptCause> {
        match self {
            AttemptOutcome::Delivered => None,
            AttemptOutcome::Retry { cause, .. }
            | AttemptOutcome::Permanent { cause }
            | AttemptOutcome::NotMade { cause, .. } => Some(cause),
            AttemptOutcome::ConnectTimeout => Some(AttemptCause::Connect),
            AttemptOutcome::BrokerRefused | AttemptOutcome::BrokerBlocked => {
                Some(AttemptCause::Broker)
            }
        }
    }

    /// The cause, if an attempt was made and failed.
    #[inline]
    pub fn failure(self) -> Option<AttemptCause> {
        self.cause().filter(|_| self.is_made())
    }

    /// The result under which the metrics count this attempt.
    #[inline]
    pub fn metric_result(self) -> DeliveryResult {
        match self {
            AttemptOutcome::Delivered => DeliveryResult::Delivered,
            AttemptOutcome::Permanent { .. } => DeliveryResult::Permanent,
            _ => DeliveryResult::Retry,
        }
    }

    /// The delay that the sink has asked for before the next try.
    pub fn requested_delay_ms(self) -> Option<u64> {
        match self {
            AttemptOutcome::Retry { retry_after_ms, .. } => retry_after_ms,
            AttemptOutcome::NotMade { again_ms, .. } => Some(again_ms),
            AttemptOutcome::BrokerBlocked => Some(AttemptOutcome::BLOCKED_AGAIN_MS),
            AttemptOutcome::Delivered
            | AttemptOutcome::Permanent { .. }
            | AttemptOutcome::ConnectTimeout
            | AttemptOutcome::BrokerRefused => None,
        }
    }
}
