//! Reports the quarantined hooks of each source. Pure.

use crate::config::{full_name, name_options};
use crate::health::problems::{Code, Problem, Subject};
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
