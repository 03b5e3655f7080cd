//! What lets a node survive the loss of its host: backups, recovery from the intake log, and the
//! takeover of its id.

#![warn(unreachable_pub, clippy::print_stderr)]

pub mod log_monitor;
pub mod lost_periods;
pub mod recent_losses;
pub mod recovery;
pub mod restore;
pub mod takeover;

pub use recent_losses::Losses;

/// How to keep the hooks of both a data directory and the backups, if the node must not write to those.
pub const DRAIN_THEN_RESTORE: &str = "start the node with ANKUSA_WAL_TYPE=disk \
    ANKUSA_BACKUP_ENABLED=false ANKUSA_BACKUP_REQUIRE_FRESH=false ANKUSA_FLEET_SHARED=false in its \
    environment. When it has no waiting, dead or quarantined hooks, stop it, move the data directory \
    away, and start it without these variables to restore the newest backup";
