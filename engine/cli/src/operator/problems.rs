//! Prints problems and their advice, for `status`, `report` and `doctor`.

use ankusa_api::{Problem, Status};
use ankusa_config::Config;
use ankusa_problems::Severity;
use ankusa_runtime::advice::{Advice, Layout, wrap};
use ankusa_runtime::text::counted;
use serde_json::Value;

use super::status::omitted;
use crate::output::{date, escape, path, prose, prose_width};

const PROBLEMS_SHOWN: usize = 6;

/// What is wrong, and below it the advice. Both are escaped here.
pub(crate) fn render(config: &Config, indent: &str, message: &str, advice: &Advice) -> String {
    let complete = |command: &str| {
        escape(
            config
                .in_commands(&format!("`{command}`"))
                .trim_matches('`'),
        )
    };
    let layout = Layout {
        width: prose_width(),
        indent: &format!("{indent}  "),
        text: escape,
        command: &complete,
    };
    let mut lines = vec![wrap(&escape(message), indent, layout.width)];
    lines.extend(advice.lines(&layout));
    lines.join("\n")
}

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Error,
    Warning,
    Note,
    Acknowledged,
}

impl Level {
    fn of(problem: &Problem) -> Level {
        match problem.severity {
            _ if problem.acknowledged_until.is_some() => Level::Acknowledged,
            Severity::Error => Level::Error,
            Severity::Warning if problem.note => Level::Note,
            Severity::Warning => Level::Warning,
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Level::Error => "error",
            Level::Warning => "warning",
            Level::Note => "note",
            Level::Acknowledged => "acknowledged problem",
        }
    }
}

/// A paragraph for each sink whose backlog grows behind a limit of the node.
fn growing_backlogs(status: &Status) -> String {
    let paragraphs = status.sinks.iter().filter_map(|sink| {
        let cause = escape(sink.pace.as_ref()?.growing_because.as_ref()?);
        let name = path([&sink.tenant, &sink.source, &sink.sink]);
        let text = format!("The backlog of sink {name} is growing, because {cause}.");
        Some(format!("\n\n{}", prose(&text)))
    });
    paragraphs.take(PROBLEMS_SHOWN).collect()
}

/// The first line of `status`.
pub(super) fn verdict(status: &Status) -> String {
    let count = |level| {
        status
            .problems
            .iter()
            .filter(|own| Level::of(own) == level)
            .count() as u64
    };
    let levels = [
        Level::Error,
        Level::Warning,
        Level::Note,
        Level::Acknowledged,
    ];
    let present = levels.into_iter().filter(|level| count(*level) > 0);
    let mut counts =
        Vec::from_iter(present.map(|level| counted(count(level), level.noun()))).join(", ");
    if status.problems_total > status.problems.len() {
        counts.insert_str(0, "at least ");
    }
    match status.healthy {
        false => format!("FAILING: {counts}."),
        true if count(Level::Warning) > 0 => format!("WARNING: {counts}."),
        true if counts.is_empty() && !growing_backlogs(status).is_empty() => {
            "OK: Hooks arrive faster than they are delivered.".into()
        }
        true if counts.is_empty() => "OK: No action is needed.".into(),
        true => format!("OK: {counts}."),
    }
}

/// The most urgent problems, each after an empty line. `json` has the node of each.
pub(super) fn list(config: &Config, status: &Status, json: &Value) -> String {
    let mut screen = String::new();
    let mut shown = 0;
    for rows in incidents(status, json).into_iter().take(PROBLEMS_SHOWN) {
        for (place, row) in rows.into_iter().take(PROBLEMS_SHOWN).enumerate() {
            let problem = &status.problems[row];
            let node = json["problems"][row]["node"]
                .as_str()
                .filter(|_| !problem.code.starts_with("peer_"));
            let node = node.map(|node| format!(" on {node}")).unwrap_or_default();
            let (label, advice) = match problem.acknowledged_until {
                Some(until) => (format!("acknowledged until {}", date(until)), Advice::new()),
                None => (Level::of(problem).noun().into(), problem.advice.clone()),
            };
            let mut message = format!("{label}{node}: {}", problem.message);
            if !problem.id.is_empty() {
                message += &format!(" [{}]", problem.id);
            }
            let indent = if place == 0 { "" } else { "    " };
            screen += &format!("\n\n{}", render(config, indent, &message, &advice));
            shown += 1;
        }
    }
    screen
        + &omitted(status.problems.len().max(status.problems_total), shown)
        + &growing_backlogs(status)
}

/// The positions of the problems, each cause before those that follow from it. The most urgent group comes first.
fn incidents(status: &Status, json: &Value) -> Vec<Vec<usize>> {
    let problems = &status.problems;
    let node = |row: usize| &json["problems"][row]["node"];
    let mut groups = Vec::<Vec<usize>>::new();
    for (row, problem) in problems.iter().enumerate() {
        let is_cause = |at: &usize| {
            problems[*at].follows.is_none() && Some(&problems[*at].id) == problem.follows.as_ref()
        };
        let cause = (0..problems.len())
            .filter(is_cause)
            .min_by_key(|at| node(*at) != node(row));
        let first = cause.unwrap_or(row);
        match groups.iter_mut().find(|group| group[0] == first) {
            Some(group) => group.extend(cause.map(|_| row)),
            None => groups.push(cause.into_iter().chain([row]).collect()),
        }
    }
    groups
}
