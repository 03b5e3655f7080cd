//! The user-space instructions of the whole job per hook. Unlike a time, the count varies little on a busy host.

mod callgrind;
mod traffic;

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::features::{ARCHIVE_ROLL_MS, enable_archive, enable_log_in_directory};
use super::rig::{PROVIDER_SECRET, Rig, Running, Setup, fill, wait_for};
use crate::report::Report;
use callgrind::{Callgrind, Counts};

/// The limits per hook, for `cargo build --release` on x86-64.
const PLAIN_MAX: Counts = Counts {
    other: 64_000,
    sha: 110_000,
    copies: 7_000,
};
const PRODUCTION_MAX: Counts = Counts {
    other: 460_000,
    sha: 1_040_000,
    copies: 80_000,
};

/// The warm-up has this many hooks, and the measurement four times as many.
const PLAIN_HOOKS: u64 = 5_000;
const PRODUCTION_HOOKS: u64 = 375;
/// A node under Valgrind keeps up with this rate, so the host's speed does not change the size of its batches.
const PRODUCTION_RATE: f64 = 50.0;

pub(super) fn run(rig: &Rig<'_>, report: &mut Report) -> Result<()> {
    let mut exceeded = Vec::new();
    for (label, limits) in [("plain", PLAIN_MAX), ("production", PRODUCTION_MAX)] {
        for (index, setup) in rig.setups().into_iter().enumerate() {
            let name = format!("{label}, {}", setup.name);
            let (counts, hooks) = count(rig, setup, label == "production")?;
            for (what, total, limit) in [
                ("instructions", counts.other, limits.other),
                ("SHA", counts.sha, limits.sha),
                ("copies", counts.copies, limits.copies),
            ] {
                let per_hook = total / hooks;
                report.add(format!("{name}: {what}"), "1/hook", &[per_hook as f64]);
                if index == 0 && per_hook > limit && cfg!(target_arch = "x86_64") {
                    exceeded.push(format!(
                        "{label} {what}: {per_hook} exceeds the limit of {limit}"
                    ));
                }
            }
        }
    }
    ensure!(exceeded.is_empty(), "{}", exceeded.join("; "));
    Ok(())
}

/// Returns the instructions after a warm-up, and the number of hooks that they cover.
fn count(rig: &Rig<'_>, mut setup: Setup, is_production: bool) -> Result<(Counts, u64)> {
    let sink = setup.sink().take();
    setup.config["sources"]["demo"] =
        json!({ "provider": "github", "secret": PROVIDER_SECRET, "sinks": [sink] });
    if is_production {
        enable_archive(&mut setup);
        enable_log_in_directory(&mut setup)?;
        setup.sink()["sign_as"] = json!("provider");
        setup.sink()["secret"] = json!(PROVIDER_SECRET);
        setup.sink()["when"] = json!("body['items'][50].state == 'open'");
        let source = &mut setup.config["sources"]["demo"];
        source["on_no_match"] = json!("discard");
        source["group_by"] = json!("body['items'][50].state");
        source["index"] = json!({ "id": "body['items'][0].id", "sha": "body['items'][50].sha" });
    }
    setup.plan.is_floating = true;
    let callgrind = Callgrind::wrap(&mut setup.plan)?;
    let running = rig.node(setup)?;
    // Every run has the same bodies and intervals.
    fastrand::seed(1);
    deliver(rig, &running, is_production, 1)?;
    callgrind.command("zero")?;
    let hooks = deliver(rig, &running, is_production, 4)?;
    Ok((callgrind.finish()?, hooks))
}

/// Sends `scale` times the warm-up's load, waits until the node has finished it, and returns the number of hooks.
fn deliver(rig: &Rig<'_>, running: &Running, is_production: bool, scale: u64) -> Result<u64> {
    let bench = &rig.args.bench;
    let before = rig.consumer.received()?;
    let hooks = if is_production {
        let duration = Duration::from_secs_f64((scale * PRODUCTION_HOOKS) as f64 / PRODUCTION_RATE);
        traffic::send(
            running.subject.address,
            duration,
            PRODUCTION_RATE,
            bench.load_core,
        )?
    } else {
        fill(
            &running.subject,
            &bench.round(0, 64, 1_000),
            scale * PLAIN_HOOKS,
        )?;
        scale * PLAIN_HOOKS
    };
    wait_for("deliveries", || {
        Ok(rig.consumer.received()? >= before + hooks)
    })?;
    // Each request to the node adds to the count.
    wait_for("the backlog to drain", || {
        std::thread::sleep(Duration::from_millis(ARCHIVE_ROLL_MS * 3 / 2));
        Ok(running.node()?.live_hooks() == Some(0))
    })?;
    Ok(hooks)
}
