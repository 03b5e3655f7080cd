//! The results of a handler that must not be taken for an outage: rejections, and the attempts that are
//! never repeated.

use super::{Outcome, Scheduler, Start, Ticket, Verdict};
use crate::config::handler::HandlerRules;
use crate::delivery::dispatch::retry::verdict::DeadReason;

/// Why a delivery has no retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Single {
    /// A decision whose request waits, or which an operator replays.
    Decision,
    /// A decision whose provider has received the handler's 4xx.
    Refused,
    /// A decision whose request has ended. It is not sent.
    Expired,
    /// A test hook without the signature that the handler checks.
    UnsignedTest,
    /// An event that `send` has made up, and that the handler cannot process.
    RejectedTest,
}

/// An attempt as the breaker must see it, so that a rejection delays no first attempt.
pub(super) fn for_breaker(
    handler: HandlerRules,
    mut ticket: Ticket,
    mut outcome: Outcome,
) -> (Ticket, Outcome) {
    if outcome.rejection().is_none() || !handler.expects_provider() {
        return (ticket, outcome);
    }
    if handler.is_adopted {
        return (ticket, Outcome::BAD_HOOK);
    }
    // Without the slow schedule, only the breaker limits the retries. After a streak with a retry, it
    // lets first attempts pass.
    ticket.is_retry = true;
    if let Outcome::Retry { retry_after_ms, .. } = &mut outcome {
        *retry_after_ms = None;
    }
    (ticket, outcome)
}

impl Scheduler {
    /// Like [`Scheduler::finish`], for a delivery that has no retries.
    pub(crate) fn finish_single(
        &mut self,
        start: Start,
        single: Single,
        outcome: Outcome,
        now_ms: u64,
    ) -> Verdict {
        let attempts = start.attempt - u32::from(single == Single::Expired);
        let results = &self.health(start.sink).results;
        let for_sink = match single {
            Single::Expired | Single::UnsignedTest => Outcome::CANCELLED,
            Single::RejectedTest => {
                results.note_rejected_test();
                Outcome::CANCELLED
            }
            Single::Refused => {
                results.note_refusal();
                Outcome::BAD_HOOK
            }
            Single::Decision => {
                results.note(outcome, false, now_ms);
                // A decision has a short deadline and its own code, so events may still succeed.
                match outcome.failure() {
                    Some(cause) if cause.may_depend_on_hook() => Outcome::CANCELLED,
                    _ => outcome,
                }
            }
        };
        self.let_go(start, for_sink, now_ms);
        match outcome {
            Outcome::Delivered => Verdict::Delivered,
            _ => Verdict::Dead {
                attempts,
                reason: DeadReason::Permanent,
            },
        }
    }
}
