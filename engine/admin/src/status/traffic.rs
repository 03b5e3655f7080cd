//! Shows refused requests and silent sources in the status view, and as problems. Pure.
//!
//! The input is the traffic monitor's report on the last hour. A source is *silent* if it has received no hook for
//! longer than its `expect_every_ms`.

mod connects;

use std::cmp::Reverse;

use ankusa_api as api;
use ankusa_api::verdict::advice::wrong_path;
use ankusa_api::{Refusals, SourceRefusals};
use ankusa_health::traffic::{Finding, Report, Silent, UnknownPath, WINDOW_MS};
use ankusa_problems::{Code, Problem, Severity, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::metrics::{RefusalCause as Cause, SourceRefusal as Refusal};
use ankusa_runtime::names::SourceId;
use ankusa_runtime::text::duration;

const SOURCES_MAX: usize = 1000;
const PATHS_MAX: usize = 20;
pub(super) const RESEND: &str = "Then resend what the provider does not retry.";

/// The `refusals` member of the view. Sources with the most refusals come first.
pub(super) fn view(report: &Report) -> Refusals {
    let mut sources: Vec<_> = report.sources.iter().collect();
    sources.sort_by_key(|source| Reverse(source.window.requests() - source.window.accepted));
    let sources = sources.iter().take(SOURCES_MAX).map(|source| {
        let refused = source.window.refusals();
        let refused = refused.map(|(refusal, count)| (refusal.word().into(), count.into()));
        SourceRefusals {
            tenant: source.name.tenant.clone(),
            source: source.name.source.clone(),
            accepted: source.window.accepted,
            refused: refused.collect(),
        }
    });
    let paths = report.unknown_paths.iter().take(PATHS_MAX);
    let paths = paths.map(|unknown| api::UnknownPath {
        path: unknown.path.clone(),
        requests: unknown.requests,
    });
    let unserved = report.unserved.reasons();
    Refusals {
        window_ms: WINDOW_MS,
        sources: sources.collect(),
        unknown_paths: paths.collect(),
        unserved: unserved
            .map(|(reason, count)| (reason.word().into(), count.into()))
            .collect(),
    }
}

pub(super) fn problems(report: &Report) -> impl Iterator<Item = Problem> {
    let of_sources = report.sources.iter();
    let mut findings: Vec<_> = of_sources
        .flat_map(|source| source.findings.iter().map(move |found| (source, found)))
        .collect();
    findings.sort_by_key(|(_, found)| Reverse((found.is_ongoing, found.refused)));
    let refusing = findings.into_iter();
    let misdirected = report.unknown_paths.iter().filter(|path| path.is_problem);
    (refusing.map(|(source, found)| refusing_source(&source.name, found)))
        .chain(report.silent.iter().map(silent_source))
        .chain(misdirected.map(|path| unknown_path(path, report.accepted)))
        .chain(dropped_requests(report))
        .chain(connects::problem(&report.failed_connects))
}

fn dropped_requests(report: &Report) -> Option<Problem> {
    let at_limits = report
        .unserved
        .reasons()
        .filter(|(reason, _)| reason.is_limit());
    let counts =
        Vec::from_iter(at_limits.map(|(reason, count)| format!("{count} {}", reason.word())));
    (!counts.is_empty()).then(|| {
        Problem::warning(
            Code::RequestsDropped,
            Subject::Node,
            format!(
                "In the last hour, the node dropped unverified requests at a limit: {}.",
                counts.join(", ")
            ),
            "Search the node's log for \"dropped\", which names the clients. If one is a provider or your proxy, raise the limit that the log names. Otherwise no action is needed.",
        )
    })
}

fn refusing_source(names: &SourceId, found: &Finding) -> Problem {
    let (code, result, remedy) = match found.cause {
        Cause::Verification => (
            Code::VerificationFailing,
            format!("failed verification ({}) and got 401", found.reason.word()),
            match found.reason {
                Refusal::TimestampTooOld | Refusal::TimestampInFuture => {
                    "Check this host's clock and the source's verify.tolerance_seconds.".into()
                }
                Refusal::AddressNotAllowed => {
                    "Compare the client address in the log with the source's allow_from. If it is that of a proxy, set http.trusted_proxies.".into()
                }
                Refusal::MissingSignature | Refusal::MalformedSignature | Refusal::BadScheme => {
                    "Check that the source has the right provider, that the provider signs its hooks, and that no proxy removes the signature.".into()
                }
                _ => super::wrong_secret::advice(names.as_deref(), found.others_verify),
            },
        ),
        Cause::TooLarge => (
            Code::HooksTooLarge,
            "exceeded the body limit and got 413".into(),
            "The node cannot verify such a request. If the provider shows a 413, raise the limit that the node's log names. If the log says that it is fixed, make the provider send smaller requests.".into(),
        ),
        Cause::RateLimited => (
            Code::HooksRateLimited,
            "exceeded a limit and got 429".into(),
            "Raise the limit in rate_limits; the node's log names its scope.".into(),
        ),
        Cause::ProviderUnavailable => (
            Code::ProviderUnavailable,
            "got 503, because the node could not download the provider's certificate or key, or confirm a subscription".into(),
            "Search the node's log for \"cannot download\" or \"cannot confirm\"; it names the cause.".into(),
        ),
        Cause::QuarantineLimit => (
            Code::QuarantineRefusing,
            "failed verification and were refused, because the quarantine is at a limit or the tenant has used its share".into(),
            "Check the source's secret. Release the quarantined hooks and purge only those that are not genuine, or raise the limits in quarantine if the disk has room.".into(),
        ),
        Cause::DeliveryLoop => (
            Code::DeliveryLoop,
            "got 422, because a sink delivers hooks back to this source in a loop".into(),
            Advice::new()
                .run("Find the sink", "ankusa dlq causes")
                .step("Correct its URL, and replay its dead letters."),
        ),
        Cause::Unavailable => (
            Code::HooksUnavailable,
            "got 503 or 409, because the source was closed or the node could not commit them".into(),
            "Look in the node's log for a closed source, an outage or an overload.".into(),
        ),
    };
    let (name, refused) = (names.full_name(), found.refused);
    let message = match found.requests {
        Some(all) => {
            format!("Source {name}: {refused} of {all} requests in the last hour {result}.")
        }
        None => format!(
            "Source {name}: since its last accepted hook, {refused} of its requests {result}."
        ),
    };
    let severity = Severity::error_if(found.is_ongoing);
    let advice = match found.cause {
        Cause::DeliveryLoop => remedy,
        // A hook that got 503 may have been stored after all, so the advice points to the report instead of asking for
        // a resend.
        Cause::Unavailable => remedy.run("See whether events must be resent", "ankusa report"),
        _ => remedy.step(RESEND),
    };
    Problem::new(
        severity,
        code,
        Subject::Source(names.clone()),
        message,
        advice,
    )
}

fn silent_source(silent: &Silent) -> Problem {
    let name = silent.name.full_name();
    let (silence, limit) = (duration(silent.silent_ms), duration(silent.expect_every_ms));
    Problem::error(
        Code::SourceSilent,
        Subject::Source(silent.name.clone()),
        format!(
            "Source {name} has received no hook on this node for {silence}; its expect_every_ms is {limit}."
        ),
        "Check at the provider that the endpoint is enabled and that its deliveries succeed. If the silence is normal, raise expect_every_ms.",
    )
}

fn unknown_path(unknown: &UnknownPath, accepted: u64) -> Problem {
    // Escape the backticks in the path, which the sender has chosen, because the console shows text between backticks
    // as a command.
    let (path, requests) = (unknown.path.replace('`', "%60"), unknown.requests);
    let (result, advice) = match unknown.may_be_unread {
        true => (
            "got 503: the node has not yet read the shared settings, which may have a source with that path",
            Advice::new().run("Check the access to the backup store", "ankusa doctor"),
        ),
        false => (
            "got 404: no source on this node has that path",
            wrong_path(&[]),
        ),
    };
    Problem::new(
        Severity::error_if(accepted == 0),
        Code::UnknownSource,
        Subject::Path(unknown.path.clone()),
        format!("{requests} hooks for \"{path}\" {result}."),
        advice.step(RESEND),
    )
}
