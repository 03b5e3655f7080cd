//! Shows the changes of the last reload that are not in effect until a restart. Pure.

use ankusa_api::Status;
use ankusa_config::Config;
use ankusa_operations::reload::data_dir;
use ankusa_problems::{Code, Problem, Severity, Subject};
use ankusa_runtime::advice::Advice;

pub(super) fn problem(status: &Status, config: &Config) -> Option<Problem> {
    let keys = status.restart_needed.join(", ");
    let unsafe_keys = status.replacement_unsafe.join(", ");
    let mut problem = Problem::warning(
        Code::RestartNeeded,
        Subject::Node,
        format!("These keys were changed and are not in effect until a restart: {keys}."),
        Advice::new()
            .run("Restart the node if this check passes", "ankusa doctor")
            .run(
                "If the change was a mistake, undo it and reload",
                "ankusa reload",
            ),
    );
    if !unsafe_keys.is_empty() {
        problem.severity = Severity::Error;
        problem.message += &format!(
            " A replacement host would miss hooks, because it would use the new {unsafe_keys}."
        );
    }
    // If `node.data_dir` has changed, a plain restart would leave the stored hooks in the old directory, so the advice
    // is replaced.
    if let Some(dir) = data_dir::left_behind(config) {
        let queue = &status.queue;
        let counts = [queue.waiting, queue.dead, queue.quarantined];
        problem.message += &format!(" {}", data_dir::message(&dir, Some(counts)));
        problem.advice = data_dir::NEXT_STEP.into();
    }
    (!keys.is_empty()).then_some(problem)
}
