//! Drills with the options that their released plans cannot hold. For the `ankusa-drills` command only.

use anyhow::Result;

use crate::kill::{KillPlan, KillReport};

pub use crate::dm::hardware::Hardware;

/// Runs `kill`, with `other_cores` in every second round.
pub fn kill(plan: &KillPlan, other_cores: usize) -> Result<KillReport> {
    crate::kill::run_changing_cores(plan, other_cores)
}

/// Runs `power-dm`.
pub fn power_dm(plan: &crate::dm::DmPlan, hardware: &Hardware) -> Result<bool> {
    crate::dm::run_on(plan, hardware)
}
