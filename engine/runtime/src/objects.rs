//! Small objects below one prefix of the backup store. Blocking.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use ankusa_recovery::backup::Folder;
use ankusa_recovery::backup::folder::{Condition, read_small};
use ankusa_wal::disk::flush;
use rustix::io::Errno;

/// The size limit of an object. Only a snapshot of the settings can come near it.
const BYTES_MAX: usize = 1 << 30;

/// A request to the backup store failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {doing} {place}: {source}")]
pub struct StoreError {
    doing: &'static str,
    place: String,
    source: io::Error,
}

impl StoreError {
    /// Whether the store's access rules exclude the prefix.
    pub fn is_denied(&self) -> bool {
        self.source.kind() == ErrorKind::PermissionDenied
    }
}

/// Paths have the form `directory/name`.
pub struct Objects(pub Box<dyn Folder>);

/// A synced temporary file that is not an object yet.
pub struct Staged {
    path: String,
}

impl Objects {
    /// The location of an object, for messages.
    pub fn describe(&self, path: &str) -> String {
        format!("{}/{path}", self.0.describe())
    }

    pub fn is_bucket(&self) -> bool {
        self.0.as_bucket().is_some()
    }

    pub fn failed(&self, doing: &'static str, path: &str) -> impl FnOnce(io::Error) -> StoreError {
        let place = self.describe(path);
        move |source| StoreError {
            doing,
            place,
            source,
        }
    }

    /// Fails if the store is a directory that does not exist, or that lacks `file` of this prefix. Such
    /// a store is not mounted, and must not be taken for an empty one.
    pub fn check_mounted(&self, file: Option<&str>) -> Result<(), StoreError> {
        let prefix = PathBuf::from(self.0.describe());
        let root = prefix.parent().unwrap_or(&prefix);
        let path = file.map_or_else(|| root.to_owned(), |file| prefix.join(file));
        if self.is_bucket() || path.exists() {
            return Ok(());
        }
        Err(StoreError {
            doing: "find",
            place: path.display().to_string(),
            source: io::Error::other(
                "check that the directory of backup.store exists and is mounted",
            ),
        })
    }

    pub fn list(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let files = self.0.list(dir).map_err(self.failed("list", dir))?;
        let names = files.into_iter().map(|(name, _)| name);
        Ok(names.filter(|name| !name.starts_with('.')).collect())
    }

    pub fn get(&self, path: &str) -> Result<Option<Vec<u8>>, StoreError> {
        match read_small(&*self.0, path, BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(self.failed("read", path)),
        }
    }

    /// Creates an object durably and atomically. Returns false if it exists.
    pub fn create(&self, path: &str, bytes: &[u8]) -> Result<bool, StoreError> {
        let created = match self.0.as_bucket() {
            Some(bucket) => bucket.put_if(path, bytes, Condition::Absent),
            None => self
                .write_temporary(path, bytes)
                .and_then(|staged| self.link(staged, path, bytes)),
        };
        created.map_err(self.failed("create", path))
    }

    /// Creates or replaces an object at the top of an existing prefix, durably and atomically.
    pub fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let write = |path: &str| {
            let mut file = self.0.create(path)?;
            file.write(bytes)?;
            file.sync()
        };
        if self.is_bucket() {
            return write(name).map_err(self.failed("write", name));
        }
        let temporary = temporary_name(name);
        write(&temporary)
            .and_then(|()| self.0.rename(&temporary, name))
            .inspect_err(|_| drop(self.0.remove(&temporary)))
            .and_then(|()| self.0.sync_dir(""))
            .map_err(self.failed("write", name))
    }

    /// Does the costly part of [`Objects::create`] in advance, in a directory only. The caller passes the result
    /// to [`Objects::create_staged`] or [`Objects::discard`].
    pub fn stage(&self, path: &str, bytes: &[u8]) -> Option<Staged> {
        match self.is_bucket() {
            true => None,
            false => self.write_temporary(path, bytes).ok(),
        }
    }

    /// Like [`Objects::create`]. `path` and `bytes` must be those of [`Objects::stage`].
    pub fn create_staged(
        &self,
        staged: Staged,
        path: &str,
        bytes: &[u8],
    ) -> Result<bool, StoreError> {
        self.link(staged, path, bytes)
            .map_err(self.failed("create", path))
    }

    pub fn discard(&self, staged: Staged) {
        let _ = self.0.remove(&staged.path);
    }

    fn write_temporary(&self, path: &str, bytes: &[u8]) -> io::Result<Staged> {
        let (dir, name) = path.rsplit_once('/').unwrap_or_default();
        let root = self.0.describe();
        let staged = Staged {
            path: format!("{dir}/{}", temporary_name(name)),
        };
        make_dir(Path::new(&root))?;
        make_dir(&Path::new(&root).join(dir))?;
        let written = self.0.create(&staged.path).and_then(|mut file| {
            file.write(bytes)?;
            file.sync()
        });
        match written {
            Ok(()) => Ok(staged),
            Err(error) => {
                self.discard(staged);
                Err(error)
            }
        }
    }

    fn link(&self, staged: Staged, path: &str, bytes: &[u8]) -> io::Result<bool> {
        let folder = &self.0;
        let (dir, _) = path.rsplit_once('/').unwrap_or_default();
        let root = PathBuf::from(folder.describe());
        let linked = hard_link(&root.join(&staged.path), &root.join(path));
        self.discard(staged);
        let is_created = match linked {
            Ok(()) => true,
            // NFS reports this error if the reply to a successful call was lost.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                read_small(&**folder, path, bytes.len()).is_ok_and(|stored| stored == bytes)
            }
            Err(error) => return Err(error),
        };
        folder.sync_dir(dir).map(|()| is_created)
    }

    /// Deletes an object durably, if it exists.
    pub fn remove(&self, path: &str) -> Result<(), StoreError> {
        let (dir, _) = path.rsplit_once('/').unwrap_or_default();
        match self.0.remove(path).and_then(|()| self.0.sync_dir(dir)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(self.failed("delete", path)),
        }
    }
}

fn temporary_name(name: &str) -> String {
    let mut random = [0; 8];
    super::random::fill(&mut random);
    format!(".{name:.20}-{}", hex::encode(random))
}

/// Creates a hard link. The error says so if the file system has none.
pub fn hard_link(original: &Path, link: &Path) -> io::Result<()> {
    fs::hard_link(original, link).map_err(|error| match Errno::from_io_error(&error) {
        Some(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => io::Error::other(format!(
            "the file system does not support hard links ({error}), which the intake log and \
             fleet.shared need. Use a bucket, or another file system"
        )),
        _ => error,
    })
}

/// Creates a directory durably, but not its parent: a missing store must not be replaced by an empty one.
fn make_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.and_then(|()| flush::sync_all(&File::open(path.join(".."))?)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ankusa_recovery::backup::LocalFolder;

    use super::*;

    #[test]
    fn an_object_does_not_create_a_missing_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().join("store");
        let objects = Objects(Box::new(LocalFolder::new(&store, "fleet")));
        assert!(objects.create("nodes/a", b"1").is_err());
        assert!(!store.exists());

        fs::create_dir(&store).unwrap();
        assert!(objects.create("nodes/a", b"1").unwrap());
        assert!(!objects.create("nodes/a", b"2").unwrap());
        assert_eq!(objects.get("nodes/a").unwrap().unwrap(), b"1");
    }

    #[test]
    fn a_staged_object_replaces_none_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let objects = Objects(Box::new(LocalFolder::new(dir.path(), "fleet")));
        let [first, second, unused] =
            [b"1", b"2", b"3"].map(|bytes| objects.stage("log/a", bytes).unwrap());
        assert_eq!(objects.get("log/a").unwrap(), None);
        assert!(objects.create_staged(first, "log/a", b"1").unwrap());
        assert!(!objects.create_staged(second, "log/a", b"2").unwrap());
        objects.discard(unused);
        assert_eq!(objects.get("log/a").unwrap().unwrap(), b"1");
        assert_eq!(
            fs::read_dir(dir.path().join("fleet/log")).unwrap().count(),
            1
        );
    }
}
