//! Stores the result of each drill in the repository, and generates the manual's page on durability from them.
//!
//! All drills together take many hours, so each has a file of its own, which a later run replaces.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use ankusa_harness::manual::in_repository;
use anyhow::{Context, Result};

use super::counts::{controls, deeds, sums};
use super::environment::Environment;
use super::page::{result, table_of_controls};
use super::parts::{Part, parts};
use super::{AllPlan, End, Outcome};

const RESULTS: &str = "drills/results";
const PAGE: &str = "docs/internals/durability.md";
/// The line after which the rest of the page is generated.
const MARKER: &str = "<!-- Generated from drills/results by: ankusa-drills all --publish -->\n";
/// The drill that tests the other checks, and has no hooks of its own to count.
const MUTATIONS: &str = "mutations";

/// The file of one drill.
#[derive(serde::Serialize, serde::Deserialize)]
struct Stored {
    environment: Environment,
    command: String,
    end: End,
    seconds: u64,
    output: Vec<String>,
}

/// Replaces the stored result of a drill, and updates the page.
pub(super) fn add(plan: &AllPlan, outcome: &Outcome) -> Result<()> {
    let binary = plan.binary.canonicalize()?.display().to_string();
    let repository = format!("{}/", in_repository("").canonicalize()?.display());
    let without_paths = |text: &str| text.replace(&binary, "ankusa").replace(&repository, "");
    let stored = Stored {
        environment: Environment::of(plan),
        command: without_paths(&outcome.part.command_line()),
        end: outcome.end.clone(),
        seconds: outcome.took.as_secs(),
        output: outcome
            .lines
            .iter()
            .map(|line| without_paths(line))
            .collect(),
    };
    fs::create_dir_all(in_repository(RESULTS))?;
    let file = in_repository(&file_of(&outcome.part));
    fs::write(&file, serde_json::to_string_pretty(&stored)? + "\n")
        .with_context(|| file.display().to_string())?;
    fs::write(in_repository(PAGE), page(parts(plan)?)?).context(PAGE)
}

fn file_of(part: &Part) -> String {
    format!("{RESULTS}/{}.json", part.name)
}

/// The text that the page must have.
fn page(parts: Vec<Part>) -> Result<String> {
    let mut outcomes = Vec::new();
    let mut without_result = Vec::new();
    let mut origins = BTreeMap::<String, Vec<&str>>::new();
    for part in parts {
        let file = file_of(&part);
        let stored: Stored = match fs::read(in_repository(&file)) {
            Ok(json) => serde_json::from_slice(&json).context(file)?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                without_result.push(part);
                continue;
            }
            Err(error) => return Err(error).context(file),
        };
        let Environment {
            program,
            commit,
            system,
            processor,
            ..
        } = stored.environment;
        let origin = format!("{program}, commit {commit} | {processor}; {system}");
        origins.entry(origin).or_default().push(part.name);
        outcomes.push(Outcome {
            part,
            lines: stored.output,
            end: stored.end,
            took: Duration::from_secs(stored.seconds),
        });
    }

    let text = fs::read_to_string(in_repository(PAGE)).context(PAGE)?;
    let (written, _) = text
        .split_once(MARKER)
        .with_context(|| format!("{PAGE} lacks {MARKER}"))?;
    let mut out = format!("{written}{MARKER}");
    let drills = || {
        outcomes
            .iter()
            .filter(|outcome| outcome.part.name != MUTATIONS)
    };
    results(&mut out, drills());
    out.push_str("\n## Controls\n\n");
    table_of_controls(&mut out, drills());
    if let Some(outcome) = outcomes
        .iter()
        .find(|outcome| outcome.part.name == MUTATIONS)
    {
        mutations(&mut out, outcome);
    }
    skipped(&mut out, &outcomes, &without_result);
    out.push_str("\n## Versions and hosts\n\n| Drills | Program | Host |\n|---|---|---|\n");
    for (origin, names) in origins {
        let _ = writeln!(out, "| {} | {origin} |", names.join(", "));
    }
    Ok(out)
}

fn link(text: &str, part: &Part) -> String {
    format!("[{text}](../../{})", file_of(part))
}

fn results<'a>(out: &mut String, outcomes: impl Iterator<Item = &'a Outcome>) {
    out.push_str(
        "\n## Results\n\n| Drill | Method | Injected | Acknowledged | Missing | Result |\n\
         |---|---|---|--:|--:|---|\n",
    );
    for outcome in outcomes {
        let sums = sums(&outcome.lines);
        let counts = match (sums.acked, sums.recovered) {
            (0, _) => "– | –".to_owned(),
            // A failed simulation does not always know how many hooks are missing.
            (acked, None) if sums.missing == 0 => format!("{acked} | –"),
            (acked, _) => format!("{acked} | {}", sums.missing),
        };
        let _ = writeln!(
            out,
            "| {} | {} | {} | {counts} | {} |",
            outcome.part.name,
            outcome.part.what,
            deeds(&outcome.lines).unwrap_or_else(|| "–".to_owned()),
            link(&result(outcome), &outcome.part),
        );
    }
}

fn mutations(out: &mut String, outcome: &Outcome) {
    let all = controls(&outcome.lines);
    let caught = all.iter().filter(|control| control.caught == control.runs);
    let _ = writeln!(
        out,
        "\nThe simulations and tests also ran with {} [deliberate bugs](../../drills/simulation.md#mutations), one at a \
         time, and detected {} of them.\n{} describes each bug, and how it was found.",
        all.len(),
        caught.count(),
        link("The output", &outcome.part),
    );
}

fn skipped(out: &mut String, outcomes: &[Outcome], without_result: &[Part]) {
    out.push_str("\n## Skipped\n\n");
    let untested = outcomes.iter().flat_map(|outcome| &outcome.lines);
    let mut items: Vec<String> = untested
        .filter(|line| line.contains("NOT TESTED"))
        .map(|line| format!("`{line}`"))
        .collect();
    if !without_result.is_empty() {
        let names: Vec<&str> = without_result.iter().map(|part| part.name).collect();
        items.push(format!(
            "These drills have no result for this version: {}.",
            names.join(", ")
        ));
    }
    if items.is_empty() {
        out.push_str("Every drill ran in full.\n");
    }
    for item in items {
        let _ = writeln!(out, "- {item}");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_page_shows_the_stored_results() {
        let plan = AllPlan {
            binary: std::env::current_exe().unwrap(),
            report: "report.md".into(),
            seed: 1,
            scale: 1,
            quick: false,
            only: Vec::new(),
            skip: Vec::new(),
            install: false,
            publish: true,
        };
        let expected = page(parts(&plan).unwrap()).unwrap();
        if std::env::var_os("UPDATE_REFERENCE").is_some() {
            fs::write(in_repository(PAGE), &expected).unwrap();
        }
        let text = fs::read_to_string(in_repository(PAGE)).unwrap();
        assert!(
            text == expected,
            "{PAGE} is out of date: run this test with UPDATE_REFERENCE=1"
        );
    }
}
