//! The advice for requests whose signature matches no secret. Pure.
//!
//! The node cannot tell a wrong secret from a second sender, so every advice begins with that possibility.

use crate::config::notes::SECOND_SENDER;

/// `others_verify` says that the source has recently accepted other requests, which a new secret would lock out.
pub(super) fn next_step(others_verify: bool) -> String {
    let repair = match others_verify {
        true => {
            "Other requests have verified meanwhile, so look for a second endpoint at the provider, and give it a source with `ankusa source add`. Only if there is none, compare the source's secret with the provider's."
        }
        false => {
            "Compare the source's secret with that of the provider's live endpoint; `ankusa send` cannot check it. If they differ, run `ankusa source rotate-secret --source NAME`, which keeps the current secret too. Add `--replace` if that one has leaked or was never the live secret."
        }
    };
    format!("{SECOND_SENDER} {repair}")
}
