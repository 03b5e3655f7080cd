//! The advice for requests whose signature matches no secret, and for the rotation that corrects it. Pure.
//!
//! The source may have the wrong secret, or a second sender may use its URL with another secret. The node cannot tell
//! which, so the steps mention the second sender before they change the secret.

use ankusa_api::SinkStatus;
use ankusa_config::Config;
use ankusa_config::resolved::Source;
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_problems::{Code, Problem};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SourceId;

const SECOND_SENDER: &str = "A provider's test mode or a second sender needs its own source.";

/// Returns the advice for a source whose requests match no secret. `others_verify` says that the source has
/// recently accepted other requests, which a new secret would lock out.
pub(super) fn advice(names: SourceId<&str>, others_verify: bool) -> Advice {
    match others_verify {
        true => Advice::because(
            "The provider has a second endpoint, because other requests have verified meanwhile.",
        )
        .step(SECOND_SENDER)
        .step("Only if there is none, compare the source's secret with the provider's."),
        false => Advice::because("The secret is not the live endpoint's.").then(steps(names)),
    }
}

/// Returns the steps that correct the secret. Without `--replace`, the node goes on accepting the old secret, and
/// signs deliveries with it.
pub(super) fn steps(names: SourceId<&str>) -> Advice {
    let source_options = names.name_options();
    Advice::new().step(SECOND_SENDER).run(
        "If the secrets differ, enter the live one; add --replace if the old one has leaked or your handler does not use it",
        format!("ankusa source rotate-secret {source_options}"),
    )
}

/// Extends the problems of a sink that signs as the provider, if its handler refuses deliveries during a rotation of the
/// source's secret. They are still signed with the old one.
pub(super) fn with_rotation(
    config: &Config,
    view: &SinkStatus,
    mut problems: Vec<Problem>,
) -> Vec<Problem> {
    let is_rotating = |source: Source| {
        let settings = source.as_written();
        let mut sinks = settings.sinks.iter();
        settings.verify.secrets().len() > 1
            && sinks.any(|sink| sink.name == view.sink && sink.handler.signs_as_provider)
    };
    let is_refused = matches!(
        view.failure.cause,
        Some(AttemptCause::Status(400 | 401 | 403))
    );
    if !is_refused
        || !config
            .source(&view.tenant, &view.source)
            .is_some_and(is_rotating)
    {
        return problems;
    }
    let source_options = view.names().source_id().name_options();
    let of_failures = problems.iter_mut().filter(|own| {
        matches!(
            own.code,
            Code::SinkFailing | Code::SinkRejecting | Code::SinkRetrying
        )
    });
    for problem in of_failures {
        problem.advice = std::mem::take(&mut problem.advice).run(
            "Deliveries are still signed with the source's old secret. If the handler has only the new one, finish the rotation",
            format!("ankusa source rotate-secret {source_options} --finish"),
        );
    }
    problems
}
