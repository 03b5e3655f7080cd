//! Combines an attempt's outcome with its [`Meaning`], a row of the table that classifies each kind of
//! failure, and derives what it says about the sink.
//!
//! [`Attempted`] is the form in which the rest of dispatch sees a result. [`ForSink`] is the part of it
//! that concerns the sink's breaker, its *pace* (the limits that the node lowers when the consumer is
//! overloaded) and its `Retry-After` pause. What becomes of the hook is decided in `retry`. There is no
//! state, no I/O and no clock, so any thread may use it.
//!
//! A failure is *permanent* if a retry would not help, as after a 400. A *rejection* is a redirect, or
//! a 4xx other than 408 and 429. A handler *expects its provider* if its sink has `adopted: true` or
//! `sign_as: provider`.

use ankusa_config::handler::HandlerRules;

use super::meaning::{Blame, BreakerScope, Early, IfPermanent, Load, Meaning};
use super::{AttemptCause, AttemptOutcome, RETRY_AFTER_MS_MAX};

/// An [`AttemptOutcome`], with the meaning of its failure looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempted {
    Delivered,
    /// Nothing was sent. The delivery is tried again in `again_ms`, and uses no attempt.
    Unsent {
        reason: Unsent,
        again_ms: u64,
    },
    Failed(FailedAttempt),
}

/// Why nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsent {
    /// A broker makes all writers wait.
    BrokerBlocked,
    /// The sink has no bearer token to authenticate with, so none of its hooks can be sent.
    NoToken,
    /// The reason says nothing about the sink.
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FailedAttempt {
    pub cause: AttemptCause,
    pub meaning: Meaning,
    pub(crate) is_permanent: bool,
    pub retry_after_ms: Option<u64>,
}

/// What an attempt says about its sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForSink {
    pub(crate) breaker: ForBreaker,
    pub(crate) pace: ForPace,
    /// The whole sink waits for this long.
    pub(crate) pause_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForBreaker {
    /// The attempt does not count either way.
    Nothing,
    /// The sink works, even if it has rejected the hook.
    Success,
    Failure {
        /// What the breaker holds back if this failure opens it: every delivery (`All`), those that
        /// have not yet waited through an earlier open period (`Recent`), or only the retries among
        /// those (`Retries`).
        scope: BreakerScope,
        /// The hook may be the cause, so the breaker counts only one of its failures in a row.
        is_once_per_hook: bool,
        /// The failure counts like that of a retry: if the breaker opens, it still lets first
        /// attempts pass.
        counts_as_retry: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForPace {
    Nothing,
    /// The sink waits for a bearer token, which `status` shows as the reason why its deliveries wait.
    NoToken,
    Delivered,
    /// The consumer has rejected the hook, which shows that it had the capacity to look at it.
    Answered,
    Failed(Load),
}

impl FailedAttempt {
    pub(crate) fn is_rejection(self) -> bool {
        self.meaning.blame == Blame::Rejected
    }

    /// Whether an overloaded consumer fails in this way, as with 429, 503 or a timeout.
    pub(crate) fn may_be_overload(self) -> bool {
        !self.is_permanent && self.meaning.load != Load::Unknown
    }

    /// The `Retry-After` of an HTTP response.
    pub fn pause_ms(self) -> Option<u64> {
        let is_response = matches!(self.cause, AttemptCause::Status(_));
        let pause_ms = self.retry_after_ms.filter(|_| is_response)?;
        Some(pause_ms.min(RETRY_AFTER_MS_MAX))
    }

    /// Whether the hook may be retried before its delay is over, once an outage has ended. One that got
    /// `Retry-After` keeps that delay.
    pub fn early(self) -> Early {
        match self.pause_ms() {
            Some(1..) => Early::Never,
            _ => self.meaning.early,
        }
    }

    fn for_sink(self, handler: HandlerRules) -> ForSink {
        // A handler that was written for its provider also rejects events on purpose, such as types
        // that it does not use. That must neither pause nor slow down its sink.
        let may_be_intended = self.is_rejection() && handler.expects_provider();
        let pause_ms = self.pause_ms().filter(|_| !may_be_intended);
        let failure = ForBreaker::Failure {
            scope: self.meaning.scope,
            is_once_per_hook: self.meaning.was_seen,
            counts_as_retry: may_be_intended,
        };
        // A permanent failure `Counts` if every hook may get it, as with 401. It shows that the sink
        // `Works` if the sink has judged the hook's content, and is `Ignored` if nothing was sent.
        let permanent = self.is_permanent.then_some(self.meaning.if_permanent);
        let breaker = match permanent {
            // An adopted handler gets a rejected hook again only on a slow schedule, so the breaker
            // need not protect it. For other handlers, only the breaker limits those retries.
            _ if may_be_intended && handler.is_adopted => ForBreaker::Success,
            // The pause holds the sink's hooks already.
            None if pause_ms.is_some() => ForBreaker::Nothing,
            None | Some(IfPermanent::Counts) => failure,
            Some(IfPermanent::Works) => ForBreaker::Success,
            Some(IfPermanent::Ignored) => ForBreaker::Nothing,
        };
        let pace = match permanent {
            _ if may_be_intended => ForPace::Answered,
            None => ForPace::Failed(self.meaning.load),
            Some(IfPermanent::Works) => ForPace::Answered,
            Some(IfPermanent::Counts | IfPermanent::Ignored) => ForPace::Nothing,
        };
        ForSink {
            breaker,
            pace,
            pause_ms,
        }
    }
}

impl ForSink {
    pub(crate) const NOTHING: ForSink = ForSink::of(ForBreaker::Nothing, ForPace::Nothing);
    pub(crate) const DELIVERED: ForSink = ForSink::of(ForBreaker::Success, ForPace::Delivered);
    /// The sink works, although it has not taken the hook.
    pub(crate) const ANSWERED: ForSink = ForSink::of(ForBreaker::Success, ForPace::Answered);

    const fn of(breaker: ForBreaker, pace: ForPace) -> ForSink {
        ForSink {
            breaker,
            pace,
            pause_ms: None,
        }
    }
}

impl Attempted {
    #[inline]
    pub fn of(outcome: AttemptOutcome) -> Attempted {
        match outcome.cause() {
            None => Attempted::Delivered,
            Some(cause) => Attempted::undelivered(outcome, cause),
        }
    }

    fn undelivered(outcome: AttemptOutcome, cause: AttemptCause) -> Attempted {
        let delay_ms = outcome.requested_delay_ms();
        if outcome.is_made() {
            return Attempted::Failed(FailedAttempt {
                cause,
                meaning: Meaning::of(cause, outcome),
                is_permanent: matches!(outcome, AttemptOutcome::Permanent { .. }),
                retry_after_ms: delay_ms,
            });
        }
        let reason = match (outcome, cause) {
            (AttemptOutcome::BrokerBlocked, _) => Unsent::BrokerBlocked,
            (_, AttemptCause::Token) => Unsent::NoToken,
            _ => Unsent::Other,
        };
        let again_ms = delay_ms.unwrap_or(0);
        Attempted::Unsent { reason, again_ms }
    }

    pub fn failure(self) -> Option<FailedAttempt> {
        match self {
            Attempted::Failed(failure) => Some(failure),
            Attempted::Delivered | Attempted::Unsent { .. } => None,
        }
    }

    pub(crate) fn for_sink(self, handler: HandlerRules) -> ForSink {
        match self {
            Attempted::Delivered => ForSink::DELIVERED,
            Attempted::Failed(failure) => failure.for_sink(handler),
            Attempted::Unsent { reason, again_ms } => match reason {
                Unsent::BrokerBlocked => {
                    let failure = ForBreaker::Failure {
                        scope: BreakerScope::All,
                        is_once_per_hook: false,
                        counts_as_retry: false,
                    };
                    ForSink::of(failure, ForPace::Nothing)
                }
                Unsent::NoToken => ForSink {
                    pause_ms: Some(again_ms.min(RETRY_AFTER_MS_MAX)),
                    ..ForSink::of(ForBreaker::Nothing, ForPace::NoToken)
                },
                Unsent::Other => ForSink::NOTHING,
            },
        }
    }
}
