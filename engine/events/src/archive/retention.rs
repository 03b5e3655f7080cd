//! Deletes objects that are older than `archive.retention_days`, on a thread of its own.
//!
//! Without `fleet.shared`, a node deletes only its own objects. The *marker* of an erased hook is deleted only with the
//! last object of its hour, because any of them may contain that hook.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_runtime::system::System;

use super::layout::{self, ALWAYS, DAY_MS, Entry, HISTORY_PREFIX, HOUR_MS, Listing};
use crate::archive::{LastUploadError, SharedStore};

pub(crate) const INTERVAL: Duration = Duration::from_secs(600);
/// The interval after a failure, so that its problem ends soon after a repair.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Once in this many rounds, all expired hours are listed again, to find objects that were written late.
const FULL_ROUND: u64 = 144;

/// The time before which data with a retention of `days` has expired.
pub(crate) fn cutoff_ms(system: &System, days: u64) -> u64 {
    system.expiry_ms().saturating_sub(days * DAY_MS)
}

/// Starts the thread. It deletes the objects of `node`, or of all nodes if that is `None`. It waits
/// while `days` gives no retention.
pub(super) fn start(
    system: &System,
    store: Arc<SharedStore>,
    threads: usize,
    days: impl Fn() -> Option<u64> + Send + 'static,
    node: Option<String>,
    registry: Arc<Registry>,
    last_error: LastUploadError,
) -> io::Result<()> {
    let clock = system.clone();
    let run = move || {
        let mut done = 0;
        for round in 0..=u64::MAX {
            if round % FULL_ROUND == 0 {
                done = 0;
            }
            let days = loop {
                match days() {
                    Some(days) => break days,
                    None => clock.sleep(Duration::from_secs(1)),
                }
            };
            let end = cutoff_ms(&clock, days) / HOUR_MS;
            let result = expire(&clock, &*store.get(), threads, done..end, node.as_deref());
            last_error.set(result.as_ref().err().map(io::Error::to_string));
            let delay = if result.is_ok() {
                INTERVAL
            } else {
                RETRY_DELAY
            };
            match result {
                Ok(0) => done = end,
                Ok(objects) => {
                    done = end;
                    registry.node_add_series(Metric::ArchiveExpired, 0, objects);
                    tracing::info!(
                        objects,
                        "deleted archive objects older than archive.retention_days"
                    );
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot delete old objects from the archive; this is retried")
                }
            }
            clock.sleep(delay);
        }
    };
    system.spawn("archive-expire", run)
}

/// Deletes the objects of `hours` and returns their number.
pub(super) fn expire(
    system: &System,
    store: &dyn BackupStore,
    threads: usize,
    hours: Range<u64>,
    node: Option<&str>,
) -> io::Result<u64> {
    if hours.is_empty() {
        return Ok(0);
    }
    let node = node.map(|node| format!("{node:.64}"));
    let is_own = |writer: &str| node.as_ref().is_none_or(|node| node == writer);
    let threads = if layout::is_bucket(store) { threads } else { 1 };
    let mut deleted = 0;
    for hour in layout::hours(store, &(hours.start * HOUR_MS..=hours.end * HOUR_MS - 1))? {
        let listing = Listing::of(store, hour)?;
        let (hooks, history) = (
            listing.objects("", &ALWAYS),
            listing.objects(HISTORY_PREFIX, &ALWAYS),
        );
        let own_hooks = hooks.iter().filter(|entry| is_own(entry.writer()));
        let own_history = history.iter().filter(|entry| is_own(entry.sealed().1));
        let own: Vec<&Entry> = own_hooks.chain(own_history).collect();
        system.try_map(&own, threads, |entry| layout::remove(store, &entry.path))?;
        deleted += own.len() as u64;
        // IMPORTANT: a marker must outlive every object that may contain its hook.
        if own.len() == hooks.len() + history.len() {
            for id in listing.erased().0 {
                layout::remove(store, &layout::marker_path(id))?;
            }
        }
    }
    Ok(deleted)
}
