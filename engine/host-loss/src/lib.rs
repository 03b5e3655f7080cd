//! Brings a node back after the loss of its host or its data, and reports the hooks that may be lost.
//!
//! | Module | What it does | Runs on |
//! |---|---|---|
//! | [`restore`] | Fills an empty data directory from a backup. | A thread before the cores start, or offline |
//! | [`recovery`] | Replays the intake log, which has the hooks since that backup. | The cores at startup, or offline |
//! | [`takeover`] | Stops the previous process if it still runs, and adopts its hooks. | Core 0 |
//! | [`log_monitor`] | Checks that the intake log is reachable, intact and safely configured. | Core 0 |
//! | [`lost_periods`] | Records in the data directory when hooks may have been lost. | Any thread that may block |
//! | [`recent_losses`] | Keeps those losses visible in `status` for a day; see [`Losses`]. | Core 0 |
//!
//! The *intake log* holds a second copy of each acknowledged hook in `dual` mode. `ankusa-backup` takes the backups,
//! and `ankusa-recovery` defines their format and the steps of a replay.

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
