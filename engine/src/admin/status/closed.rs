//! Reports the sources that can accept no hook until the operator acts. Pure.

use crate::config::resolved::Source;
use crate::health::problems::{Code, Problem, Subject};
use crate::platform::advice::Advice;

pub(super) fn of_source(source: &Source) -> Option<Problem> {
    let (why, names) = (source.options().closed.as_ref()?, source.id());
    let advice = match source.is_managed() {
        true => "Correct the source in the console or with `ankusa source apply`.".into(),
        false => Advice::new().run("Correct the source, and reload", "ankusa reload"),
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
