//! Reports an archive that competes with the WAL for the data volume.
//!
//! If `archive.store` is a directory on that volume, a growing archive can leave no room for new hooks. With
//! `archive.evict_delivered`, the node then *evicts* the oldest delivered hooks from the archive. Runs on the admin
//! core.

use ankusa_config::Config;
use ankusa_events::archive::{DAY_MS, VolumeUsage};
use ankusa_problems::{Code, Problem, Subject};
use ankusa_runtime::text::{size, time};

use crate::Services;

const MORE_SPACE: &str = "Move archive.store to another volume or a bucket, enlarge the volume, or lower archive.retention_days, which deletes older bodies.";
/// An archive below this size is not reported, because deleting it would not free enough space.
const REPORTED_BYTES_MIN: u64 = 1 << 20;

pub(super) fn usage(services: &Services) -> Option<VolumeUsage> {
    services.events.archive().volume_usage()
}

pub(super) fn problems(services: &Services, config: &Config, now_ms: u64) -> Vec<Problem> {
    let both =
        usage(services).map(|usage| [filling(usage, config), evicted(usage, config, now_ms)]);
    both.into_iter().flatten().flatten().collect()
}

/// Warns once the archive is at least as large as the room that remains for it on the volume.
fn filling(usage: VolumeUsage, config: &Config) -> Option<Problem> {
    if usage.archive_bytes < usage.room_bytes.max(REPORTED_BYTES_MIN) {
        return None;
    }
    let (consequence, alternative) = match config.archive.evict_delivered {
        true => (
            "Its oldest delivered hooks are deleted to make room. Hooks that no sink received stay, and can fill the volume.",
            "",
        ),
        false => (
            "When the volume is full, hooks get 503.",
            " Or set archive.evict_delivered and restart.",
        ),
    };
    Some(Problem::warning(
        Code::ArchiveFillsDisk,
        Subject::Node,
        format!(
            "The archive takes {} of the data volume, and has room for {} more. {consequence}",
            size(usage.archive_bytes),
            size(usage.room_bytes)
        ),
        format!("{MORE_SPACE}{alternative}"),
    ))
}

/// Warns of an eviction until the evicted hooks would have expired anyway.
fn evicted(usage: VolumeUsage, config: &Config, now_ms: u64) -> Option<Problem> {
    let until_ms = usage
        .evicted_until_ms
        .filter(|_| config.archive.evict_delivered)?;
    let days = config.archive.retention_days;
    (days == 0 || now_ms.saturating_sub(until_ms) < days * DAY_MS).then(|| {
        Problem::warning(
            Code::ArchiveEvicted,
            Subject::Node,
            format!(
                "Delivered hooks up to {} were deleted from the archive to free disk space, and cannot be resent.",
                time(until_ms)
            ),
            MORE_SPACE,
        )
    })
}
