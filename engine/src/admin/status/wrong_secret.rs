//! The advice for requests whose signature matches no secret. Pure.
//!
//! The node cannot tell a wrong secret from a second sender, so every advice begins with that possibility.

use crate::config::notes::SECOND_SENDER;

/// `others_verify` says that the source still accepts other requests, which a new secret would lock out.
pub(super) fn next_step(others_verify: bool) -> String {
    let repair = match others_verify {
        true => {
            "Other requests verify, so keep the current secret. Find the failing endpoint at the provider, and give it a source with `ankusa source add`."
        }
        false => {
            "Compare the source's secret with that of the provider's live endpoint; `ankusa send` cannot check it. If they differ, run `ankusa source rotate-secret --replace`."
        }
    };
    format!("{SECOND_SENDER} {repair}")
}
