//! A data directory while a restore fills it.
//!
//! A durable marker file exists from before the first restored file until after `store.json` is written, and
//! [`super::Home::open`] refuses a directory that has it. An interrupted restore is therefore never mistaken
//! for a complete or a new store. Starting again removes what the interrupted restore left, and nothing else.
//!
//! The calls block.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::metadata::{self, STORE_FILE};
use super::{
    HomeError, LOCK_FILE, RESTORE_FILE, StoreFacts, StoreOrigin, io_error, lock, make_dir,
    shard_dir, shards, sync_dir,
};
use crate::disk::flush;
use crate::ids::ShardId;
use crate::mutations;

/// A data directory that is locked for a restore, until it is finished or dropped.
#[derive(Debug)]
pub struct Restoring {
    dir: PathBuf,
    _lock: File,
}

impl Restoring {
    /// Checks that a restore may use this directory: it is missing, empty or holds an interrupted restore.
    /// Changes nothing.
    pub fn check(dir: &Path) -> Result<(), HomeError> {
        if !dir.exists() || dir.join(RESTORE_FILE).exists() {
            return Ok(());
        }
        let entries = fs::read_dir(dir).map_err(|e| io_error("listing", dir, e))?;
        for entry in entries {
            let entry = entry.map_err(|e| io_error("listing", dir, e))?;
            let name = entry.file_name();
            // Ignore `lost+found` at the root of a file system, the lock file that an earlier command
            // left, and the event history and certificates, which do not depend on the store.
            if name != "lost+found" && name != LOCK_FILE && name != "history" && name != "acme" {
                return Err(HomeError::NotEmpty {
                    dir: dir.into(),
                    what: name.to_string_lossy().into_owned(),
                });
            }
        }
        Ok(())
    }

    /// Whether the directory is missing or empty, without even an interrupted restore.
    pub fn is_empty(dir: &Path) -> bool {
        !dir.join(RESTORE_FILE).exists() && Restoring::check(dir).is_ok()
    }

    /// Whether the directory holds no store, an incomplete restore, or a new store whose shards were
    /// never opened. Unrelated files do not count.
    pub fn is_vacant(dir: &Path) -> bool {
        if !dir.exists() || dir.join(RESTORE_FILE).exists() {
            return true;
        }
        let is_unopened = |facts: StoreFacts| {
            facts.origin == StoreOrigin::Fresh
                && facts.backed_up_to.is_none()
                && shards::check(dir, facts.shards).is_ok()
        };
        matches!(shards::used(dir, 0), Ok(None))
            && metadata::read(dir).is_ok_and(|facts| facts.is_none_or(is_unopened))
    }

    /// Removes an incomplete restore. Does nothing if the directory holds none.
    pub fn discard(dir: &Path) -> Result<(), HomeError> {
        let mark = dir.join(RESTORE_FILE);
        if !mark.exists() {
            return Ok(());
        }
        let _lock = lock(dir)?;
        // Another process may have completed the restore before it released the lock.
        if mark.exists() {
            clear(dir)?;
            fs::remove_file(&mark).map_err(|e| io_error("removing", &mark, e))?;
        }
        sync_dir(dir)
    }

    /// Locks the directory, creates the restore marker, and creates `count` empty shards. The directory must be
    /// [vacant](Restoring::is_vacant) or pass [`Restoring::check`].
    pub fn begin(dir: &Path, count: u16) -> Result<Restoring, HomeError> {
        make_dir(dir)?;
        let lock = lock(dir)?;
        if !Restoring::is_vacant(dir) {
            Restoring::check(dir)?;
        }
        let mark = dir.join(RESTORE_FILE);
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        // IMPORTANT: make the marker durable before creating anything else.
        options
            .open(&mark)
            .and_then(|file| flush::sync_all(&file))
            .map_err(|e| io_error("writing", &mark, e))?;
        sync_dir(dir)?;
        clear(dir)?;
        for shard in 0..count {
            shards::make(&shard_dir(dir, ShardId(shard)))?;
        }
        sync_dir(dir)?;
        Ok(Restoring {
            dir: dir.into(),
            _lock: lock,
        })
    }

    /// The directory of one shard.
    pub fn shard_dir(&self, shard: ShardId) -> PathBuf {
        shard_dir(&self.dir, shard)
    }

    /// Writes `store.json` and removes the marker, which turns the directory into a store. Every file of
    /// every shard must already be durable.
    pub fn finish(self, facts: &StoreFacts) -> Result<(), HomeError> {
        metadata::write(&self.dir, facts)?;
        mutations::point("restore.facts_written");
        // IMPORTANT: remove the marker last. While it exists, the directory is refused even with a
        // `store.json`, and the restore must be repeated.
        let mark = self.dir.join(RESTORE_FILE);
        fs::remove_file(&mark).map_err(|e| io_error("removing", &mark, e))?;
        sync_dir(&self.dir)
    }
}

/// Removes the shard directories and metadata files. Call it only while the restore marker exists.
fn clear(dir: &Path) -> Result<(), HomeError> {
    let entries = fs::read_dir(dir).map_err(|e| io_error("listing", dir, e))?;
    for entry in entries {
        let entry = entry.map_err(|e| io_error("listing", dir, e))?;
        let (path, name) = (entry.path(), entry.file_name());
        let name = name.to_string_lossy();
        // An operator's copies, such as `shard-000.old` or `store.json.bak`, are kept.
        let shard = name.strip_prefix("shard-");
        let removed = if shard.is_some_and(|number| number.parse::<u16>().is_ok()) {
            fs::remove_dir_all(&path)
        } else if [STORE_FILE, metadata::COPY_FILE].contains(&name.trim_end_matches(".new")) {
            fs::remove_file(&path)
        } else {
            Ok(())
        };
        removed.map_err(|e| io_error("removing", &path, e))?;
    }
    sync_dir(dir)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::super::{Home, HomeError, StoreOrigin};
    use super::*;

    fn facts() -> StoreFacts {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(dir.path(), 2, |b| b.fill(3)).unwrap();
        StoreFacts {
            origin: StoreOrigin::Restored,
            incarnation: 2,
            ..home.facts().clone()
        }
    }

    #[test]
    fn half_restored_directory_is_refused_and_begun_again_from_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let facts = facts();
        let half = Restoring::begin(&data, 2).unwrap();
        fs::write(half.shard_dir(ShardId(1)).join("slot-0000.wal"), b"half").unwrap();
        drop(half);
        let refused = Home::open(&data, 2, |_| {}).unwrap_err();
        assert!(matches!(refused, HomeError::HalfRestored { .. }));

        let again = Restoring::begin(&data, 2).unwrap();
        assert!(!again.shard_dir(ShardId(1)).join("slot-0000.wal").exists());
        again.finish(&facts).unwrap();
        assert_eq!(Home::open(&data, 2, |_| {}).unwrap().facts(), &facts);
        // Simulate a crash after `store.json` was written but before the marker was removed.
        fs::write(data.join(RESTORE_FILE), b"").unwrap();
        assert!(Home::open(&data, 2, |_| {}).is_err());
        Restoring::begin(&data, 1).unwrap();
        assert!(!data.join(STORE_FILE).exists());
    }

    #[test]
    fn store_is_vacant_until_a_shard_has_been_opened() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        drop(Home::open(dir, 1, |b| b.fill(1)).unwrap());
        fs::create_dir(dir.join("shard-000.old")).unwrap();
        drop(Restoring::begin(dir, 1).unwrap());
        Restoring::discard(dir).unwrap();
        assert!(dir.join("shard-000.old").exists());

        drop(Home::open(dir, 1, |b| b.fill(1)).unwrap());
        let wal = dir.join("shard-000/slot-0000.wal");
        fs::write(&wal, b"hooks").unwrap();
        assert!(Restoring::begin(dir, 1).is_err());
        fs::remove_file(dir.join(STORE_FILE)).unwrap();
        assert!(Restoring::begin(dir, 1).is_err());
        Restoring::discard(dir).unwrap();
        assert!(wal.exists());
    }

    #[test]
    fn directory_with_anything_in_it_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        drop(Home::open(dir.path(), 1, |b| b.fill(1)).unwrap());
        let refused = Restoring::check(dir.path()).unwrap_err();
        assert!(matches!(refused, HomeError::NotEmpty { .. }), "{refused}");
        assert!(dir.path().join(STORE_FILE).exists());
        assert!(!dir.path().join(RESTORE_FILE).exists());
        let file = dir.path().join("notes");
        fs::write(&file, b"mine").unwrap();
        assert!(Restoring::check(dir.path()).is_err());
        assert!(file.exists());
    }
}
