//! The problems of a consumer that its breaker does not show. Pure.

use super::{backlog_of, last_cause};
use crate::admin::api::SinkStatus;
use crate::health::problems::{Code, Problem, Subject};
use crate::platform::metrics::added::ReplyResult;

/// For how long a missed reply is reported.
const MISSED_REPLY_MS: u64 = 15 * 60_000;
/// For how long a timeout is reported. It covers the usual delays between two attempts.
const TIMEOUT_MS: u64 = 2 * 3_600_000;

pub(super) fn problems(view: &SinkStatus, now_ms: u64) -> impl Iterator<Item = Problem> {
    [
        rejecting(view),
        failing_event_types(view),
        timing_out(view, now_ms),
        missed_replies(view, now_ms),
    ]
    .into_iter()
    .flatten()
}

/// A paused or failing sink has a problem already.
fn is_active(view: &SinkStatus) -> bool {
    view.breaker == "closed" && !view.paused
}

fn rejecting(view: &SinkStatus) -> Option<Problem> {
    (view.rejecting && is_active(view)).then(|| {
        let sink = view.names().full_name();
        let flags = view.names().name_options();
        let cause = last_cause(view).unwrap_or("refused decisions");
        Problem::error(
            Code::SinkRejecting,
            Subject::sink(view.names()),
            format!("Sink {sink} rejects most hooks ({cause}).{}", backlog_of(view)),
            format!("Check the consumer's log, and that it has the sink's secret. Then run `ankusa sink retry {flags}` and replay any dead letters."),
        )
    })
}

fn failing_event_types(view: &SinkStatus) -> Option<Problem> {
    (!view.failing_event_types.is_empty() && view.waiting + view.dead > 0).then(|| {
        let sink = view.names().full_name();
        let types = view.failing_event_types.join(", ");
        Problem::warning(
            Code::SinkEventTypesFailing,
            Subject::sink(view.names()),
            format!("Sink {sink} accepts some event types, but not these: {types}.{}", backlog_of(view)),
            "If the handler does not use them, list the types that it uses in the sink's `events`. Otherwise look for the error in its log.",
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
    let next_step = match ReplyResult::from_word(&missed.last_reason) {
        Some(ReplyResult::Timeout) => {
            "Make the consumer respond sooner, or raise the sink's reply_timeout_ms or rate. During a backlog, set its concurrency to the number of the consumer's workers."
        }
        Some(ReplyResult::Held) => "Resume the sink, or remove its debounce.",
        Some(ReplyResult::Incomplete) => {
            "If the reply is larger than the sink's max_response_bytes, raise that."
        }
        _ => "Look for the error in the consumer's log.",
    };
    let sink = view.names().full_name();
    Some(Problem::warning(
        Code::SinkRepliesMissed,
        Subject::sink(view.names()),
        format!(
            "Requests that did not get the reply of sink {sink}: {} (last reason: {}).",
            missed.count, missed.last_reason
        ),
        next_step,
    ))
}
