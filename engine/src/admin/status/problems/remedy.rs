//! What to do about the last failure of a sink. The repair comes first. A setting that would give up hooks is
//! named only with its condition and its effect. A next step never quotes a sender, because notifications
//! neutralize mentions and links only in the message. Pure.

use crate::admin::api::SinkStatus;

/// The kind of the last failure, and its status if it has one.
pub(super) fn last_failure(sink: &SinkStatus) -> (&str, &str) {
    let failure = sink.failure.last_failure.as_deref().unwrap_or_default();
    failure.split_once(':').unwrap_or((failure, ""))
}

/// A sentence to append to a message.
pub(super) fn last_response(sink: &SinkStatus) -> String {
    match (&sink.failure.last_response, last_failure(sink).0) {
        (Some(target), "redirect") => format!(" It redirects to {target:?}."),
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
    match last_failure(sink) {
        ("redirect", _) => format!("Redirects are not followed. Check {url}, correct it with `ankusa source set-url`"),
        ("status", "404" | "405" | "410") => {
            format!("Check the method and {url}, correct it with `ankusa source set-url`")
        }
        ("status", "400") | ("", _) => {
            "Look for the error in the consumer's log, check that it has the sink's secret".into()
        }
        ("status", "401" | "403") => {
            "Check the sink's secret, headers and auth against the consumer's".into()
        }
        ("status", "429") | ("throttled", _) => {
            "Lower the sink's rate, or raise the consumer's limit".into()
        }
        ("status", _) => "Look for the error in the consumer's log".into(),
        ("success_when", _) => "Compare the response with the sink's success_when".into(),
        ("timeout", _) if sink.queueing => {
            "Set the sink's concurrency to the number of the consumer's workers, and its timeout_ms above the time of one request. Reload".into()
        }
        ("timeout", _) => "Make the consumer respond sooner, or raise the sink's timeout_ms".into(),
        ("connect" | "resolve", _) => "Check the address, and that the server runs".into(),
        ("tls", _) => "Check the server's certificate and the sink's tls settings".into(),
        ("egress_refused", _) => {
            "Add the host to egress.allow (for a managed source, to egress.managed_allow if that is set) and reload".into()
        }
        ("file", _) => "Check the file's permissions and the free disk space".into(),
        _ => "Check the sink with `ankusa doctor`".into(),
    }
}

/// Frameworks refuse an unknown `Host`, redirect plain HTTP, and verify signatures over their public URL.
pub(super) fn public_url(sink: &SinkStatus) -> String {
    let target = sink.failure.last_response.as_deref();
    let may_help = match last_failure(sink) {
        ("redirect", _) => target.is_none_or(|target| target.starts_with("https:")),
        failure => matches!(failure, ("status", "400" | "403" | "421")),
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
    match last_failure(sink) {
        ("redirect", "301" | "308") | ("status", "401" | "403" | "408" | "429") => String::new(),
        ("redirect", status) => {
            format!(" Only if the handler processes the event before it redirects, add `success_when: status < 300 or status == {status}` to the sink; such hooks then count as delivered.")
        }
        ("status", status) if status.starts_with('4') && is_selective => {
            " The handler accepts only some events of the same type. If it ignores the others on purpose, match the status and the body of that response in the sink's `success_when`; such hooks then count as delivered.".into()
        }
        _ => String::new(),
    }
}
