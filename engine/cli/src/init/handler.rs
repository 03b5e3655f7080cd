//! Writes the settings that a provider's handler needs and that are not its defaults, and says what changes for it.

use ankusa_config::providers::defaults::{Decisions, schedule};
use ankusa_config::providers::{Retries, about, facts};

use super::file::Lines;
use super::{Destination, SourceArgs};

fn is_http(args: &SourceArgs) -> bool {
    matches!(args.to, Some(Destination::Http(_)))
}

/// A pull sink has no key `adopted`, so without `sign_as` its source lacks the retries of an adopted handler.
pub(super) fn write_source(lines: &mut Lines, args: &SourceArgs) {
    if args.forwards_signature() && !is_http(args) {
        let keys = schedule(args.provider()).map(|(key, value)| format!("{key}: {value}"));
        lines.add(
            &format!("    retry: {{ {}, on_duplicate: true }}", keys.join(", ")),
            "at least three days",
        );
    }
}

/// A sink with `sign_as: provider` has all of these settings by default.
pub(super) fn write_sink(lines: &mut Lines, args: &SourceArgs) {
    let is_adopted = args.forwards_signature();
    if !is_http(args) || (args.sign_as.is_some() && !is_adopted) {
        return;
    }
    if is_adopted {
        lines.fixed("        adopted: true # a rejected hook is kept, and retried hourly");
    }
    let Some(decisions) = Decisions::of(args.provider()) else {
        return;
    };
    if let Some(timeout_ms) = decisions.attempt_timeout_ms.filter(|_| !is_adopted) {
        lines.add(&format!("        timeout_ms: {timeout_ms}"), "");
    }
    lines.fixed("        decisions: provider # requests that only your handler may answer");
    lines.add(
        &format!("        reply_timeout_ms: {}", decisions.wait_ms),
        "just below the provider's timeout",
    );
    if let Some(names) = decisions.headers {
        lines.add(&format!("        reply_headers: [{names}]"), "");
    }
}

/// What changes for the handler.
pub(super) fn notes(args: &SourceArgs) -> String {
    let facts = facts(args.provider());
    let mut notes = String::new();
    if facts.retries == Retries::Never && args.is_signed() {
        notes += "\nThis provider never retries, but the node does: after a failure or a timeout, your handler\nwill see repeats of an event.\n";
    }
    if facts.retries == Retries::Never {
        notes += "\nThis provider does not send a refused event again. So that a wrong secret loses none, add\n`on_verify_failure: quarantine` to the source; see docs/guides/verification.md.\n";
    }
    if args.provider() == "github" {
        notes += "With `backfill`, the node also asks GitHub for missed events; see docs/guides/providers.md.\n";
    }
    if facts.reads_replies {
        notes += match is_http(args) {
            true => {
                "\nThis provider reads replies. For an event, it gets your handler's successful response if that\narrives within reply_timeout_ms, and a fixed response otherwise.\n"
            }
            false => {
                "\nThis provider reads replies, but will get a fixed response: only an HTTP URL in --to can reply.\n"
            }
        };
    }
    let about = |key| about(args.provider(), key);
    let mut unrecognized = Vec::from_iter(about("own_url"));
    match about("decisions") {
        Some(requests) if is_http(args) => {
            notes += &match about("rare_decisions") {
                Some(_) => format!("\nIf you use {requests}, only your handler answers them.\n"),
                None => format!("\nOnly your handler answers {requests}.\n"),
            };
            notes += "Without its answer in time, the provider gets a 5xx, and the request is not retried.\n";
        }
        requests => unrecognized.extend(requests),
    }
    if let Some(event) = about("awaited").filter(|_| is_http(args)) {
        notes += &format!(
            "\nA person waits for the response to {event}, so the node delays it until your\nhandler has finished, for at most reply_timeout_ms. If your handler needs longer, set that\nhigher in the sink, together with `decisions: provider`.\n"
        );
    }
    let waits = facts.reads_replies || about("decisions").or(about("awaited")).is_some();
    if waits && is_http(args) && args.order_by.is_some() {
        notes += "\nWith --order-by, a request that waits for your handler also waits for the earlier hooks of its\ngroup, so one that fails can make it time out. Give each kind of request a group. Decisions\nhave no group, and are sent one at a time. See docs/guides/groups.md.\n";
    }
    if !unrecognized.is_empty() {
        notes += &format!(
            "\nKeep these requests on your handler's own URL, because the node would answer them with a success:\n{}.\n",
            unrecognized.join("; ")
        );
    }
    if let Some(note) = about("note").filter(|_| args.is_signed()) {
        notes += &format!("\n{}\n", note.replace(". ", ".\n"));
    }
    notes
}
