//! The commonest mistakes, on a terminal of 80 columns. The operator repairs each with the printed lines.

use anyhow::{Context, Result, ensure};

use super::Row;
use super::node::Node;
use super::on_call::{type_in, until_gone};
use super::site::Site;

pub(super) const ROWS: &[Row] = &[
    Row::disk("screen-wrong-secret", wrong_secret),
    Row::disk("screen-wrong-url", wrong_url),
];

const WORDS_MAX: usize = 80;

/// Checks the layout of `status`, and returns the commands of its first problem.
fn printed_commands(node: &Node, code: &str) -> Result<Vec<String>> {
    node.problem(code)?;
    let screen = type_in(
        node,
        "stty cols 80 rows 24; unset ANKUSA_CONFIG; ankusa status; true",
        "",
    )?
    .replace('\r', "");
    let is_command = |line: &&str| line.starts_with("      ankusa ");
    ensure!(
        screen
            .lines()
            .all(|line| line.len() <= 80 || is_command(&line)),
        "a line is too long: {screen}"
    );
    let mut parts = screen.trim().split("\n\n");
    let verdict = parts.next().context("no verdict")?;
    ensure!(
        verdict.starts_with("FAILING: ") || verdict.starts_with("WARNING: "),
        "the verdict is not first: {screen}"
    );
    let mut problems = parts.take_while(|part| !part.starts_with("Node:"));
    let problem = problems
        .find(|part| part.contains(code))
        .with_context(|| screen.clone())?;
    let words = problem
        .split_whitespace()
        .filter(|word| *word != "-")
        .count();
    println!("operator: {code} takes {words} words");
    ensure!(
        words <= WORDS_MAX && problem.contains("Likely cause: "),
        "{problem}"
    );
    ensure!(
        !problem.contains("--tenant") && !problem.contains("--config"),
        "needless options: {problem}"
    );
    Ok(problem
        .lines()
        .filter(is_command)
        .map(|line| line.trim().into())
        .collect())
}

fn wrong_secret(site: &mut Site) -> Result<()> {
    const LIVE: &str = "a-secret-that-only-the-provider-has";
    site.start()?;
    site.provider.state().endpoint.secrets = [LIVE; 2];
    site.node.variables.insert("NEW_SECRET", LIVE.into());
    for command in printed_commands(&site.node, "verification_failing")? {
        type_in(&site.node, &command, "y")?;
    }
    site.until_arriving()
}

fn wrong_url(site: &mut Site) -> Result<()> {
    site.start()?;
    site.handler().status = 404;
    let commands = printed_commands(&site.node, "sink_rejecting")?;
    site.handler().status = 200;
    for command in commands {
        type_in(
            &site.node,
            &command.replace("URL", &format!("{}/new", site.handler_url)),
            "y",
        )?;
    }
    site.until_complete()?;
    until_gone(&site.node, "sink_rejecting")
}
