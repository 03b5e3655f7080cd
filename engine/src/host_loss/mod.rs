//! What lets a node survive the loss of its host: backups, recovery from the intake log, and the
//! takeover of its id.
//!
//! May import: `jobs` and the modules below it.

pub mod backup;
pub(crate) mod log_monitor;
pub(crate) mod log_trim;
pub(crate) mod lost_periods;
pub(crate) mod placement;
pub(crate) mod recent_losses;
pub mod recovery;
pub(crate) mod takeover;
