//! Deletes the records of the intake log in `backup.store` that no restore needs any more.
//!
//! A restore replays the log from the position in its backup. The *floor*, the first position that is kept, is
//! therefore the lowest that any backup in either store needs.
//!
//! A replacement of this node reads the log before it has a backup of its own. It announces that with a *pin*, a file
//! named after its *incarnation*, the number that each restore raises. Nothing is trimmed while a pin has a higher
//! incarnation than every backup. That wait lasts at most twice `backup.max_age_ms`.
//!
//! Blocking; runs on its own thread.

use std::error::Error;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ankusa_cores::Core;
use ankusa_cores::log::BucketLog;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_recovery::backup::{Manifest, catalog};
use ankusa_ring::lock;
use ankusa_runtime::system::System;
use ankusa_wal::planted;

use crate::stores::Stores;
use crate::{Backups, LastRun};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Trimmer {
    /// The log and the floor of the last trim that completed.
    done: Trim,
    /// The replacement without a backup for which the trim waits.
    pin: Option<SeenPin>,
}

#[derive(Default, PartialEq)]
struct Trim {
    /// The identity of the log, which changes if it is created again.
    identity: String,
    floor: u64,
}

struct SeenPin {
    incarnation: u64,
    first_seen: Instant,
}

/// The first position that a restore of this backup reads from the log with the given `identity`. That is the position
/// after the backup's own, or a shard's `hold` if that is lower. A `hold` is the position of a record that only a newer
/// release can read, and that the shard has therefore not applied.
pub fn first_needed(manifest: &Manifest, identity: &str) -> u64 {
    let is_same = manifest.store.intake_log.as_deref() == Some(identity);
    let next = manifest
        .offset()
        .filter(|_| is_same)
        .map_or(0, |offset| offset + 1);
    manifest
        .shards
        .iter()
        .filter_map(|shard| shard.hold)
        .fold(next, u64::min)
}

/// Trims after each backup to the primary store, until the process ends.
pub fn run(system: &System, log: &BucketLog, backups: &Backups) {
    let (mut trimmer, mut seen, mut error) = (Trimmer::default(), None, None);
    loop {
        system.sleep(POLL_INTERVAL);
        let (.., LastRun { number, run, .. }) = backups.runs();
        if std::mem::replace(&mut seen, number) != number && number.is_some() {
            let limit = || lock(&backups.shared.trim_limit);
            let trimmed = trimmer.trim(system, log, |floor| limit().begin_trim(floor, run));
            limit().end_trim();
            error = trimmed.err().map(|error| error.to_string());
            backups
                .shared
                .log_floor
                .store(trimmer.done.floor, Ordering::SeqCst);
            if let Some(error) = &error {
                tracing::warn!("cannot trim the intake log: {error}");
            }
        }
        let failing = std::iter::once(backups)
            .chain(backups.secondary())
            .find(|store| store.runs().2.error.is_some());
        log.set_trim_fault(
            failing
                .map(|store| format!("the backups to {} fail", store.place()))
                .or_else(|| error.clone()),
        );
    }
}

/// The warning of `status` while the log is not trimmed.
pub fn problem(core: &Core) -> Option<Problem> {
    let cause = core.intake()?.adapter.bucket()?.trim_fault()?;
    Some(Problem::warning(
        Code::IntakeNotTrimmed,
        Subject::Node,
        format!("The intake log is not trimmed, so it grows and keeps erased hooks: {cause}."),
        "Correct the cause. The next backup then trims the log.",
    ))
}

impl Trimmer {
    /// Deletes the records below the floor that the backups allow. `limit` gets that floor, and may return a lower
    /// one. Fails while a replacement without a backup has a pin.
    fn trim(
        &mut self,
        system: &System,
        log: &BucketLog,
        limit: impl FnOnce(u64) -> u64,
    ) -> Result<(), Box<dyn Error>> {
        let (config, prefix) = (log.config(), log.prefix());
        let (stores, identity) = (
            Stores::open(system, &config, None)?,
            prefix.identity()?.unwrap_or_default(),
        );
        let (mut floor, mut incarnation) = (u64::MAX, 0);
        for store in &stores.list {
            let (folder, mut needed) = (store.objects.folder(&stores.names.prefix), Vec::new());
            for number in catalog::numbers(&*folder).map_err(|error| store.unavailable(&error))? {
                match catalog::read(&*folder, &stores.key, number) {
                    Ok(manifest) => {
                        needed.push(first_needed(&manifest, &identity));
                        incarnation = incarnation.max(u64::from(manifest.store.incarnation));
                    }
                    Err(error) if error.is_damage() => {}
                    // The backup has expired and was deleted since the listing.
                    Err(catalog::CatalogError::Io { source, .. })
                        if source.kind() == std::io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error.into()),
                }
            }
            if planted!(BucketTrimsToNewestBackup) {
                needed.truncate(1);
            }
            floor = floor.min(needed.into_iter().min().unwrap_or(0));
        }
        let floor = limit(floor);
        let target = Trim { identity, floor };
        if floor == 0 || self.done == target {
            return Ok(());
        }
        // IMPORTANT: list the pins after the backups. A replacement that writes its pin after this listing either
        // replays the log at least as far as `floor` or refuses to start, so the trim cannot make it miss hooks
        // silently. A replacement may never take a backup, so the wait for it ends after twice `backup.max_age_ms`.
        let timeout = Duration::from_millis(config.backup.max_age_ms.unwrap_or_default()) * 2;
        for pin in prefix.pins()?.into_iter().rev() {
            if pin > incarnation && !planted!(BucketTrimIgnoresPin) {
                self.pin.take_if(|seen| seen.incarnation != pin);
                let now = system.now();
                let seen = self.pin.get_or_insert(SeenPin {
                    incarnation: pin,
                    first_seen: system.now(),
                });
                if now < seen.first_seen + timeout {
                    return Err(
                        "a replacement of this node has started and has no backup yet".into(),
                    );
                }
            }
            prefix.unpin(pin)?;
        }
        self.pin = None;
        log.trim(floor)?;
        self.done = target;
        Ok(())
    }
}
