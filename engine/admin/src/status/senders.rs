//! Limits what the sender of a request can put into a notification. Pure.
//!
//! Notifications go to chat rooms and pagers, and anyone can send a request to the ingest port. A sender must therefore
//! not be able to flood them, or to place a mention or a link in them.

use ankusa_problems::{Code, Listed, Problem, Scope, Subject};
use ankusa_runtime::advice::Advice;

/// The problems that appear in the status, but never in a notification.
const NOT_NOTIFIED: [Code; 3] = [
    Code::HooksGap,
    Code::DedupeKeyStopped,
    Code::DedupeUrlChanges,
];

/// Filters and rewrites the problems for notifications. `problems` must have the most urgent first. Anyone can choose
/// the path of a request, so all problems about unknown paths are replaced by a single one that quotes no path.
pub(super) fn for_notification(problems: Vec<Listed>) -> impl Iterator<Item = Listed> {
    let mut has_unknown_path = false;
    problems.into_iter().filter_map(move |mut listed| {
        let problem = &mut listed.problem;
        if NOT_NOTIFIED.contains(&problem.code) {
            return None;
        }
        if problem.code == Code::UnknownSource {
            if std::mem::replace(&mut has_unknown_path, true) {
                return None;
            }
            let cause = problem.cause.take();
            *problem = Problem::new(
                problem.severity,
                problem.code,
                Subject::Node,
                "Hooks got 404 or 503, because this node knows no source with their path.",
                Advice::new()
                    .run("See the paths", "ankusa status")
                    .step("If a provider uses one, correct its URL or add the source."),
            );
            problem.cause = cause;
        } else if matches!(problem.code.scope(), Scope::Source | Scope::Sink) {
            // The message can quote a hook's event type or key. These replacements keep a chat from turning that text
            // into a mention or a link.
            problem.message = problem.message.replace('@', "(at)").replace("://", "[:]//");
        }
        Some(listed)
    })
}

#[cfg(test)]
mod tests {
    use ankusa_problems::Set;
    use ankusa_problems::Severity;

    use super::*;

    #[test]
    fn unknown_paths_are_one_problem_and_quoted_text_is_no_mention_or_link() {
        let text = "@here https://a.example";
        let path = |name: &str| Subject::Path(name.into());
        let mut set = Set::new(None, [("unknown_source:/known".into(), 1)].into());
        set.extend([
            Problem::error(Code::UnknownSource, path("/known"), text, ""),
            Problem::warning(Code::UnknownSource, path("/a"), text, ""),
            Problem::warning(Code::UnknownSource, path(text), text, ""),
            Problem::warning(Code::DedupeMismatch, Subject::Node, text, ""),
            Problem::warning(Code::DedupeKeyStopped, Subject::Node, text, ""),
            Problem::warning(Code::DedupeUrlChanges, Subject::Node, text, ""),
        ]);
        let told = Vec::from_iter(for_notification(set.into_sorted()));
        let [paths, mismatch] = &told[..] else {
            panic!("{told:?}");
        };
        assert_eq!(paths.problem.id(), "unknown_source");
        assert_eq!(
            (paths.problem.severity, paths.acknowledged_until),
            (Severity::Warning, None)
        );
        assert!(!format!("{paths:?}").contains("here"));
        assert_eq!(mismatch.problem.message, "(at)here https[:]//a.example");
    }
}
