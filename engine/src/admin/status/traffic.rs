//! Shows refused requests and silent sources in the status view, and as problems. Pure.

use std::cmp::Reverse;

use crate::admin::api::{self, Refusals, SourceRefusals};
use crate::health::problems::{Code, Problem, Severity, Subject};
use crate::health::traffic::{Finding, Report, Silent, UnknownPath, WINDOW_MS};
use crate::host_loss::backup::text::duration;
use crate::platform::metrics::added::{RefusalCause as Cause, SourceRefusal as Refusal};
use crate::platform::names::SourceId;

const SOURCES_MAX: usize = 1000;
const PATHS_MAX: usize = 20;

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
    let wrong_secret = super::wrong_secret::next_step(found.others_verify);
    let (code, result, remedy) = match found.cause {
        Cause::Verification => (
            Code::VerificationFailing,
            format!("failed verification ({}) and got 401", found.reason.word()),
            match found.reason {
                Refusal::TimestampTooOld | Refusal::TimestampInFuture => {
                    "Check this host's clock and the source's verify.tolerance_seconds."
                }
                Refusal::AddressNotAllowed => {
                    "Compare the client address in the log with the source's allow_from. If it is that of a proxy, set http.trusted_proxies."
                }
                Refusal::MissingSignature | Refusal::MalformedSignature | Refusal::BadScheme => {
                    "Check that the source has the right provider, that the provider signs its hooks, and that no proxy removes the signature."
                }
                _ => wrong_secret.as_str(),
            },
        ),
        Cause::TooLarge => (
            Code::HooksTooLarge,
            "exceeded the body limit and got 413".into(),
            "The node cannot verify such a request. If the provider shows a 413, raise the limit that the node's log names.",
        ),
        Cause::RateLimited => (
            Code::HooksRateLimited,
            "exceeded a limit and got 429".into(),
            "Raise the limit in rate_limits; the node's log names its scope.",
        ),
        Cause::ProviderUnavailable => (
            Code::ProviderUnavailable,
            "got 503, because the node could not download the provider's certificate or key, or confirm a subscription".into(),
            "Search the node's log for \"cannot download\" or \"cannot confirm\"; it names the cause.",
        ),
        Cause::QuarantineLimit => (
            Code::QuarantineRefusing,
            "failed verification and were refused, because the quarantine is at a limit or the tenant has used its share".into(),
            "Check the source's secret. Release the quarantined hooks and purge only those that are not genuine, or raise the limits in quarantine if the disk has room.",
        ),
        Cause::DeliveryLoop => (
            Code::DeliveryLoop,
            "got 422, because a sink delivers hooks back to this source in a loop".into(),
            "Run `ankusa dlq causes` to find the sink. Correct its URL, and replay its dead letters.",
        ),
        Cause::Unavailable => (
            Code::HooksUnavailable,
            "got 503 or 409, because the node could not commit them".into(),
            "Look in the node's log for an outage or overload.",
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
    let severity = match found.is_ongoing {
        true => Severity::Error,
        false => Severity::Warning,
    };
    let next_step = match found.cause {
        Cause::DeliveryLoop => remedy.into(),
        // The hooks may have been kept.
        Cause::Unavailable => {
            format!("{remedy} `ankusa report` says whether events must be resent.")
        }
        _ => format!("{remedy} Then resend from the provider what it does not retry."),
    };
    Problem::new(
        severity,
        code,
        Subject::Source(names.clone()),
        message,
        next_step,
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
    // The console shows text between backticks as a command.
    let (path, requests) = (unknown.path.replace('`', "%60"), unknown.requests);
    Problem::new(
        Severity::error_if(accepted == 0),
        Code::UnknownSource,
        Subject::Path(unknown.path.clone()),
        format!("{requests} hooks for \"{path}\" got 404: no source on this node has that path."),
        "Correct the URL at the provider, or add the source on every node. Then resend from the provider what it does not retry.",
    )
}
