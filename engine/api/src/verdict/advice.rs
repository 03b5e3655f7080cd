//! The texts that tell an operator what happened in a gap, and what to do about it. Pure.
//!
//! A *gap* is a period in which an event may not have been stored. The steps are to repair its cause, to have the
//! provider resend the events, and to *settle* the gap, which records that it has been dealt with.

use ankusa_config::providers::Retries;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::gaps::Cause;
use ankusa_runtime::names::SourceId;
use ankusa_runtime::text::duration;

use crate::{MissedEvents, Resend};

const COMPARE_SECRETS: &str = "A request with another secret is refused again, so compare the source's secret with the provider's.";

/// The advice for requests to a path that no source has. It names the existing `paths`, or a command that lists them if
/// `paths` is empty.
pub fn wrong_path(paths: &[String]) -> Advice {
    let step = "Correct the URL at the provider, or add the source on every node.";
    match paths {
        [] => Advice::from(step).run("List the existing paths", "ankusa source list"),
        _ => format!("{step} These paths exist: {}.", paths.join(", ")).into(),
    }
}

/// Returns the steps that repair the cause of a gap, which must come before the provider resends. `is_of_node` means
/// that a cause which affects the whole node still continues.
pub(super) fn repair(missed: &MissedEvents, is_of_node: bool, paths: &[String]) -> Advice {
    if is_of_node {
        return Advice::new().run("The cause continues, so first repair it", "ankusa status");
    }
    let advice = match missed.causes.contains(&Cause::UnknownSource) {
        true => wrong_path(paths),
        false => Advice::new(),
    };
    if missed.continues && missed.causes != [Cause::UnknownSource] {
        advice.run(
            "The refusals continue until a hook is accepted. First repair their cause",
            "ankusa hook list --state refused",
        )
    } else if missed.causes.contains(&Cause::Verification) {
        // The source accepts hooks again, but another of its senders may still have the wrong secret.
        advice.step(COMPARE_SECRETS)
    } else {
        advice
    }
}

pub(super) fn resend(retries: Retries, missed: &MissedEvents) -> String {
    let rule = match retries {
        Retries::Unknown => "It is not known whether the provider retries".into(),
        Retries::Never => "The provider does not retry".into(),
        Retries::For { period_ms } => format!("The provider retries for {}", duration(period_ms)),
    };
    match missed.resend {
        Resend::Provider if missed.needs_no_action() => {
            format!("{rule}, so it should resend them by itself.")
        }
        Resend::Provider => format!("{rule}. Check there that the retries succeed."),
        Resend::Backfill => "The source's backfill asks the provider to resend them.".into(),
        Resend::Peer => format!(
            "{rule}, but another node was running. Only requests that were sent to the absent node have failed; resend those at the provider."
        ),
        Resend::Unknown => {
            format!("{rule}. Look for failed deliveries at the provider, and resend them.")
        }
        Resend::Manual => format!(
            "{rule}. Resend the failed deliveries at the provider, or read the current state from its API."
        ),
    }
}

/// The step with the command that settles one source's gaps between `since_ms` and `before_ms`.
pub fn settle(missed: &MissedEvents, since_ms: u64, before_ms: u64) -> Advice {
    let source_options = SourceId::new(&missed.tenant, &missed.source).name_options();
    let [since, before] = [since_ms, before_ms]
        .map(|ms| jiff::Timestamp::from_millisecond(ms as i64).unwrap_or_default());
    let text = match missed.needs_no_action() {
        true => "To pass the daily check now, settle the gap",
        false => "Once you have dealt with it, settle the gap",
    };
    Advice::new().run(
        text,
        format!("ankusa report --settle {source_options} --since {since} --before {before}"),
    )
}

/// The next step for a cause that the provider's retries do not repair.
pub(super) fn own_step(cause: Cause) -> Option<&'static str> {
    Some(match cause {
        Cause::TooLarge => {
            "If the provider shows a 413, raise the body limit and resend those deliveries."
        }
        Cause::Silence => {
            "Look for failed deliveries at the provider, and resend them. If the silence is normal, raise expect_every_ms."
        }
        Cause::QuarantineExpired => {
            "The provider got 202 for them. If they were genuine, resend them there."
        }
        Cause::MissingSink => {
            "If the sink is still wanted, restore it, and resend the hooks of this period to it from the archive."
        }
        _ => return None,
    })
}

/// Describes what happened for each of the causes, in clauses that are separated by semicolons.
pub fn explain_all(causes: &[Cause]) -> String {
    Vec::from_iter(causes.iter().map(|cause| explain(*cause))).join("; ")
}

fn explain(cause: Cause) -> &'static str {
    match cause {
        Cause::Restart => "a restart took longer than the provider waits",
        Cause::Stop => "a node was stopped",
        Cause::Crash => "a node crashed",
        Cause::Restore => "a lost host left no record after its last backup",
        Cause::Stall => "a node was suspended",
        Cause::Certificate => "a node had no valid certificate",
        Cause::Unready => "a node was not ready",
        Cause::Dropped => "requests were dropped at a limit",
        Cause::Refused => "verified requests were refused",
        Cause::RateLimited => "requests exceeded the rate limit of their address",
        Cause::Verification => "requests failed verification",
        Cause::ProviderKey => "the provider's key was unavailable",
        Cause::TooLarge => "requests were too large",
        Cause::UnknownSource => {
            "requests got 404 or 503, because the node knew no source with their path"
        }
        Cause::InvalidRequest => "requests had a wrong method, or were invalid or incomplete",
        Cause::Silence => "no hook arrived within expect_every_ms",
        Cause::QuarantineExpired => "hooks expired in quarantine",
        Cause::MissingSink => "the node's file lacked a sink",
        Cause::Connection => "senders could not connect",
        Cause::Starting => "a starting node refused requests",
        Cause::Other => "a newer release recorded a gap",
    }
}
