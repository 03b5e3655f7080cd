//! Reports the quarantined hooks of each source. Pure.

use crate::config::{full_name, name_options};
use crate::health::problems::{Code, Problem, Subject};
use crate::health::traffic::Report;
use crate::records::quarantine::by_source::Quarantined;

pub(super) fn problem(count: &Quarantined) -> Problem {
    let names = [&*count.tenant, &*count.source];
    Problem::warning(
        Code::Quarantined,
        Subject::source(names),
        format!(
            "Hooks of source {} in quarantine: {}.",
            full_name(&names),
            count.hooks
        ),
        format!("Run `ankusa quarantine list {}`.", name_options(&names)),
    )
}

/// It has its own code, so that an acknowledgement of stray requests does not cover a wrong secret.
pub(super) fn failing_source(count: &Quarantined, traffic: &Report) -> Option<Problem> {
    let names = [&*count.tenant, &*count.source];
    let requests = traffic.quarantining.get(&names.map(String::from))?;
    Some(Problem::error(
        Code::SourceQuarantining,
        Subject::source(names),
        format!(
            "Source {} accepts no hooks: its last {requests} failed verification and were quarantined. The provider got 202 and does not retry.",
            full_name(&names)
        ),
        format!(
            "Correct the source's secret and reload, then run `ankusa quarantine release {}`.",
            name_options(&names)
        ),
    ))
}
