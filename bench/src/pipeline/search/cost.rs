//! The CPU time that the index adds to a signed, delivered and archived hook.
//!
//! The index cannot be disabled. All its work is on the threads of the history, the archive and the index, so
//! these are compared with the same threads of `--baseline`, which must be a release without an index.

use anyhow::Result;
use serde_json::json;

use super::{wait_for_index, with_archive};
use crate::child::named_threads_time;
use crate::pipeline::ratio;
use crate::pipeline::rig::{self, PROVIDER_SECRET, Rig};
use crate::report::Report;

/// The hooks of a round, for each second of `--duration`.
const HOOKS_PER_S: f64 = 40_000.0;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let Some(baseline) = &rig.args.baseline else {
        report.warn("search: the CPU time of the index is measured only with --baseline, such as release 0.4.0");
        return Ok(());
    };
    let [own, mut old] = ["ankusa", "baseline"].map(|name| {
        let mut setup = with_archive(rig.setup(name));
        let sink = setup.sink().take();
        setup.config["sources"]["demo"] =
            json!({ "provider": "github", "secret": PROVIDER_SECRET, "sinks": [sink] });
        setup
    });
    old.plan.program.clone_from(baseline);
    let (subjects, mut added, mut total) =
        ([rig.node(own)?, rig.node(old)?], Vec::new(), Vec::new());
    for round in rig.rounds() {
        let (hooks, mut used) = (
            (round.duration.as_secs_f64() * HOOKS_PER_S).ceil(),
            Vec::new(),
        );
        for running in &subjects {
            let pid = running.subject.pid;
            let us = |names: &[&str]| named_threads_time(pid, names).as_secs_f64() * 1e6 / hooks;
            let both = || (us(&["history-", "archive-", "index"]), us(&[""]));
            let before = both();
            rig::fill(&running.subject, &round, hooks as u64)?;
            running.settle()?;
            wait_for_index(|| named_threads_time(pid, &["index"]))?;
            let after = both();
            used.push((after.0 - before.0, after.1 - before.1));
        }
        added.push(used[0].0 - used[1].0);
        total.push(used[0].1);
    }
    report.add("search, CPU of the index per delivered hook", "µs", &added);
    report.figure(ratio(
        "search, CPU of the index over that of the node".into(),
        &added,
        &total,
    ));
    Ok(())
}
