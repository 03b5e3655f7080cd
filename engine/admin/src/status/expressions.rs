//! Reports the invalid expressions with which a node can start. Each fails for every hook. Pure.

use ankusa_config::resolved::Source;
use ankusa_config::{Config, SourceConfig};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::advice::Advice;

const CAUSE: &str =
    "A string is followed by an invalid character, such as `;`, or `&&` in place of `and`.";

pub(super) fn of_source(source: &Source) -> Option<Problem> {
    let (keys, names) = (invalid_keys(source.as_written())?, source.id());
    Some(Problem::error(
        Code::ExpressionInvalid,
        Subject::source(names),
        format!(
            "These expressions of source {} fail for every hook: {keys}. {CAUSE}",
            names.full_name()
        ),
        super::closed::correct(source),
    ))
}

pub(super) fn of_lifecycle(config: &Config) -> Option<Problem> {
    let keys = invalid_keys(&config.lifecycle.source)?;
    Some(Problem::error(
        Code::ExpressionInvalid,
        Subject::Node,
        format!("These expressions of the section lifecycle fail for every event: {keys}. {CAUSE}"),
        Advice::new().run("Correct them, and reload", "ankusa reload"),
    ))
}

fn invalid_keys(source: &SourceConfig) -> Option<String> {
    let keys = &source.invalid_expressions;
    (!keys.is_empty()).then(|| keys.join(", "))
}
