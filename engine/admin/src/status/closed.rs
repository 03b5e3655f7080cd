//! Reports the sources and sinks that can accept no hook until the operator acts. Pure.
//!
//! A source is *closed* if its verification settings would let anyone pass, or if its stored settings cannot be
//! decrypted.

use ankusa_api::SinkStatus;
use ankusa_config::resolved::Source;
use ankusa_config::{Config, OnVerifyFailure};
use ankusa_delivery::dispatch::AttemptCause;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SourceId;

pub(super) fn of_source(source: &Source) -> Option<Problem> {
    let (why, names) = (source.as_written().closed.as_ref()?, source.id());
    let advice = correct(source);
    let advice = match source.as_written().on_verify_failure {
        OnVerifyFailure::Reject => advice.step(super::traffic::RESEND),
        OnVerifyFailure::Quarantine => advice.then(super::quarantine::release(names)),
        OnVerifyFailure::AcceptFlag => advice,
    };
    Some(Problem::error(
        Code::SourceClosed,
        Subject::source(names),
        format!(
            "Source {} verifies no hook, because {why}.",
            names.full_name()
        ),
        advice,
    ))
}

/// How to change the settings of `source`.
pub(super) fn correct(source: &Source) -> Advice {
    match source.is_managed() {
        true => "Correct the source in the console or with `ankusa source apply`.".into(),
        false => Advice::new()
            .run("Correct the source, and reload", "ankusa reload")
            .step("If you correct a variable in the node's environment, restart the node instead."),
    }
}

/// The problem of a managed sink that `egress.managed_allow` forbids.
pub(super) fn of_sink(config: &Config, view: &SinkStatus) -> Option<Problem> {
    let source = config.source(&view.tenant, &view.source)?;
    let sink = source.sinks().find(|sink| sink.config.name == view.sink)?;
    let was_refused = view.waiting > 0 && view.failure.cause == Some(AttemptCause::Egress);
    let host = config.missing_managed_allow(&sink, was_refused)?;
    Some(Problem::error(
        Code::SinkForbidden,
        Subject::sink(view.names()),
        format!(
            "The hooks of sink {} wait, because managed sources may not reach {host}.",
            view.names().full_name()
        ),
        Advice::new().run(
            format!(
                "If every tenant may reach that host, add `managed_allow: [\"{host}\"]` to egress, or add the host to the existing list. Reload"
            ),
            "ankusa reload",
        ),
    ))
}

/// The problem of a managed source that cannot be decrypted. `key` is `tenant/name`.
pub(super) fn of_locked(key: &str) -> Option<Problem> {
    let (tenant, name) = key.split_once('/')?;
    Some(Problem::error(
        Code::SourceClosed,
        Subject::source(SourceId::new(tenant, name)),
        format!(
            "Source {key} gets 503 and its hooks wait, because it is encrypted with a key that is not in backup.signing_key."
        ),
        "Add the earlier key to the end of backup.signing_key, and restart. If it is lost, create the source again with the same sink names.",
    ))
}
