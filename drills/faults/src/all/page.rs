//! Renders the report for readers who are new to the project. All counts come from the drills' output.

use std::collections::VecDeque;
use std::fmt::Write as _;

use super::counts::{controls, deeds, sums};
use super::environment::host_facts;
use super::{AllPlan, End, Outcome, Part};
use crate::mutations::Mutation;
use crate::sync_mode;

/// Renders the report as Markdown.
pub fn page(plan: &AllPlan, outcomes: &[Outcome], to_come: &VecDeque<Part>) -> String {
    let mut out = String::from(INTRODUCTION);
    verdict(&mut out, outcomes, to_come.len());
    kept(&mut out, outcomes);
    negative_controls(&mut out, outcomes);
    left_out(&mut out, outcomes, to_come);
    out.push_str("\n## Environment\n\n");
    for (name, value) in host_facts(plan) {
        let _ = writeln!(out, "- {name}: {value}");
    }
    out.push_str("\n## Drill output\n");
    for outcome in outcomes {
        details(&mut out, outcome);
    }
    out
}

const INTRODUCTION: &str = "# Durability report

ankusa receives webhooks over HTTP, stores them on disk and delivers them to an application. A webhook is
*acknowledged* when its sender gets `201`. ankusa guarantees that an acknowledged webhook is delivered
unchanged, at least once.

The drills in this report test that guarantee. In each, a client sends webhooks and records every response,
the drill injects faults and restarts the node, and a receiver records every delivery. The two records are
then compared.

";

fn ran(outcomes: &[Outcome]) -> impl Iterator<Item = &Outcome> {
    let did = |outcome: &&Outcome| !matches!(outcome.end, End::LeftOut(_));
    outcomes.iter().filter(did)
}

fn verdict(out: &mut String, outcomes: &[Outcome], to_come: usize) {
    // The mutations test the drills themselves, and have their own table.
    let drills = ran(outcomes).filter(|outcome| outcome.part.name != "mutations");
    let count = drills.count();
    let failed: Vec<&str> = ran(outcomes)
        .filter(|outcome| outcome.end == End::Failed)
        .map(|outcome| outcome.part.name)
        .collect();
    let left_out = outcomes.len() - ran(outcomes).count();
    let seconds: u64 = ran(outcomes).map(|outcome| outcome.took.as_secs()).sum();
    let _ = match failed.as_slice() {
        [] => write!(out, "**All {count} drills that ran passed**"),
        some => write!(
            out,
            "**{} of the {count} drills that ran FAILED: {}**",
            some.len(),
            some.join(", ")
        ),
    };
    let _ = write!(out, ", in {} minutes", seconds.div_ceil(60));
    if left_out > 0 {
        let _ = write!(out, "; skipped: {left_out} ([why](#skipped))");
    }
    if to_come > 0 {
        let _ = write!(out, "; **not run: {to_come}** ([which](#skipped))");
    }
    out.push_str(".\n\n");
}

fn kept(out: &mut String, outcomes: &[Outcome]) {
    out.push_str(
        "## Results\n\n| drill | faults injected | acknowledged | recovered | missing | altered \
         | invented | doubled | repeated | |\n|---|---|--:|--:|--:|--:|--:|--:|--:|---|\n",
    );
    for outcome in ran(outcomes).filter(|outcome| outcome.part.name != "mutations") {
        let s = sums(&outcome.lines);
        let cells = match (s.acked, s.recovered) {
            // An enumeration checks each case separately and prints no totals.
            (0, Some(_)) => "– | – | – | – | – | – | –".to_owned(),
            (acked, recovered) => format!(
                "{} | {} | {} | {} | {} | {} | {}",
                if acked > 0 {
                    acked.to_string()
                } else {
                    "–".to_owned()
                },
                recovered.map_or("–".to_owned(), |count| count.to_string()),
                s.missing,
                s.altered,
                s.invented,
                s.duplicates,
                s.extra
            ),
        };
        let mut word = result(outcome);
        if !s.others.is_empty() {
            let _ = write!(word, ": {}", s.others.join(", "));
        }
        let _ = writeln!(
            out,
            "| [{0}](#{0}) | {1} | {cells} | {word} |",
            outcome.part.name,
            deeds(&outcome.lines).unwrap_or_else(|| "see below".to_owned()),
        );
    }
    out.push_str(
        "\n- *acknowledged*, *recovered*: totals over all comparisons. A webhook that is checked \
         after each of ten power cuts counts ten times.\n- *missing*: acknowledged and never \
         delivered. *altered*: delivered with different bytes. *invented*: delivered and never \
         sent. *doubled*: one event became two webhooks. **These four must be 0.**\n- \
         *repeated*: the same webhook delivered again. A limited number is allowed after a \
         crash: the receiver can detect repeats by id.\n",
    );
}

fn negative_controls(out: &mut String, outcomes: &[Outcome]) {
    out.push_str(
        "\n## Negative controls\n\nEach control enables a deliberate bug in the node. The drill \
         must then detect missing webhooks or another violation.\n\n",
    );
    table_of_controls(out, ran(outcomes));
}

/// Appends a row for each deliberate bug that one of the drills has run with.
pub(super) fn table_of_controls<'a>(out: &mut String, outcomes: impl Iterator<Item = &'a Outcome>) {
    out.push_str("| Drill | Deliberate bug | Detected | Missing hooks |\n|---|---|---|--:|\n");
    for outcome in outcomes {
        for control in controls(&outcome.lines) {
            let detected = match (control.caught, control.runs) {
                (caught, runs) if caught < runs => format!("**NO** ({caught} of {runs} times)"),
                (1, _) => "yes".to_owned(),
                (caught, _) => format!("yes, {caught} times"),
            };
            let known = Mutation::named(control.mutation);
            let breaks = known.map_or("keeps no replicated log", Mutation::breaks);
            let missing = control
                .missing
                .map_or("–".to_owned(), |count| count.to_string());
            let _ = writeln!(
                out,
                "| {} | {breaks} | {detected} | {missing} |",
                outcome.part.name
            );
        }
    }
}

fn left_out(out: &mut String, outcomes: &[Outcome], to_come: &VecDeque<Part>) {
    out.push_str("\n## Skipped\n\n");
    let mut is_any = false;
    for outcome in outcomes {
        if let End::LeftOut(why) = &outcome.end {
            let _ = writeln!(
                out,
                "- `{}`: {why}. {}",
                outcome.part.name, outcome.part.what
            );
            is_any = true;
        } else if let Some(omits) = &outcome.part.omits {
            let _ = writeln!(out, "- of `{}`: {omits}", outcome.part.name);
            is_any = true;
        }
    }
    for part in to_come {
        let _ = writeln!(
            out,
            "- `{}`: had not run when this report was written. {}",
            part.name, part.what
        );
    }
    if !is_any && to_come.is_empty() {
        out.push_str("Nothing.\n");
    }
}

fn details(out: &mut String, outcome: &Outcome) {
    if matches!(outcome.end, End::LeftOut(_)) {
        return;
    }
    let _ = writeln!(
        out,
        "\n### {}\n\n{}\n\n{} after {} s.\n\n<details><summary>Output</summary>\n\n```\n$ {}",
        outcome.part.name,
        outcome.part.what,
        word(&outcome.end),
        outcome.took.as_secs(),
        outcome.part.command_line(),
    );
    for line in &outcome.lines {
        out.push_str(line);
        out.push('\n');
    }
    out.push_str("```\n\n</details>\n");
}

/// How a drill has ended, and in which sync mode it ran.
pub(super) fn result(outcome: &Outcome) -> String {
    let word = word(&outcome.end);
    match sync_mode::announced(&outcome.lines) {
        Some(mode) => format!("{word} with `{}`", mode.name()),
        None => word.to_owned(),
    }
}

fn word(end: &End) -> &'static str {
    match end {
        End::Passed => "passed",
        End::Failed => "**FAILED**",
        End::LeftOut(_) => "skipped",
    }
}
