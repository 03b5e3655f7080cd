//! Names, lists and stores objects. Blocking.
//!
//! An object holds hooks of one UTC hour, by the time in their ids, so an id determines its
//! directory. The name contains the SHA-256 of the content: writers need no coordination, and a
//! write can only replace an identical object.

use std::io;
use std::ops::RangeInclusive;

use ankusa_recovery::objects::BackupStore;
use aws_lc_rs::digest;

pub(super) const HOUR_MS: u64 = 3_600_000;
const SUFFIX: &str = ".ndjson.zst";
/// In a local store, the directory of files that are being written.
const TEMP_DIR: &str = ".tmp";

/// Milliseconds since 1970, both ends included.
pub(crate) type Period = RangeInclusive<u64>;

/// A listed object.
pub(super) struct Entry {
    pub(super) path: String,
    pub(super) size: u64,
    pub(super) last_ms: u64,
}

fn hour_dir(ms: u64) -> String {
    let at = i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.unwrap_or(jiff::Timestamp::MAX)
        .strftime("date=%Y-%m-%d/hour=%H")
        .to_string()
}

pub(super) fn object_path(period: &Period, node: &str, bytes: &[u8]) -> String {
    let (first, last) = (*period.start(), *period.end());
    let hash = hex::encode(digest::digest(&digest::SHA256, bytes));
    format!(
        "{}/{first:013}-{last:013}-{node:.64}-{hash}{SUFFIX}",
        hour_dir(first)
    )
}

/// The hour directories that may hold hooks of `period`, oldest first. Some may not exist.
pub(super) fn hours(store: &dyn BackupStore, period: &Period) -> io::Result<Vec<u64>> {
    let wanted = period.start() / HOUR_MS..=period.end() / HOUR_MS;
    if wanted.start() == wanted.end() {
        return Ok(wanted.collect());
    }
    let first_hour = |dir: &String| {
        let midnight = format!("{}T00:00:00Z", dir.strip_prefix("date=")?);
        let ms = midnight.parse::<jiff::Timestamp>().ok()?.as_millisecond();
        Some(u64::try_from(ms).ok()? / HOUR_MS)
    };
    let days = store.directories()?;
    let hours = days
        .iter()
        .filter_map(first_hour)
        .flat_map(|hour| hour..hour + 24);
    Ok(hours.filter(|hour| wanted.contains(hour)).collect())
}

/// The objects of one hour that overlap `period`, sorted by path. Other files are ignored.
pub(super) fn objects(
    store: &dyn BackupStore,
    hour: u64,
    period: &Period,
) -> io::Result<Vec<Entry>> {
    let dir = hour_dir(hour * HOUR_MS);
    let entry = |(name, size): (String, u64)| {
        let mut times = name.strip_suffix(SUFFIX)?.split('-').map(str::parse::<u64>);
        let (first_ms, last_ms) = (times.next()?.ok()?, times.next()?.ok()?);
        let overlaps = first_ms <= *period.end() && last_ms >= *period.start();
        overlaps.then(|| Entry {
            path: format!("{dir}/{name}"),
            size,
            last_ms,
        })
    };
    let mut files = store.folder("").list(&dir)?;
    files.sort_unstable();
    Ok(files.into_iter().filter_map(entry).collect())
}

/// Stores an object atomically and durably.
pub(super) fn put(store: &dyn BackupStore, path: &str, bytes: &[u8]) -> io::Result<()> {
    let folder = store.folder("");
    let write = |path: &str| {
        let mut file = folder.create(path)?;
        file.write(bytes)?;
        file.sync()
    };
    if folder.as_bucket().is_some() {
        return write(path);
    }
    let (hour, name) = path.rsplit_once('/').unwrap_or_default();
    let (day, _) = hour.split_once('/').unwrap_or_default();
    for dir in ["", TEMP_DIR, day, hour] {
        match folder.make_dir(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    let temp = format!("{TEMP_DIR}/{name}.tmp");
    write(&temp)?;
    folder.rename(&temp, path)?;
    // Another writer may have created a directory and not synced its parent yet.
    [hour, day, ""]
        .into_iter()
        .try_for_each(|dir| folder.sync_dir(dir))
}
