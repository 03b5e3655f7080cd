//! The problem of senders that cannot connect to the ingest port. Pure.

use std::collections::BTreeSet;

use ankusa_health::traffic::FailedRun;
use ankusa_net::server::ConnectFailure;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;

pub(super) fn problem(runs: &[FailedRun]) -> Option<Problem> {
    if runs.is_empty() {
        return None;
    }
    let mut message = String::from(
        "Connections to the ingest port keep failing, and no hook has arrived since they began.",
    );
    let mut advice = Advice::new();
    let (mut members, mut explained) = (BTreeSet::new(), BTreeSet::new());
    for run in runs {
        let (cause, step) = explain(run.cause);
        let FailedRun {
            connections,
            client,
            ..
        } = run;
        message += &format!(" {connections} failed because {cause}, the last from {client}.");
        members.insert(match run.is_of_others {
            true => cause.into(),
            false => format!("{client}: {cause}"),
        });
        if !explained.insert(cause) {
            continue;
        }
        advice = match run.cause {
            ConnectFailure::CertificateRejected | ConnectFailure::WrongName => {
                advice
                    .run(step, "ankusa doctor")
                    .step("If you change http.tls.cert, restart the node. This problem fails the check until then.")
                    .step("If the client is a monitor, make it trust the certificate and use its name.")
            }
            _ => advice.step(step),
        };
    }
    let advice = advice.step("Then resend what the provider does not retry.");
    Some(Problem {
        members,
        ..Problem::error(Code::ConnectionsFailing, Subject::Node, message, advice)
    })
}

/// Returns the description of a failure, and the step that repairs it.
fn explain(failure: ConnectFailure) -> (&'static str, &'static str) {
    match failure {
        ConnectFailure::CertificateRejected => (
            "the client rejected the certificate",
            "Check that http.tls.cert has the whole chain, and the name in the sender's URL",
        ),
        ConnectFailure::WrongName => (
            "the certificate lacks the name that the client asked for",
            "Check that the certificate has the name in the sender's URL",
        ),
        ConnectFailure::Incompatible(_) => (
            "the client has no TLS version, cipher or signature scheme in common with the node",
            "Update the sender, or end TLS in a proxy. The node needs TLS 1.2 or 1.3, with ECDHE and AES-GCM or ChaCha20.",
        ),
        ConnectFailure::PlainRequest => (
            "the client sent a hook without TLS",
            "Change the sender's URL from http:// to https://.",
        ),
        ConnectFailure::TlsOnPlainPort => (
            "the client uses TLS, and the port does not",
            "Give the sender an http:// URL, or set http.tls.",
        ),
        ConnectFailure::MissingProxyHeader => (
            "a trusted proxy sent no PROXY protocol header",
            "Enable the PROXY protocol in the proxy, also for health checks, or remove http.proxy_protocol.",
        ),
        ConnectFailure::UnexpectedProxyHeader => (
            "the client sent an unexpected PROXY protocol header",
            "Set http.proxy_protocol: true and add the proxy to http.trusted_proxies, or turn the protocol off in the proxy.",
        ),
        ConnectFailure::Other => unreachable!("such failures are never reported"),
    }
}
