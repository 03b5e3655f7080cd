//! A handler that breaks, and the advice for it.

use anyhow::{Context, Result, ensure};

use super::Row;
use super::site::{PHASE_EVENTS, Site};

pub(super) const ROWS: &[Row] = &[Row::disk("broken-handler", broken_handler)];

/// After a restart, the node has seen only one event type succeed. The handler then rejects five events of others.
fn broken_handler(site: &mut Site) -> Result<()> {
    site.start()?;
    site.node.restart()?;
    site.provider.await_events(PHASE_EVENTS)?;
    site.provider.state().is_sending = false;
    site.until_complete()?;
    site.handler().status = 404;
    for (event, name) in (1_000_000..).zip(["issues", "release", "fork", "issues", "release"]) {
        site.node.run(&format!(
            "send --source code --type {name} --key {event} --data {{}}"
        ))?;
        site.provider.state().sent.insert(event);
    }
    let problem = site.node.problem("sink_rejecting")?;
    let all = site.node.status()?["problems"].to_string();
    ensure!(
        problem["severity"] == "error"
            && !all.contains("`events`")
            && !all.contains("success_when"),
        "the advice would lose events: {all}"
    );
    site.provider.state().is_sending = true;
    site.provider.await_events(PHASE_EVENTS)?;

    site.handler().status = 200;
    let advice = problem["next_step"].as_str().context("no next step")?;
    // `set-url` needs a URL from the operator, and this one is right.
    let commands = advice
        .split('`')
        .filter_map(|part| part.strip_prefix("ankusa "));
    for command in commands.filter(|command| !command.contains("set-url")) {
        site.node.run(command)?;
    }
    site.until_complete()?;
    site.must_pass("after the repair")
}
