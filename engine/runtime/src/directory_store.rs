//! A store in a directory, which fails while that directory is not mounted. Blocking.
//!
//! An unmounted directory looks like an unused one, and what is written there is lost with the host. Three
//! things tell them apart. A store with an `id` has a mark: a file in its root or in a parent. A store without
//! one must not be below a mount point that the host declares and has not mounted. And the data directory
//! records each root that the node has used, which is then never created again.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ankusa_recovery::backup::Folder;
use ankusa_recovery::backup::folder::{ReadFile, WriteFile};
use ankusa_recovery::objects::{BackupStore, LocalStore};
use ankusa_wal::disk::flush;
use aws_lc_rs::digest;

use super::mounts::{self, Declared};

const MARK_PREFIX: &str = ".ankusa-store-";
const ID_BYTES: usize = 8;

#[derive(Debug, thiserror::Error)]
enum Unmounted {
    #[error(
        "{root} is not mounted, or is another store: neither it nor a parent has the file {mark}, which \
         {key}.id names. Mount it. Create that file only if the store is new or was moved"
    )]
    NoMark {
        key: &'static str,
        root: PathBuf,
        mark: String,
    },
    #[error(
        "{key} is in {}, which {} declares as a mount point, but nothing is mounted there. Mount it. If \
         the store belongs on this host's own disk, remove that declaration",
        .mount.point.display(), .mount.file.display()
    )]
    Declared { key: &'static str, mount: Declared },
    #[error(
        "{root} is missing, although this node has used it. Check that the directory of {key} is \
         mounted. To start an empty store instead, create the directory"
    )]
    NoRoot { key: &'static str, root: PathBuf },
}

/// The settings of a directory store.
pub struct Identity {
    /// The configuration key of the store.
    pub key: &'static str,
    pub root: PathBuf,
    pub id: Option<String>,
    pub data_dir: PathBuf,
}

struct Guard {
    identity: Identity,
    /// See [`Identity::record`].
    record: PathBuf,
    has_seen_root: AtomicBool,
    /// The tables of mounts are too long to read for every operation, so they are checked only until this is set.
    has_seen_mount: AtomicBool,
}

pub struct DirectoryStore {
    store: LocalStore,
    guard: Arc<Guard>,
}

struct GuardedFolder {
    folder: Box<dyn Folder>,
    guard: Arc<Guard>,
}

pub fn mark_name(id: &str) -> String {
    format!("{MARK_PREFIX}{id}")
}

/// The identity that `init` has given to `dir` before, or a new one.
pub fn choose_id(dir: &Path) -> String {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| {
        hex::decode(entry.file_name().to_str()?.strip_prefix(MARK_PREFIX)?).ok()
    });
    hex::encode(
        ids.filter(|id| id.len() == ID_BYTES)
            .min()
            .unwrap_or_else(|| {
                let mut id = vec![0; ID_BYTES];
                super::random::fill(&mut id);
                id
            }),
    )
}

/// Creates the mark and the roots in `dir`. The roots get the owner and the mode of `dir`, because the
/// node may run as another user.
pub fn mark(dir: &Path, id: &str, roots: &[&str]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let parent = dir.metadata()?;
    for root in roots
        .iter()
        .map(|name| dir.join(name))
        .filter(|root| !root.exists())
    {
        fs::create_dir(&root)?;
        // Only root may change the owner, and some shares have no modes. `doctor` checks the access.
        let _ = fs::set_permissions(&root, parent.permissions());
        let _ = chown(&root, Some(parent.uid()), Some(parent.gid()));
    }
    create_empty(&dir.join(mark_name(id)))
}

/// Creates an empty file durably, unless it exists.
fn create_empty(file: &Path) -> io::Result<()> {
    match File::create_new(file) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|_| flush::sync_all(&File::open(file.with_file_name("."))?)),
    }
}

impl Identity {
    /// Fails if the directory is known not to be mounted.
    pub fn check_mounted(&self) -> io::Result<()> {
        self.check_mark().and_then(|()| self.check_declared_mount())
    }

    /// The empty file in the data directory that records the use of the root.
    fn record(&self) -> PathBuf {
        let root: PathBuf = self.root.components().collect();
        let hash = digest::digest(&digest::SHA256, root.as_os_str().as_encoded_bytes());
        let hash = hex::encode(&hash.as_ref()[..ID_BYTES]);
        self.data_dir.join(format!("used-store-{hash}"))
    }

    /// Fails if the store has no `id`, and is below a declared mount point that is not mounted.
    fn check_declared_mount(&self) -> io::Result<()> {
        // A declaration can be obsolete, and must not stop a node that already keeps its store in that directory.
        let has_content = || fs::read_dir(&self.root).is_ok_and(|mut own| own.next().is_some());
        if self.id.is_some() || (self.record().exists() && has_content()) {
            return Ok(());
        }
        mounts::missing_above(&self.root).map_or(Ok(()), |mount| {
            let key = self.key;
            Err(io::Error::other(Unmounted::Declared { key, mount }))
        })
    }

    /// Fails if the store has an `id`, and its mark is missing.
    fn check_mark(&self) -> io::Result<()> {
        let Some(mark) = self.id.as_deref().map(mark_name) else {
            return Ok(());
        };
        let root = std::path::absolute(&self.root)?;
        for dir in root.ancestors() {
            if dir.join(&mark).try_exists()? {
                return Ok(());
            }
        }
        Err(io::Error::other(Unmounted::NoMark {
            key: self.key,
            root,
            mark,
        }))
    }
}

impl Guard {
    /// Fails if the root has existed and is missing now.
    fn check_root(&self) -> io::Result<()> {
        let Identity { key, root, .. } = &self.identity;
        // Read first, because another thread may be creating the root.
        let was_used = self.has_seen_root.load(Ordering::Acquire) || self.record.exists();
        if root.try_exists()? && root.is_dir() {
            self.has_seen_root.store(true, Ordering::Release);
        } else if was_used {
            return Err(io::Error::other(Unmounted::NoRoot {
                key,
                root: root.clone(),
            }));
        }
        Ok(())
    }

    fn check(&self) -> io::Result<()> {
        self.identity.check_mark()?;
        if !self.has_seen_mount.load(Ordering::Relaxed) {
            self.identity.check_declared_mount()?;
            self.has_seen_mount.store(true, Ordering::Relaxed);
        }
        // Backups, the log and the fleet find a missing root themselves, and have error codes for it.
        match self.identity.key {
            "archive.store" => self.check_root(),
            _ => Ok(()),
        }
    }

    /// A result, such as an empty listing, counts only if the store was mounted before and after it.
    fn run<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check()?;
        let result = operation();
        self.check().and(result)
    }
}

impl DirectoryStore {
    /// Accesses no file.
    pub fn new(identity: Identity) -> DirectoryStore {
        DirectoryStore {
            store: LocalStore(identity.root.clone()),
            guard: Arc::new(Guard {
                record: identity.record(),
                identity,
                has_seen_root: AtomicBool::new(false),
                has_seen_mount: AtomicBool::new(false),
            }),
        }
    }
}

impl BackupStore for DirectoryStore {
    fn folder(&self, node: &str) -> Box<dyn Folder> {
        Box::new(GuardedFolder {
            folder: self.store.folder(node),
            guard: Arc::clone(&self.guard),
        })
    }

    fn nodes(&self) -> io::Result<Vec<String>> {
        self.guard.run(|| self.store.nodes())
    }

    fn directories(&self) -> io::Result<Vec<String>> {
        self.guard.run(|| self.store.directories())
    }

    fn set_aside(&self, node: &str, label: &str) -> io::Result<String> {
        self.guard.run(|| self.store.set_aside(node, label))
    }

    fn describe(&self) -> String {
        self.store.describe()
    }
}

impl Folder for GuardedFolder {
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        self.guard.run(|| self.folder.list(dir))
    }

    fn subdirectories(&self) -> io::Result<Vec<String>> {
        self.guard.run(|| self.folder.subdirectories())
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn ReadFile>> {
        self.guard.run(|| self.folder.open(path))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn WriteFile>> {
        self.guard.run(|| self.folder.create(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.guard.run(|| self.folder.rename(from, to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.guard.run(|| self.folder.remove(path))
    }

    fn make_dir(&self, dir: &str) -> io::Result<()> {
        self.guard.run(|| {
            self.guard
                .check_root()
                .and_then(|()| self.folder.make_dir(dir))
        })?;
        // A full data disk must not stop backups or the archive. The next write tries again.
        let _ = create_empty(&self.guard.record);
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.guard.run(|| self.folder.sync_dir(dir))
    }

    fn describe(&self) -> String {
        self.folder.describe()
    }
}
