//! Runs a command of the node's program, such as `backup now`.

use std::process::Command;
use std::time::Instant;

use ankusa_harness::node::CONFIG_FILE;
use anyhow::{Result, ensure};

use crate::child::NodePlan;

/// Runs a command of the node's program with its configuration, and returns the seconds that it took.
pub(super) fn command(plan: &NodePlan, words: &str) -> Result<f64> {
    let began = Instant::now();
    let output = Command::new(&plan.program)
        .args(words.split(' '))
        .arg("--config")
        .arg(plan.dir.join(CONFIG_FILE))
        .envs(plan.env.iter().cloned())
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "`{words}` failed: {}",
        errors.trim()
    );
    Ok(began.elapsed().as_secs_f64())
}
