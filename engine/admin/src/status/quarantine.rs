//! Reports the sources that have hooks in *quarantine*, where requests that failed verification are kept, and the
//! sources whose latest requests have all been quarantined. Pure.

use ankusa_health::traffic::Report;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_quarantine::by_source::Quarantined;
use ankusa_runtime::advice::Advice;
use ankusa_runtime::names::SourceId;

use super::wrong_secret;

pub(super) fn problem(count: &Quarantined) -> Problem {
    let names = count.names();
    let source_options = names.name_options();
    Problem::warning(
        Code::Quarantined,
        Subject::source(names),
        format!(
            "Hooks of source {} in quarantine: {}.",
            names.full_name(),
            count.hooks
        ),
        Advice::new().run(
            "List them",
            format!("ankusa quarantine list {source_options}"),
        ),
    )
}

/// Reports a source that quarantines every request. This problem has its own code, so that an operator who acknowledges
/// a few stray requests does not also hide a wrong secret.
pub(super) fn failing_source(names: SourceId<&str>, traffic: &Report) -> Option<Problem> {
    let key = SourceId::owned(names.tenant, names.source);
    let requests = traffic.quarantining.get(&key)?;
    let source_options = names.name_options();
    Some(Problem::error(
        Code::SourceQuarantining,
        Subject::source(names),
        format!(
            "Source {} accepts no hooks: its last {requests} failed verification and were quarantined. The provider got 202 and does not retry.",
            names.full_name()
        ),
        // The first step is to see the reason, because it can be an old timestamp or a missing signature instead of a
        // wrong secret.
        Advice::new()
            .run(
                "See the reason",
                format!("ankusa quarantine list {source_options}"),
            )
            .then(wrong_secret::steps(names))
            .then(release(names)),
    ))
}

/// The step that follows the repair of a source.
pub(super) fn release(names: SourceId<&str>) -> Advice {
    let command = format!("ankusa quarantine release {}", names.name_options());
    Advice::new().run("Then release the hooks", command)
}
