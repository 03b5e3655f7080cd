//! Builds the advice for the last failure of a sink. This file does no I/O.
//!
//! The advice begins with the repair. If it names a setting that would give up hooks, it also says when that is
//! appropriate and what it does. It never quotes text from a sender, because notifications make mentions and links
//! harmless only in a problem's message, and not in its advice.

use ankusa_api::SinkStatus;
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_runtime::advice::Advice;

/// Returns a sentence about the sink's last response, to append to a message. It is empty if there is none.
pub(super) fn last_response(sink: &SinkStatus) -> String {
    match (&sink.failure.last_response, sink.failure.cause) {
        (Some(target), Some(AttemptCause::Redirect(_))) => format!(" It redirects to {target:?}."),
        (Some(body), _) => format!(" Its last response was {body:?}."),
        (None, _) => String::new(),
    }
}

pub(super) fn advice(sink: &SinkStatus) -> Advice {
    repair(sink)
        .then(public_url(sink))
        .then(retry("Then retry", sink))
        .then(intended_status(sink))
}

pub(super) fn retry(text: &str, sink: &SinkStatus) -> Advice {
    let options = sink.names().name_options();
    Advice::new().run(text, format!("ankusa sink retry {options}"))
}

pub(super) fn cancel(sink: &SinkStatus) -> Advice {
    let options = sink.names().name_options();
    Advice::new()
        .run(
            "If an event cannot be processed, find it among the waiting hooks",
            format!("ankusa hook waiting {options}"),
        )
        .run(
            "If you give it up, cancel it, which makes it a dead letter",
            "ankusa hook cancel ID",
        )
}

fn wrong_url(likely_cause: &str, sink: &SinkStatus) -> Advice {
    let source_options = sink.names().source_id().name_options();
    let options = sink.names().name_options();
    Advice::because(likely_cause)
        .run(
            "Show the URL",
            format!("ankusa source show {source_options} --reveal"),
        )
        .run(
            "If it is wrong, correct it",
            format!("ankusa source set-url {options} --to URL"),
        )
}

pub(super) fn repair(sink: &SinkStatus) -> Advice {
    match sink.failure.cause {
        Some(AttemptCause::Redirect(_)) => wrong_url(
            "The sink's URL is outdated. Redirects are not followed.",
            sink,
        ),
        Some(AttemptCause::Status(404 | 405 | 410)) => {
            wrong_url("The sink's URL or method is wrong.", sink)
        }
        Some(AttemptCause::Status(400)) | None => {
            "Look for the error in the consumer's log, and check that it has the sink's secret.".into()
        }
        Some(AttemptCause::Status(401 | 403)) => {
            Advice::because("The consumer expects other credentials.")
                .step("Check the sink's secret, headers and auth against the consumer's.")
        }
        Some(AttemptCause::Status(429) | AttemptCause::Throttled) => {
            "Lower the sink's rate, or raise the consumer's limit.".into()
        }
        Some(cause) if cause.status().is_some() => {
            "Look for the error in the consumer's log.".into()
        }
        Some(AttemptCause::Filter) => "Try the sink's filter on such a hook with ankusa sink test.".into(),
        Some(AttemptCause::SuccessWhen) => "Compare the response with the sink's success_when.".into(),
        Some(AttemptCause::Timeout | AttemptCause::Connect) if sink.kind.as_deref() == Some("kafka") => {
            Advice::check("the brokers, the topic, and the sink's ssl and sasl")
        }
        Some(AttemptCause::Timeout) if sink.queueing => {
            Advice::because("Requests wait in the consumer's queue.").run(
                "Set the sink's concurrency to the number of the consumer's workers, and its timeout_ms above the time of one request. Reload",
                "ankusa reload",
            )
        }
        Some(AttemptCause::Timeout) => {
            "Make the consumer respond sooner, or raise the sink's timeout_ms.".into()
        }
        Some(AttemptCause::Connect | AttemptCause::Resolve) => Advice::because("The consumer is down.")
            .step("Check the address, and that the server runs."),
        Some(AttemptCause::Tls) => "Check the server's certificate and the sink's tls settings.".into(),
        Some(AttemptCause::Egress) => Advice::new().run(
            "Add the host to egress.allow (for a managed source, to egress.managed_allow if that is set or tenants have credentials) and reload",
            "ankusa reload",
        ),
        Some(AttemptCause::File) => "Check the file's permissions and the free disk space.".into(),
        _ => Advice::check("the sink"),
    }
}

/// Suggests giving the handler's public URL, if that may explain the failure. Web frameworks refuse an unknown
/// `Host`, redirect plain HTTP, and verify signatures over their public URL.
pub(super) fn public_url(sink: &SinkStatus) -> Advice {
    let options = sink.names().name_options();
    let target = sink.failure.last_response.as_deref();
    let may_help = match sink.failure.cause {
        Some(AttemptCause::Redirect(_)) => target.is_none_or(|target| target.starts_with("https:")),
        failure => matches!(failure, Some(AttemptCause::Status(400 | 403 | 421))),
    };
    match may_help && sink.kind.as_deref() == Some("http") {
        true => Advice::new().run(
            "If the handler requires its public host name or HTTPS, give that URL",
            format!("ankusa source set-url {options} --handler-public-url URL"),
        ),
        false => Advice::new(),
    }
}

/// Suggests the sink's `success_when` setting if the handler may be responding with this status on purpose.
pub(super) fn intended_status(sink: &SinkStatus) -> Advice {
    let is_selective = !sink.partly_accepted_event_types.is_empty();
    match sink.failure.cause {
        Some(AttemptCause::Redirect(301 | 308)) | Some(AttemptCause::Status(401 | 403 | 408 | 429)) => {
            Advice::new()
        }
        Some(AttemptCause::Redirect(status)) => {
            format!("Only if the handler processes the event before it redirects, add `success_when: status < 300 or status == {status}` to the sink; such hooks then count as delivered.").into()
        }
        Some(AttemptCause::Status(400..500)) if is_selective => {
            "The handler accepts only some events of the same type. If it ignores the others on purpose, match the status and the body of that response in the sink's `success_when`; such hooks then count as delivered.".into()
        }
        _ => Advice::new(),
    }
}
