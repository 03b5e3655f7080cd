//! Names, lists and stores objects.
//!
//! An object holds hooks of one UTC hour, by the time in their ids, so an id determines its
//! directory. The name contains the SHA-256 of the content: writers need no coordination, and a
//! write can only replace an identical object. Only an erasure changes an object, and it keeps the name.
//!
//! An hour's directory also has the copies of the history, and a *marker* for each erased hook. An object's *writer* is
//! the node that its name gives. The functions that take a store block, so they must not run on a core.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_recovery::backup::folder::{Folder, WriteFile};
use ankusa_recovery::objects::{BackupStore, Replaced};
use ankusa_runtime::element_id::ErasedSet;
use ankusa_wal::HookId;
use aws_lc_rs::digest;

use super::read_ahead::Objects;

/// An hour in milliseconds. The archive has one directory for each UTC hour.
pub const HOUR_MS: u64 = 3_600_000;
/// A day in milliseconds.
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// The period that contains every time.
pub const ALWAYS: Period = 0..=u64::MAX;
/// Starts the name of a copy of a history object. Shell patterns and query engines skip names with a
/// leading dot, so they read only hooks.
pub(crate) const HISTORY_PREFIX: &str = ".history-";
pub(super) const ERASED_PREFIX: &str = ".erased-";
const SUFFIX: &str = ".ndjson.zst";
/// In a local store, the directory of files that are being written.
pub(crate) const TEMP_DIR: &str = ".tmp";
/// In a local store, the file that a node locks while it changes an object.
const LOCK_FILE: &str = ".rewrite-lock";
const SIZE_UNKNOWN: u64 = u64::MAX;

/// Milliseconds since 1970, both ends included.
pub type Period = RangeInclusive<u64>;

/// A listed object.
#[derive(Clone)]
pub struct Entry {
    pub path: String,
    pub size: u64,
    pub first_ms: u64,
    pub last_ms: u64,
    /// The cache of whole objects through which this one is read. If it is `None`, each read makes a request.
    pub(super) whole: Option<Arc<Objects>>,
}

/// The files of one hour, sorted by name.
pub struct Listing {
    pub(super) dir: String,
    pub(super) files: Vec<(String, u64)>,
    /// See [`Entry::whole`].
    pub(super) whole: Option<Arc<Objects>>,
}

pub(crate) fn is_bucket(store: &dyn BackupStore) -> bool {
    store.folder("").as_bucket().is_some()
}

pub(crate) fn hour_period(hour: u64) -> Period {
    hour * HOUR_MS..=(hour + 1) * HOUR_MS - 1
}

pub(super) fn hour_dir(ms: u64) -> String {
    let at = i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.unwrap_or(jiff::Timestamp::MAX)
        .strftime("date=%Y-%m-%d/hour=%H")
        .to_string()
}

pub(super) fn object_path(period: &Period, node: &str, bytes: &[u8]) -> String {
    prefixed_path("", period, &format!("{node:.64}"), bytes)
}

/// The path of an object whose name starts with `prefix`, and has `writer` before the hash.
pub(crate) fn prefixed_path(prefix: &str, period: &Period, writer: &str, bytes: &[u8]) -> String {
    let (first, last) = (*period.start(), *period.end());
    let hash = hex::encode(digest::digest(&digest::SHA256, bytes));
    format!(
        "{}/{prefix}{first:013}-{last:013}-{writer}-{hash}{SUFFIX}",
        hour_dir(first)
    )
}

/// The path of the empty object that marks a hook as erased.
pub(super) fn marker_path(id: HookId) -> String {
    format!("{}/{ERASED_PREFIX}{id}", hour_dir(received_ms(&id.0)))
}

/// The hour directories that may hold hooks of `period`, oldest first. Some may not exist.
pub(crate) fn hours(store: &dyn BackupStore, period: &Period) -> io::Result<Vec<u64>> {
    let wanted = period.start() / HOUR_MS..=period.end() / HOUR_MS;
    if wanted.start() == wanted.end() {
        return Ok(wanted.collect());
    }
    let first_hour = |dir: &String| {
        let midnight = format!("{}T00:00:00Z", dir.strip_prefix("date=")?);
        let ms = midnight.parse::<jiff::Timestamp>().ok()?.as_millisecond();
        Some(u64::try_from(ms).ok()? / HOUR_MS)
    };
    let names = store.directories()?;
    let days = Vec::from_iter(names.iter().filter_map(|dir| Some((dir, first_hour(dir)?))));
    let mut hours = Vec::new();
    for (at, &(dir, first)) in days.iter().enumerate() {
        let mut own = (first..first + 24)
            .filter(|hour| wanted.contains(hour))
            .peekable();
        // Days whose directories are empty are skipped, except for the last two, to which other nodes may still write.
        if own.peek().is_some() && (at + 2 >= days.len() || !store.is_left_empty(dir)?) {
            hours.extend(own);
        }
    }
    Ok(hours)
}

impl Entry {
    /// Reads the object's size if the listing has none, as with [`Listing::of_names`].
    pub(crate) fn read_size(&mut self, store: &dyn BackupStore) -> io::Result<&Entry> {
        if self.size == SIZE_UNKNOWN {
            self.size = Path::new(&store.describe())
                .join(&self.path)
                .metadata()?
                .len();
        }
        Ok(self)
    }

    /// The part of the name between the period and the hash.
    pub fn writer(&self) -> &str {
        let name = self.path.rsplit('/').next().unwrap_or_default();
        let name = name.strip_prefix(HISTORY_PREFIX).unwrap_or(name);
        let rest = name.splitn(3, '-').nth(2).unwrap_or_default();
        rest.rsplit_once('-').map_or("", |(writer, _)| writer)
    }

    /// For an object of the history, the time at which it was sealed (made immutable), and the node that wrote it.
    pub fn sealed(&self) -> (u64, &str) {
        let (time, node) = self.writer().split_once('-').unwrap_or_default();
        (time.parse().unwrap_or(0), node)
    }
}

impl Listing {
    pub(super) fn sorted(dir: String, mut files: Vec<(String, u64)>) -> Listing {
        files.sort_unstable();
        files.dedup();
        Listing {
            dir,
            files,
            whole: None,
        }
    }

    /// Lists the directory of `hour`, which is counted from 1970, with the size of each file.
    pub fn of(store: &dyn BackupStore, hour: u64) -> io::Result<Listing> {
        let dir = hour_dir(hour * HOUR_MS);
        let files = store.folder("").list(&dir)?;
        Ok(Listing::sorted(dir, files))
    }

    /// Like [`Listing::of`], but without sizes if the store is a directory, which saves a system call for each file.
    /// Call [`Entry::read_size`] before an object is read.
    pub(crate) fn of_names(store: &dyn BackupStore, hour: u64) -> io::Result<Listing> {
        let (folder, dir) = (store.folder(""), hour_dir(hour * HOUR_MS));
        let mut files = Vec::new();
        if folder.as_bucket().is_none()
            && let Ok(entries) = std::fs::read_dir(Path::new(&store.describe()).join(&dir))
        {
            for entry in entries {
                files.extend(
                    entry?
                        .file_name()
                        .into_string()
                        .map(|name| (name, SIZE_UNKNOWN)),
                );
            }
        } else {
            files = folder.list(&dir)?;
        }
        Ok(Listing::sorted(dir, files))
    }

    /// The objects whose names start with `prefix` and that overlap `period`. Other files are ignored.
    pub fn objects(&self, prefix: &str, period: &Period) -> Vec<Entry> {
        let entry = |(name, size): &(String, u64)| {
            let parts = name.strip_prefix(prefix)?.strip_suffix(SUFFIX)?.split('-');
            let mut times = parts.map(str::parse::<u64>);
            let (first_ms, last_ms) = (times.next()?.ok()?, times.next()?.ok()?);
            let overlaps = first_ms <= *period.end() && last_ms >= *period.start();
            overlaps.then(|| Entry {
                path: [&self.dir, "/", name].concat(),
                size: *size,
                first_ms,
                last_ms,
                whole: self.whole.clone(),
            })
        };
        self.files.iter().filter_map(entry).collect()
    }

    /// The hooks of this hour that were erased.
    pub fn erased(&self) -> ErasedSet {
        let id = |(name, _): &(String, u64)| HookId::parse(name.strip_prefix(ERASED_PREFIX)?);
        ErasedSet(self.files.iter().filter_map(id).collect())
    }
}

/// Deletes an object, unless it is already gone. In a directory, also deletes its hour and day if they
/// are now empty.
pub(crate) fn remove(store: &dyn BackupStore, path: &str) -> io::Result<()> {
    let folder = store.folder("");
    match folder.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if folder.as_bucket().is_none() {
        let file = Path::new(&store.describe()).join(path);
        // This fails for a directory that still has entries.
        let _ = file
            .ancestors()
            .skip(1)
            .take(2)
            .try_for_each(std::fs::remove_dir);
    }
    Ok(())
}

/// Stores an object atomically and durably.
pub(crate) fn put(store: &dyn BackupStore, path: &str, bytes: &[u8]) -> io::Result<()> {
    put_with(store, path, |file| file.write(bytes))
}

/// Durably stores the markers of hooks that are all of one hour.
pub(super) fn put_markers(store: &dyn BackupStore, ids: &[HookId]) -> io::Result<()> {
    let (folder, mut paths) = (store.folder(""), ids.iter().map(|id| marker_path(*id)));
    if folder.as_bucket().is_some() {
        return paths.try_for_each(|path| folder.create(&path)?.sync());
    }
    let Some(first) = paths.clone().next() else {
        return Ok(());
    };
    // An empty file needs no temporary name, and the sync of its directory makes it durable.
    in_directory_of(&*folder, &first, || {
        paths.try_for_each(|path| folder.create(&path).map(drop))
    })
}

/// Like [`put`], for an object that other nodes may replace at the same time. `writer` names this node.
pub(super) fn replace(
    store: &dyn BackupStore,
    path: &str,
    bytes: &[u8],
    writer: &str,
) -> io::Result<()> {
    let temp_suffix = format!(".{writer:.64}");
    write(store, path, &temp_suffix, |file| file.write(bytes))
}

/// Like [`replace`], but only if the object still has the SHA-256 `old`. Returns whether it had.
///
/// On a store without conditional writes or locks, another node's write can still come between the check and this one.
pub(super) fn replace_unchanged(
    store: &dyn BackupStore,
    path: &str,
    old: digest::Digest,
    bytes: &[u8],
    writer: &str,
) -> io::Result<bool> {
    let is_unchanged = || Ok(sha256(store, path)?.as_ref() == old.as_ref());
    match store.replace_if(path, bytes, &is_unchanged)? {
        Replaced::Done => return Ok(true),
        Replaced::Conflict => return Ok(false),
        Replaced::Unsupported => {}
    }
    let _lock = lock_directory(store);
    if !is_unchanged()? {
        return Ok(false);
    }
    replace(store, path, bytes, writer).map(|()| true)
}

/// Waits for the lock of a local store. `None` if the store is a bucket, or the lock is not available, as on some
/// network file systems. An erasure must not fail for that.
fn lock_directory(store: &dyn BackupStore) -> Option<File> {
    if is_bucket(store) {
        return None;
    }
    let path = Path::new(&store.describe()).join(LOCK_FILE);
    let file = File::options().create(true).append(true).open(path).ok()?;
    file.lock().ok().map(|()| file)
}

fn sha256(store: &dyn BackupStore, path: &str) -> io::Result<digest::Digest> {
    let (mut file, mut hash) = (
        store.folder("").open(path)?,
        digest::Context::new(&digest::SHA256),
    );
    let (mut buffer, mut offset) = (vec![0; 1 << 20], 0);
    while let length @ 1.. = file.read_at(offset, &mut buffer)? {
        hash.update(&buffer[..length]);
        offset += length as u64;
    }
    Ok(hash.finish())
}

/// Like [`put`], for an object that `fill` writes piece by piece.
pub(crate) fn put_with(
    store: &dyn BackupStore,
    path: &str,
    fill: impl FnOnce(&mut dyn WriteFile) -> io::Result<()>,
) -> io::Result<()> {
    write(store, path, "", fill)
}

fn write(
    store: &dyn BackupStore,
    path: &str,
    temp_suffix: &str,
    fill: impl FnOnce(&mut dyn WriteFile) -> io::Result<()>,
) -> io::Result<()> {
    let folder = store.folder("");
    let write = |path: &str| {
        let mut file = folder.create(path)?;
        fill(&mut *file)?;
        file.sync()
    };
    if folder.as_bucket().is_some() {
        return write(path);
    }
    in_directory_of(&*folder, path, || {
        make_dir(&*folder, TEMP_DIR)?;
        let name = path.rsplit('/').next().unwrap_or_default();
        let temp = format!("{TEMP_DIR}/{name}{temp_suffix}.tmp");
        let stored = write(&temp).and_then(|()| folder.rename(&temp, path));
        stored.inspect_err(|_| drop(folder.remove(&temp)))
    })
}

/// Creates the directories above `path`, calls `add`, and makes the names that it has added there durable.
fn in_directory_of(
    folder: &dyn Folder,
    path: &str,
    add: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let parents =
        || std::iter::once("").chain(path.match_indices('/').map(|(end, _)| &path[..end]));
    parents().try_for_each(|dir| make_dir(folder, dir))?;
    add()?;
    // Every directory on the path is synced, including those that existed. Another writer may have created one and not
    // synced its parent yet.
    parents().rev().try_for_each(|dir| folder.sync_dir(dir))
}

fn make_dir(folder: &dyn Folder, dir: &str) -> io::Result<()> {
    match folder.make_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}
