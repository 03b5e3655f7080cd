//! A node's data directory: its lock, and the store metadata in `store.json`.
//!
//! Invariants:
//! - Only one process uses the directory at a time. It holds a lock until it exits.
//! - `store.json` is replaced atomically and its directory is synced, so a crash leaves the old or the new
//!   version.
//! - A file with a newer format or a missing field is refused. No value is guessed.
//!
//! The calls block, so use this module at startup and offline, never on a reactor core.

mod gave_up;
mod metadata;
mod restoring;
pub(crate) mod shards;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use thiserror::Error;

use crate::disk::flush;
use crate::ids::ShardId;

pub use gave_up::GaveUp;
pub use metadata::{HexBytes, STORE_FORMAT, StoreFacts, StoreOrigin};
pub use restoring::Restoring;
pub use shards::shard_dir;

const LOCK_FILE: &str = "lock";
/// The marker file that exists while a restore is in progress.
const RESTORE_FILE: &str = "restore.partial";

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
pub enum HomeError {
    /// Another process holds the directory's lock.
    #[error("{dir}: another process is using this data directory (pid {pid}); stop it first")]
    Locked {
        /// The data directory.
        dir: PathBuf,
        /// The pid that the other process wrote into the lock file.
        pid: String,
    },
    /// There are shard directories but no `store.json`. It was deleted, or the files are from another store.
    #[error(
        "{dir}: has shard directories but no store.json. They may hold acknowledged hooks, so keep \
         them and repair store.json: {remedy}"
    )]
    Orphaned {
        /// The data directory.
        dir: PathBuf,
        /// Advice on how to restore `store.json`.
        remedy: String,
    },
    /// A shard directory contains data, but its number is beyond the shard count in `store.json`.
    #[error(
        "{dir}: this shard holds data, but store.json lists only {shards} shards. If store.json.copy \
         lists more, copy it over store.json. Move this directory away only if it belongs to another store"
    )]
    Uncounted {
        /// The shard's directory.
        dir: PathBuf,
        /// The shard count in `store.json`.
        shards: u16,
    },
    /// A restore into the directory was interrupted.
    #[error(
        "{dir}: a restore into this directory was interrupted; run `ankusa restore` again, \
         or empty the directory"
    )]
    HalfRestored {
        /// The data directory.
        dir: PathBuf,
    },
    /// A restore requires an empty directory, and this one is not empty.
    #[error(
        "{dir}: not empty (it has {what}); a restore needs an empty data directory. Move the \
         contents away and keep them: they may include acked hooks"
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// The name of one entry in the directory.
        what: String,
    },
    /// A shard that `store.json` counts has no WAL or no directory.
    #[error(
        "{dir}: the WAL files of this shard are missing. Check that the disk is mounted. If they are \
         permanently lost, run `mkdir -p {dir} && touch {dir}/start-anew` to start with an empty \
         shard. With `wal.type: dual`, the node then recovers the hooks that the intake log holds"
    )]
    ShardLost {
        /// The shard's directory.
        dir: PathBuf,
    },
    /// `store.json` is corrupt or invalid.
    #[error("{file}: {why}; {remedy}")]
    Unreadable {
        /// The path of `store.json`.
        file: PathBuf,
        /// Why the file is invalid.
        why: String,
        /// Advice on how to restore the file.
        remedy: String,
    },
    /// `store.json` was written by a newer release.
    #[error(
        "{file}: format {got} is newer than {STORE_FORMAT}, the newest that this release \
         supports; upgrade ankusa"
    )]
    Newer {
        /// The path of `store.json`.
        file: PathBuf,
        /// The format version found in the file.
        got: u32,
    },
    /// A file system operation failed.
    #[error("{doing} {path}: {source}")]
    Io {
        /// The operation that failed, for the error message.
        doing: &'static str,
        /// The file or directory that it was applied to.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// A data directory that this process has locked. Dropping it releases the lock.
#[derive(Debug)]
pub struct Home {
    dir: PathBuf,
    facts: StoreFacts,
    fresh: bool,
    _lock: File,
}

impl Home {
    /// Locks and opens the directory, or creates it with `shards` shards. For a new store, `random` supplies
    /// the bytes of the uuid and the hash key.
    pub fn open(dir: &Path, shards: u16, random: impl Fn(&mut [u8])) -> Result<Home, HomeError> {
        make_dir(dir)?;
        let lock = lock(dir)?;
        if dir.join(RESTORE_FILE).exists() {
            return Err(HomeError::HalfRestored { dir: dir.into() });
        }
        let (facts, fresh) = match metadata::read(dir)? {
            Some(facts) => (facts, false),
            None => {
                if shards::used(dir, 0)?.is_some() {
                    return Err(HomeError::Orphaned {
                        remedy: metadata::remedy(dir),
                        dir: dir.into(),
                    });
                }
                let mut facts = StoreFacts::fresh(shards);
                random(&mut facts.uuid.0);
                random(&mut facts.hash_key.0);
                (facts, true)
            }
        };
        if let Some(dir) = shards::used(dir, facts.shards)? {
            let shards = facts.shards;
            return Err(HomeError::Uncounted { dir, shards });
        }
        // Only now, because the copy can be the last file that lists every shard.
        if !fresh {
            metadata::keep_copy(dir, &facts);
        }
        let mut home = Home {
            dir: dir.into(),
            facts,
            fresh,
            _lock: lock,
        };
        if home.fresh {
            // IMPORTANT: create the directories before `store.json`, so that a counted shard without a
            // directory always means lost data.
            home.make_shards(0, home.facts.shards)?;
            metadata::write(&home.dir, &home.facts)?;
        } else {
            home.reset_marked_shards()?;
        }
        Ok(home)
    }

    fn make_shards(&self, first: u16, end: u16) -> Result<(), HomeError> {
        for shard in first..end {
            shards::make(&self.shard_dir(ShardId(shard)))?;
        }
        sync_dir(&self.dir)
    }

    /// Fails if a shard has lost its WAL, unless the operator has created its `start-anew` marker. Such a
    /// shard is reset to empty.
    fn reset_marked_shards(&mut self) -> Result<(), HomeError> {
        let to_reset = shards::check(&self.dir, self.facts.shards)?;
        if self.facts.intake_node.is_some() && !to_reset.is_empty() {
            // IMPORTANT: record the loss before removing the marker, so that a crash in between cannot hide
            // it.
            self.change(|facts| {
                to_reset
                    .iter()
                    .for_each(|shard| shards::note_lost(facts, *shard))
            })?;
        }
        for shard in to_reset {
            tracing::warn!(%shard, "the WAL files of this shard are missing; starting with an empty shard");
            shards::reset(&self.shard_dir(shard))?;
        }
        Ok(())
    }

    /// Reads `store.json` without taking the lock, for read-only tools. The directory may be in use.
    pub fn peek(dir: &Path) -> Result<StoreFacts, HomeError> {
        metadata::read(dir)?.ok_or_else(|| {
            let absent = io::Error::from(io::ErrorKind::NotFound);
            io_error("reading", &dir.join(metadata::STORE_FILE), absent)
        })
    }

    /// Locks an existing store without changing any file, for a dry run. Fails while another process holds
    /// the lock. Do not call [`Home::change`] or [`Home::grow`] on the result.
    pub fn hold(dir: &Path) -> Result<Home, HomeError> {
        if dir.join(RESTORE_FILE).exists() {
            return Err(HomeError::HalfRestored { dir: dir.into() });
        }
        let facts = Home::peek(dir)?;
        shards::check(dir, facts.shards)?;
        let path = dir.join(LOCK_FILE);
        let file = match File::open(&path) {
            // A copy of a store may have no lock file, so lock the directory itself.
            Err(error) if error.kind() == io::ErrorKind::NotFound => File::open(dir),
            opened => opened,
        };
        let lock = take_lock(dir, file.map_err(|e| io_error("opening", &path, e))?)?;
        Ok(Home {
            dir: dir.into(),
            facts,
            fresh: false,
            _lock: lock,
        })
    }

    /// The store metadata from `store.json`.
    pub fn facts(&self) -> &StoreFacts {
        &self.facts
    }

    /// Whether this open created the store.
    pub fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// The path of the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The directory of one shard.
    pub fn shard_dir(&self, shard: ShardId) -> PathBuf {
        shard_dir(&self.dir, shard)
    }

    /// Adds empty shards until there are `shards`. Never removes a shard.
    pub fn grow(&mut self, shards: u16) -> Result<(), HomeError> {
        if shards <= self.facts.shards {
            return Ok(());
        }
        self.make_shards(self.facts.shards, shards)?;
        self.change(|facts| facts.shards = shards)
    }

    /// Changes the metadata and writes it durably. On failure, the metadata in memory is unchanged.
    pub fn change(&mut self, change: impl FnOnce(&mut StoreFacts)) -> Result<(), HomeError> {
        let mut after = self.facts.clone();
        change(&mut after);
        metadata::write(&self.dir, &after)?;
        self.facts = after;
        Ok(())
    }
}

fn lock(dir: &Path) -> Result<File, HomeError> {
    let path = dir.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600);
    let file = options
        .open(&path)
        .map_err(|e| io_error("opening", &path, e))?;
    let mut file = take_lock(dir, file)?;
    file.set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| writeln!(file, "{}", std::process::id()))
        .map_err(|e| io_error("writing", &path, e))?;
    Ok(file)
}

/// How long to wait for the lock. A killed process keeps it until the kernel has finished its cleanup.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes the lock, or returns an error with the pid of the process that holds it.
fn take_lock(dir: &Path, mut file: File) -> Result<File, HomeError> {
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(io_error("locking", dir, error)),
            Err(TryLockError::WouldBlock) if begun.elapsed() > LOCK_TIMEOUT => break,
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
    let mut pid = String::new();
    let _ = file.read_to_string(&mut pid);
    let pid = match pid.trim() {
        "" => "unknown".into(),
        pid => pid.into(),
    };
    Err(HomeError::Locked {
        dir: dir.into(),
        pid,
    })
}

fn make_dir(dir: &Path) -> Result<(), HomeError> {
    if dir.is_dir() {
        return Ok(());
    }
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|e| io_error("creating", dir, e))?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => Ok(()),
    }
}

fn sync_dir(dir: &Path) -> Result<(), HomeError> {
    File::open(dir)
        .and_then(|d| flush::sync_all(&d))
        .map_err(|e| io_error("syncing", dir, e))
}

fn io_error(doing: &'static str, path: &Path, source: io::Error) -> HomeError {
    HomeError::Io {
        doing,
        path: path.into(),
        source,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::metadata::{COPY_FILE, STORE_FILE};
    use super::*;

    fn fill(bytes: &mut [u8]) {
        bytes.fill(7);
    }

    #[test]
    fn a_second_process_is_refused_with_the_pid_that_holds_it() {
        let dir = tempfile::tempdir().unwrap();
        let _home = Home::open(dir.path(), 2, fill).unwrap();
        let error = Home::open(dir.path(), 2, fill).unwrap_err();
        assert!(
            error.to_string().contains(&std::process::id().to_string()),
            "{error}"
        );
    }

    #[test]
    fn a_store_whose_last_process_is_just_ending_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let ending = Home::open(dir.path(), 2, fill).unwrap();
        let end = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            drop(ending);
        });
        assert!(!Home::open(dir.path(), 2, fill).unwrap().is_fresh());
        end.join().unwrap();
    }

    #[test]
    fn a_store_that_is_only_held_stays_as_it_is_and_is_not_had_twice() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Home::hold(dir.path()).is_err(), "no store there");
        let facts = Home::open(dir.path(), 2, fill).unwrap().facts().clone();
        let lock = dir.path().join(LOCK_FILE);
        fs::write(&lock, "as it was").unwrap();
        let held = Home::hold(dir.path()).unwrap();
        assert_eq!(held.facts(), &facts);
        assert_eq!(fs::read_to_string(&lock).unwrap(), "as it was");
        let refused = Home::open(dir.path(), 2, fill).unwrap_err();
        assert!(matches!(refused, HomeError::Locked { .. }));
    }

    #[test]
    fn the_facts_survive_and_the_shard_count_is_that_of_the_first_boot() {
        let dir = tempfile::tempdir().unwrap();
        let first = Home::open(dir.path(), 2, fill).unwrap().facts().clone();
        let mut again = Home::open(dir.path(), 8, |_| panic!("not fresh")).unwrap();
        assert_eq!((again.facts(), again.is_fresh()), (&first, false));
        again.grow(4).unwrap();
        drop(again);
        let grown = Home::open(dir.path(), 1, fill).unwrap();
        assert_eq!(grown.facts().shards, 4);
        assert!(grown.shard_dir(ShardId(3)).is_dir());
    }

    #[test]
    fn wal_files_without_their_store_json_are_refused_not_replayed_into_a_new_store() {
        let dir = tempfile::tempdir().unwrap();
        drop(Home::open(dir.path(), 1, fill).unwrap());
        fs::write(dir.path().join("shard-000/0.wal"), b"x").unwrap();
        fs::remove_file(dir.path().join(STORE_FILE)).unwrap();
        assert!(matches!(
            Home::open(dir.path(), 1, fill),
            Err(HomeError::Orphaned { .. })
        ));
    }

    #[test]
    fn a_broken_or_newer_store_json_is_refused_and_its_copy_named() {
        let dir = tempfile::tempdir().unwrap();
        drop(Home::open(dir.path(), 1, fill).unwrap());
        let file = dir.path().join(STORE_FILE);
        let text = fs::read_to_string(&file).unwrap();
        for (from, to) in [
            ("\"format\": 1", "\"format\": 3"),
            // Only the checksum detects changes that leave the JSON valid.
            ("\"hash_key\": \"0707", "\"hash_key\": \"0706"),
            ("\"shards\": 1", "\"shards\": 2"),
            ("0707", "07"),
            ("\"shards\"", "\"shard\""),
            ("{", ""),
        ] {
            fs::write(&file, text.replacen(from, to, 1)).unwrap();
            let error = Home::open(dir.path(), 1, fill).unwrap_err();
            let is_named = error.to_string().contains("restore it from its copy: cp ");
            let is_newer = matches!(error, HomeError::Newer { .. });
            assert!(is_named || is_newer, "{to}: {error}");
        }
        fs::write(&file, "").unwrap();
        fs::copy(dir.path().join(COPY_FILE), &file).unwrap();
        drop(Home::open(dir.path(), 1, fill).unwrap());
        // Reformatting the JSON does not invalidate the checksum.
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        fs::write(&file, value.to_string()).unwrap();
        fs::remove_file(dir.path().join(COPY_FILE)).unwrap();
        drop(Home::open(dir.path(), 1, fill).unwrap());
        let [again, copy] = [STORE_FILE, COPY_FILE].map(|f| fs::read(dir.path().join(f)).unwrap());
        assert_eq!((again.as_slice(), &again), (text.as_bytes(), &copy));
    }

    #[test]
    fn a_shard_with_hooks_that_store_json_does_not_count_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(Home::open(dir.path(), 1, fill).unwrap());
        // An interrupted `grow` can leave an empty shard directory.
        fs::create_dir(dir.path().join("shard-001")).unwrap();
        drop(Home::open(dir.path(), 1, fill).unwrap());
        fs::write(dir.path().join("shard-001/slot-0000.wal"), b"x").unwrap();
        let error = Home::open(dir.path(), 1, fill).unwrap_err();
        assert!(
            matches!(error, HomeError::Uncounted { shards: 1, .. }),
            "{error}"
        );
    }
}
