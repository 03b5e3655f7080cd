//! What to do about the last failure of a sink. The repair comes first. A setting that would give up hooks is
//! named only with its condition and its effect. A next step never quotes a sender, because notifications
//! neutralize mentions and links only in the message. Pure.

use crate::admin::api::SinkStatus;
use crate::delivery::dispatch::outcome::Cause;

/// A sentence to append to a message.
pub(super) fn last_response(sink: &SinkStatus) -> String {
    match (&sink.failure.last_response, sink.failure.cause) {
        (Some(target), Some(Cause::Redirect(_))) => format!(" It redirects to {target:?}."),
        (Some(body), _) => format!(" Its last response was {body:?}."),
        (None, _) => String::new(),
    }
}

pub(super) fn next_step(sink: &SinkStatus) -> String {
    format!(
        "{}, then run `ankusa sink retry {}`.{}{}",
        repair(sink),
        sink.names().name_options(),
        public_url(sink),
        intended_status(sink)
    )
}

/// A sentence to append to a next step.
pub(super) fn cancel(sink: &SinkStatus) -> String {
    format!(
        " If an event cannot be processed, find it with `ankusa hook waiting {}`, and make it a dead letter with `ankusa hook cancel ID`.",
        sink.names().name_options()
    )
}

pub(super) fn repair(sink: &SinkStatus) -> String {
    let source = sink.names().source_id().name_options();
    let url = format!("the URL that `ankusa source show {source} --reveal` prints for an admin");
    match sink.failure.cause {
        Some(Cause::Redirect(_)) => {
            format!("Redirects are not followed. Check {url}, correct it with `ankusa source set-url`")
        }
        Some(Cause::Status(404 | 405 | 410)) => {
            format!("Check the method and {url}, correct it with `ankusa source set-url`")
        }
        Some(Cause::Status(400)) | None => {
            "Look for the error in the consumer's log, check that it has the sink's secret".into()
        }
        Some(Cause::Status(401 | 403)) => {
            "Check the sink's secret, headers and auth against the consumer's".into()
        }
        Some(Cause::Status(429) | Cause::THROTTLED) => {
            "Lower the sink's rate, or raise the consumer's limit".into()
        }
        Some(cause) if cause.status().is_some() => {
            "Look for the error in the consumer's log".into()
        }
        Some(Cause::NO_SUCCESS) => "Compare the response with the sink's success_when".into(),
        Some(Cause::Timeout) if sink.queueing => {
            "Set the sink's concurrency to the number of the consumer's workers, and its timeout_ms above the time of one request. Reload".into()
        }
        Some(Cause::Timeout) => {
            "Make the consumer respond sooner, or raise the sink's timeout_ms".into()
        }
        Some(Cause::Connect | Cause::Resolve) => {
            "Check the address, and that the server runs".into()
        }
        Some(Cause::Tls) => "Check the server's certificate and the sink's tls settings".into(),
        Some(Cause::Egress) => {
            "Add the host to egress.allow (for a managed source, to egress.managed_allow if that is set) and reload".into()
        }
        Some(Cause::File) => "Check the file's permissions and the free disk space".into(),
        _ => "Check the sink with `ankusa doctor`".into(),
    }
}

/// Frameworks refuse an unknown `Host`, redirect plain HTTP, and verify signatures over their public URL.
pub(super) fn public_url(sink: &SinkStatus) -> String {
    let target = sink.failure.last_response.as_deref();
    let may_help = match sink.failure.cause {
        Some(Cause::Redirect(_)) => target.is_none_or(|target| target.starts_with("https:")),
        failure => matches!(failure, Some(Cause::Status(400 | 403 | 421))),
    };
    match may_help && sink.kind.as_deref() == Some("http") {
        true => format!(
            " If the handler requires its public host name or HTTPS, run `ankusa source set-url {} --handler-public-url URL`.",
            sink.names().name_options()
        ),
        false => String::new(),
    }
}

/// Names `success_when` if the handler may respond with this status on purpose.
pub(super) fn intended_status(sink: &SinkStatus) -> String {
    let is_selective = !sink.partly_accepted_event_types.is_empty();
    match sink.failure.cause {
        Some(Cause::Redirect(301 | 308)) | Some(Cause::Status(401 | 403 | 408 | 429)) => {
            String::new()
        }
        Some(Cause::Redirect(status)) => {
            format!(" Only if the handler processes the event before it redirects, add `success_when: status < 300 or status == {status}` to the sink; such hooks then count as delivered.")
        }
        Some(Cause::Status(400..500)) if is_selective => {
            " The handler accepts only some events of the same type. If it ignores the others on purpose, match the status and the body of that response in the sink's `success_when`; such hooks then count as delivered.".into()
        }
        _ => String::new(),
    }
}
