//! Takes the backups of a running node, and trims the intake log in the backup store behind them.
//!
//! [`start`] starts the worker threads and returns [`Backups`], through which any thread requests a backup or reads
//! their state. [`Stores`] opens the configured stores, also for a restore. [`Placement`] finds out whether they
//! would survive the host. `ankusa-recovery` defines the backup format, and `ankusa-host-loss` restores a backup.
//!
//! # Terms
//!
//! - A *store* is the bucket or directory in `backup.store` or `backup.secondary`.
//! - The node's *prefix* is its own folder in a store. An owner file there names the process that may write to it.
//! - A *run* is one attempt at a backup. Runs are numbered within a process, and backups within a prefix.
//!
//! The age of a backup counts from its start, because hooks that are acknowledged later may not be in it.
//!
//! # Threads
//!
//! Each store has its own worker thread, schedule and state, so one store never waits for the other. A core only
//! takes a checkpoint and *pins* its segments, which keeps the WAL from reusing them during the copy. One further
//! thread updates the age metrics, and [`log_trim`] has its own.

#![warn(unreachable_pub, clippy::print_stderr)]

mod copy;
mod early;
mod handle;
pub mod last_run;
mod location;
pub mod log_trim;
pub(crate) mod pins;
mod placement;
pub mod stores;
#[cfg(test)]
mod tests;
mod throttle;
mod trim_limit;
mod worker;

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::Message;
use ankusa_cores::shard::home::HomeKeeper;
use ankusa_runtime::mesh::Mesh;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_runtime::system::System;

pub use handle::{
    BackupRequest, Backups, Completed, Conflict, CopyMark, Coverage, LastRun, Shared, Trigger,
};
pub use last_run::RunInfo;
pub use location::location;
pub use pins::BeforeCheckpoint;
pub use placement::{Placement, is_on_system_disk};
pub use stores::{Role, SetupError, Store, Stores, Unavailable};

/// Limit on queued backup requests. Further requests are refused.
const REQUESTS_MAX: usize = 16;

/// Starts one worker per store if backups are enabled. The first backup follows [`Backups::begin`].
///
/// # Errors
/// A store is misconfigured, or a thread cannot be started.
pub fn start(
    system: &System,
    config: &Config,
    home: &HomeKeeper,
    mesh: &Mesh<Message>,
    registry: &Arc<Registry>,
    before_checkpoint: BeforeCheckpoint,
) -> Result<Backups, String> {
    if !config.backup.enabled {
        return Ok(Backups::off());
    }
    let key = stores::signing_key(config);
    let key = key.ok_or("backup.signing_key is not set")?;
    let config = Arc::new(config.clone());
    let pins = ankusa_cores::PerCore::new(mesh.cores());
    let no_thread = |error| format!("cannot start a backup thread: {error}");
    let start = |role, secondary| -> Result<Backups, String> {
        let store = worker::open_store(system, &config, role).map_err(|error| error.to_string())?;
        let shared = Arc::new(Shared {
            max_age_ms: config.backup.max_age_ms,
            require_fresh: config.backup.require_fresh,
            place: store.objects.folder(&config.store_prefix()).describe(),
            bytes_per_s: config.backup.bytes_per_s.into(),
            secondary,
            ..Shared::default()
        });
        let (requests, inbox) = sync_channel(REQUESTS_MAX);
        worker::start(worker::Parts {
            system: system.clone(),
            config: Arc::clone(&config),
            store,
            key: key.clone(),
            home: home.clone(),
            mesh: mesh.clone(),
            registry: Arc::clone(registry),
            shared: Arc::clone(&shared),
            inbox,
            before_checkpoint,
            pins: pins.clone(),
        })
        .map_err(no_thread)?;
        let requests = Some(requests);
        Ok(Backups { shared, requests })
    };
    let secondary = config.backup.secondary.as_ref();
    let secondary = secondary.map(|_| start(Role::Secondary, None));
    let backups = start(Role::Primary, secondary.transpose()?)?;
    let (shared, registry) = (Arc::downgrade(&backups.shared), Arc::clone(registry));
    let own = system.clone();
    system
        .spawn("backup-age", move || report_ages(&own, &shared, &registry))
        .map_err(no_thread)?;
    Ok(backups)
}

/// Updates the age gauges every second. The workers cannot do this, because they block when a store
/// hangs. Without a backup, the age is that of the process.
fn report_ages(system: &System, primary: &Weak<Shared>, registry: &Registry) {
    let started_ms = system.wall_ms();
    let age = |at_ms| {
        system
            .wall_ms()
            .saturating_sub(if at_ms == 0 { started_ms } else { at_ms })
    };
    while let Some(primary) = primary.upgrade() {
        let secondary = primary.secondary.as_ref().map(|store| &store.shared);
        let mut newest_ms = 0;
        for (label, store) in std::iter::once(&primary).chain(secondary).enumerate() {
            let at_ms = store.newest_ms.load(Ordering::SeqCst);
            registry.node_set_series(Metric::BackupStoreAge, label, age(at_ms));
            newest_ms = newest_ms.max(at_ms);
        }
        registry.node_set(Metric::BackupAge, age(newest_ms));
        system.sleep(Duration::from_secs(1));
    }
}
