//! Reports a sink whose consumer fails in a way that does not open its circuit breaker. Pure.
//!
//! The *consumer* is the application behind the sink, and the breaker opens only if it fails as a whole. This file
//! covers a consumer that rejects or redirects hooks, fails for some event types, responds too slowly, or misses
//! replies.

use ankusa_api::SinkStatus;
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::metrics::ReplyResult;
use ankusa_runtime::states::SinkBreaker;

use super::{backlog_of, last_cause, remedy};

/// A sink can be set to supply the response to the provider's request. A *missed reply* is a request that did not get
/// that response. It is reported for this long.
const MISSED_REPLY_MS: u64 = 15 * 60_000;
/// For how long a timeout is reported. It is longer than the usual delay between two attempts, so that the problem does
/// not end between them.
const TIMEOUT_MS: u64 = 2 * 3_600_000;
/// For how long a rejected test hook is reported.
const REJECTED_TEST_MS: u64 = 2 * 60_000;

pub(super) fn problems(view: &SinkStatus, now_ms: u64) -> impl Iterator<Item = Problem> {
    let failures = [
        rejecting(view)
            .or_else(|| redirecting(view))
            .or_else(|| rejected_test(view, now_ms)),
        failing_event_types(view),
        queueing(view)
            .or_else(|| hanging(view))
            .or_else(|| timing_out(view, now_ms)),
    ];
    let unexplained = failing_deliveries(view).filter(|_| failures.iter().all(Option::is_none));
    failures
        .into_iter()
        .chain([unexplained, missed_replies(view, now_ms)])
        .flatten()
}

/// Whether the sink is neither paused nor stopped by its breaker. Otherwise it already has a problem for that.
fn is_active(view: &SinkStatus) -> bool {
    view.breaker == SinkBreaker::Closed && !view.paused
}

fn rejecting(view: &SinkStatus) -> Option<Problem> {
    (view.rejecting && is_active(view)).then(|| {
        let sink = view.names().full_name();
        let cause = last_cause(view).unwrap_or("refused decisions");
        let response = remedy::last_response(view);
        Problem::error(
            Code::SinkRejecting,
            Subject::sink(view.names()),
            format!(
                "Sink {sink} rejects most hooks ({cause}).{response}{}",
                backlog_of(view)
            ),
            remedy::advice(view),
        )
    })
}

/// Reports deliveries that keep failing. One bad hook is enough to cause this. The problem therefore has its own code,
/// so that acknowledging it does not also hide the problems of a consumer that fails altogether.
fn failing_deliveries(view: &SinkStatus) -> Option<Problem> {
    if (view.repeatedly_failed == 0 && !view.has_failed_retry) || !is_active(view) {
        return None;
    }
    let sink = view.names().full_name();
    let cause = last_cause(view)
        .map(|cause| format!(" (last failure: {cause})"))
        .unwrap_or_default();
    let response = remedy::last_response(view);
    let mut message =
        format!("Waiting deliveries to sink {sink} have failed repeatedly{cause}.{response}");
    if let count @ 1.. = view.repeatedly_failed {
        message += &format!(" With three or more failed attempts: {count}.");
    }
    let advice = match view.still_failing {
        true => remedy::advice(view),
        false => remedy::retry(
            "The node retries them. To do that now, retry the sink",
            view,
        ),
    };
    Some(Problem {
        may_be_repaired: !view.still_failing,
        ..Problem::warning(
            Code::SinkRetrying,
            Subject::sink(view.names()),
            message,
            advice.then(remedy::cancel(view)),
        )
    })
}

/// Reports a redirect from its first occurrence. If the handler redirects on purpose after it has processed a hook,
/// each retry runs it again.
fn redirecting(view: &SinkStatus) -> Option<Problem> {
    let AttemptCause::Redirect(status) = view.failure.cause? else {
        return None;
    };
    (view.redirecting && is_active(view)).then(|| {
        let sink = view.names().full_name();
        let target = remedy::last_response(view);
        Problem::warning(
            Code::SinkRejecting,
            Subject::sink(view.names()),
            format!(
                "Sink {sink} responds with {status}, which does not deliver a hook.{target}{}",
                backlog_of(view)
            ),
            remedy::advice(view),
        )
    })
}

fn rejected_test(view: &SinkStatus, now_ms: u64) -> Option<Problem> {
    let is_recent = now_ms < view.failure.last_failure_at? + REJECTED_TEST_MS;
    let cause = last_cause(view)?;
    (view.test_rejected && is_recent && view.waiting + view.dead == 0).then(|| {
        let sink = view.names().full_name();
        let response = remedy::last_response(view);
        Problem::warning(
            Code::SinkRejecting,
            Subject::sink(view.names()),
            format!(
                "Sink {sink} has rejected a test hook ({cause}), which is not retried.{response}"
            ),
            remedy::repair(view)
                .then(remedy::public_url(view))
                .step("Then send another. This warning ends after two minutes."),
        )
    })
}

/// Reports the event types that fail while others succeed. It is left out while most hooks fail, because the type is
/// then not the cause.
fn failing_event_types(view: &SinkStatus) -> Option<Problem> {
    if view.failing_event_types.is_empty()
        || view.waiting + view.dead == 0
        || view.rejecting
        || view.breaker != SinkBreaker::Closed
    {
        return None;
    }
    let sink = view.names().full_name();
    let types = view.failing_event_types.join(", ");
    let mut advice = remedy::retry(
        "Look for the error in the handler's log, repair it, and retry",
        view,
    )
    .then(remedy::intended_status(view))
    .then(remedy::cancel(view));
    let mut unused = String::new();
    if !view.unused_event_types.is_empty() {
        unused = format!(
            " It has only ever declined these: {}.",
            view.unused_event_types.join(", ")
        );
        advice = advice.step("Only if the handler has no use for the types that it has only declined, list the other types in the sink's `events`; that discards the events of every unlisted type.");
    }
    Some(Problem::warning(
        Code::SinkEventTypesFailing,
        Subject::sink(view.names()),
        format!(
            "Sink {sink} accepts some event types, but not these: {types}.{unused}{}",
            backlog_of(view)
        ),
        advice,
    ))
}

fn queueing(view: &SinkStatus) -> Option<Problem> {
    (view.queueing && is_active(view)).then(|| {
        let sink = view.names().full_name();
        let backlog = backlog_of(view);
        Problem::warning(
            Code::SinkTimingOut,
            Subject::sink(view.names()),
            format!("Requests to sink {sink} time out while others succeed slowly. The consumer may process them twice.{backlog}"),
            remedy::advice(view),
        )
    })
}

fn hanging(view: &SinkStatus) -> Option<Problem> {
    view.hanging.then(|| {
        Problem::warning(
            Code::SinkTimingOut,
            Subject::sink(view.names()),
            format!(
                "Sink {} does not respond. Open requests: {}. The other hooks wait until these end or time out.{}",
                view.names().full_name(),
                view.in_flight,
                backlog_of(view)
            ),
            "Make sure that the handler sends a response to every request, and restart it. If it is only slow, raise the sink's concurrency.",
        )
    })
}

fn timing_out(view: &SinkStatus, now_ms: u64) -> Option<Problem> {
    let is_recent = now_ms < view.failure.last_failure_at? + TIMEOUT_MS;
    (view.timing_out && is_recent && is_active(view)).then(|| {
        let sink = view.names().full_name();
        Problem::warning(
            Code::SinkTimingOut,
            Subject::sink(view.names()),
            format!(
                "Retries to sink {sink} time out. The consumer may process the hook each time.{}",
                backlog_of(view)
            ),
            "Raise the sink's timeout_ms, or make the consumer respond sooner.",
        )
    })
}

fn missed_replies(view: &SinkStatus, now_ms: u64) -> Option<Problem> {
    let missed = view
        .missed_replies
        .as_ref()
        .filter(|missed| now_ms < missed.last_at + MISSED_REPLY_MS)?;
    let sink = view.names().full_name();
    if missed
        .last_reply_at
        .is_none_or(|at_ms| now_ms >= at_ms + MISSED_REPLY_MS)
    {
        return Some(Problem::warning(
            Code::SinkRepliesMissed,
            Subject::sink(view.names()),
            format!(
                "Checkouts from which the buyer returned before sink {sink} had answered: {}. Nothing is lost: the events are stored, and delivered as usual.",
                missed.checkouts
            ),
            "If your success page needs the handler's result, make the handler respond sooner, or raise the sink's reply_timeout_ms. If bursts overload the handler, set the sink's concurrency to its share of the handler's workers. Otherwise no action is needed.",
        ));
    }
    let advice = match ReplyResult::from_word(&missed.last_reason) {
        Some(ReplyResult::Timeout) => {
            "Make the consumer respond sooner, or raise the sink's reply_timeout_ms or rate. During a backlog, set its concurrency to the number of the consumer's workers."
        }
        Some(ReplyResult::Held) => "Resume the sink, or remove its debounce.",
        Some(ReplyResult::Incomplete) => {
            "If the reply is larger than the sink's max_response_bytes, raise that."
        }
        _ => "Look for the error in the consumer's log.",
    };
    let checkouts = match missed.checkouts {
        0 => String::new(),
        count => format!(" Checkouts that it did not answer in time: {count}."),
    };
    Some(Problem::warning(
        Code::SinkRepliesMissed,
        Subject::sink(view.names()),
        format!(
            "Requests that did not get the reply of sink {sink}: {} (last reason: {}).{checkouts}",
            missed.count - missed.checkouts,
            missed.last_reason
        ),
        advice,
    ))
}
