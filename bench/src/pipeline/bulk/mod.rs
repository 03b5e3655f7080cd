//! Jobs that move many hooks to or from a distant bucket.

pub(super) mod backup;
mod bucket;
pub(super) mod resend;

use super::rig::{Rig, Setup};

/// The subjects, with the segment size of `init`. Their helper threads may use any CPU.
fn setups(rig: &Rig<'_>) -> Vec<Setup> {
    let mut setups = rig.setups();
    for setup in &mut setups {
        setup.plan.is_floating = true;
        setup
            .plan
            .env
            .push(("ANKUSA_WAL_SEGMENT_BYTES".into(), "32MiB".into()));
    }
    setups
}
