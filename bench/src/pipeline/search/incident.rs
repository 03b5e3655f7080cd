//! Lookups on one node with dead letters, then with an empty store, and then with a backlog.

use super::*;

const DEAD_LETTERS: u64 = 150;
const SINK: &str = "/v1/tenants/default/sources/failing/sinks/out";

/// The node has three times `hooks`, and the backlog is half of `hooks`.
pub(in crate::pipeline) fn run(rig: &Rig<'_>, report: &mut Report, hooks: u64) -> Result<()> {
    let running = rig.node(indexed_setup(rig, hooks))?;
    let node = running.node()?;
    let spacing = (hooks / RARE_HOOKS).max(2);
    let measure = |stored: u64| {
        wait_for("the stored hooks", || Ok(node.live_hooks() == Some(stored)))?;
        settle(&running)?;
        time_queries(rig, node, by_id_and_field)
    };
    let command = |method: &str, path: &str, body: Value| -> Result<()> {
        let (status, text) = request(node.admin, method, path, &body.to_string(), TIMEOUT)?;
        ensure!(status == 200, "{method} {path}: {text}");
        Ok(())
    };
    let total = 3 * hooks;
    let step = total / DEAD_LETTERS;
    for at in 0..DEAD_LETTERS {
        grow(&running, "demo", at * step..(at + 1) * step, spacing)?;
        post(node.ingest, "failing", total + at..total + at + 1, spacing)?;
    }
    let dead = measure(DEAD_LETTERS)?;
    command("POST", "/v1/dlq/purge", json!({ "all": true }))?;
    let none = measure(0)?;
    command("PATCH", SINK, json!({ "paused": true }))?;
    let first = total + DEAD_LETTERS;
    grow(&running, "failing", first..first + hooks / 2, spacing)?;
    let waiting = measure(hooks / 2)?;
    for (at, (name, ms)) in none.iter().enumerate() {
        report.add(format!("incident, none: {name}"), "ms", ms);
        for (stored, times) in [("dead", &dead), ("waiting", &waiting)] {
            let name = format!("incident, {stored} over none: {name}");
            report.figure(ratio(name, &times[at].1, ms));
        }
    }
    Ok(())
}
