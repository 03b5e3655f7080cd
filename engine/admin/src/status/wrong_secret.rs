//! The advice for requests whose signature matches no secret. Pure.
//!
//! The source may have the wrong secret, or a second sender may use its URL with another secret. The node cannot tell
//! which, so the steps mention the second sender before they change the secret.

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
