//! The result of an attempt with its [`Meaning`], and what follows from it for the sink. Pure.

use super::meaning::{Blame, BreakerScope, Early, IfPermanent, Load, Meaning};
use super::{Cause, Outcome, RETRY_AFTER_MS_MAX};
use crate::config::handler::HandlerRules;

/// An [`Outcome`], classified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempted {
    Delivered,
    Unsent { cause: Cause, again_ms: u64 },
    Failed(FailedAttempt),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailedAttempt {
    pub(crate) cause: Cause,
    pub(crate) meaning: Meaning,
    pub(crate) is_permanent: bool,
    pub(crate) retry_after_ms: Option<u64>,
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
    Nothing,
    Success,
    Failure {
        scope: BreakerScope,
        is_once_per_hook: bool,
        /// An opening lets first attempts pass, as if this one had been a retry.
        counts_as_retry: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForPace {
    Nothing,
    NoToken,
    Delivered,
    /// The consumer had the capacity to reject the hook.
    Answered,
    Failed(Load),
}

impl FailedAttempt {
    pub(crate) fn is_rejection(self) -> bool {
        self.meaning.blame == Blame::Rejected
    }

    pub(crate) fn may_be_overload(self) -> bool {
        !self.is_permanent && self.meaning.load != Load::Unknown
    }

    /// The `Retry-After` of a response.
    pub(crate) fn pause_ms(self) -> Option<u64> {
        let is_response = matches!(self.cause, Cause::Status(_)) && self.cause.status().is_some();
        let pause_ms = self.retry_after_ms.filter(|_| is_response)?;
        Some(pause_ms.min(RETRY_AFTER_MS_MAX))
    }

    /// A hook that got `Retry-After` keeps that delay.
    pub(crate) fn early(self) -> Early {
        match self.pause_ms() {
            Some(1..) => Early::Never,
            _ => self.meaning.early,
        }
    }

    fn for_sink(self, handler: HandlerRules) -> ForSink {
        // A handler that was written for its provider also rejects events on purpose.
        let may_be_intended = self.is_rejection() && handler.expects_provider();
        let pause_ms = self.pause_ms().filter(|_| !may_be_intended);
        let failure = ForBreaker::Failure {
            scope: self.meaning.scope,
            is_once_per_hook: self.meaning.was_seen,
            counts_as_retry: may_be_intended,
        };
        let permanent = self.is_permanent.then_some(self.meaning.if_permanent);
        let breaker = match permanent {
            // The slow schedule limits its retries. For other handlers, only the breaker does.
            _ if may_be_intended && handler.is_adopted => ForBreaker::Success,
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
    pub(crate) fn of(outcome: Outcome) -> Attempted {
        let (cause, retry_after_ms) = match outcome {
            Outcome::Delivered => return Attempted::Delivered,
            Outcome::NotMade { cause, again_ms } => return Attempted::Unsent { cause, again_ms },
            Outcome::Permanent { cause } => (cause, None),
            Outcome::Retry {
                cause,
                retry_after_ms,
            } => (cause, retry_after_ms),
        };
        let is_marked = matches!(outcome, Outcome::CONNECT_TIMEOUT | Outcome::REFUSED);
        Attempted::Failed(FailedAttempt {
            cause,
            meaning: Meaning::of(cause, is_marked),
            is_permanent: matches!(outcome, Outcome::Permanent { .. }),
            retry_after_ms,
        })
    }

    pub(crate) fn failure(self) -> Option<FailedAttempt> {
        match self {
            Attempted::Failed(failure) => Some(failure),
            Attempted::Delivered | Attempted::Unsent { .. } => None,
        }
    }

    pub(crate) fn for_sink(self, handler: HandlerRules) -> ForSink {
        match self {
            Attempted::Delivered => ForSink::DELIVERED,
            Attempted::Failed(failure) => failure.for_sink(handler),
            Attempted::Unsent { cause, again_ms } => match (Outcome::NotMade { cause, again_ms }) {
                Outcome::BLOCKED => {
                    let failure = ForBreaker::Failure {
                        scope: BreakerScope::All,
                        is_once_per_hook: false,
                        counts_as_retry: false,
                    };
                    ForSink::of(failure, ForPace::Nothing)
                }
                _ if cause == Cause::TOKEN => ForSink {
                    pause_ms: Some(again_ms.min(RETRY_AFTER_MS_MAX)),
                    ..ForSink::of(ForBreaker::Nothing, ForPace::NoToken)
                },
                _ => ForSink::NOTHING,
            },
        }
    }
}
