//! File operations below the backup prefix of one node, in a directory or a bucket.
//!
//! Paths are relative to the prefix and use `/`. A name is durable only after [`Folder::sync_dir`]
//! of its directory, and content only after [`WriteFile::sync`]. Blocking; runs on a background
//! thread or offline, never on a reactor core.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ankusa_wal::disk::flush;

/// A file opened for reading.
pub trait ReadFile {
    /// Reads at `pos`. Returns fewer bytes than `out` holds only at the end of the file.
    fn read_at(&mut self, pos: u64, out: &mut [u8]) -> io::Result<usize>;
}

/// A new file that is written sequentially.
pub trait WriteFile {
    /// Appends all of `bytes`.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes the written content durable.
    fn sync(&mut self) -> io::Result<()>;
}

/// Files below one prefix.
pub trait Folder {
    /// The names and sizes of a directory's files, unordered. Empty if the directory does not
    /// exist.
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>>;
    /// Opens a file. A missing file is reported here or by the first read.
    fn open(&self, path: &str) -> io::Result<Box<dyn ReadFile>>;
    /// Creates an empty file, replacing the content of an existing one.
    fn create(&self, path: &str) -> io::Result<Box<dyn WriteFile>>;
    /// Renames, replacing the target.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Creates a directory unless it exists.
    fn make_dir(&self, dir: &str) -> io::Result<()>;
    /// Makes a directory's entries durable. `""` is the prefix itself.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    /// The path or URL of the prefix, for messages.
    fn describe(&self) -> String;
    /// The names of the directories in the prefix. Empty if the prefix does not exist.
    fn subdirectories(&self) -> io::Result<Vec<String>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Like [`Folder::list`], for a directory with a series of files: their names have one length,
    /// ascend, and sort before the other names. It may skip those that [`Folder::remove_oldest`] has passed.
    fn list_series(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        self.list(dir)
    }
    /// Removes the first file of a series.
    fn remove_oldest(&self, path: &str) -> io::Result<()> {
        self.remove(path)
    }
    /// The object store behind this folder, if there is one. In an object store, a created file
    /// appears atomically at its one [`WriteFile::sync`], so writers need no temporary name.
    fn as_bucket(&self) -> Option<&dyn Bucket> {
        None
    }
}

/// The conditional writes of an object store.
pub trait Bucket {
    /// Atomically writes an object if `condition` holds. Returns whether it was written.
    fn put_if(&self, path: &str, bytes: &[u8], condition: Condition<'_>) -> io::Result<bool>;
    /// Fails if the store accepts a write whose condition does not hold.
    fn check_conditional_writes(&self) -> io::Result<()>;
}

/// The condition of [`Bucket::put_if`].
#[derive(Clone, Copy)]
pub enum Condition<'a> {
    /// The object does not exist.
    Absent,
    /// The object exists, and the function accepts its first 64 KiB.
    Matches(&'a dyn Fn(&[u8]) -> bool),
}

/// Reads a whole file. Fails if it is larger than `bytes_max`.
pub fn read_small(folder: &dyn Folder, path: &str, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut file = folder.open(path)?;
    let mut bytes = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let got = file.read_at(bytes.len() as u64, &mut buffer)?;
        if got == 0 {
            return Ok(bytes);
        }
        bytes.extend_from_slice(&buffer[..got]);
        if bytes.len() > bytes_max {
            return Err(io::Error::from(io::ErrorKind::FileTooLarge));
        }
    }
}

/// Writes a small file at the top of the prefix, durably but not atomically.
pub(crate) fn write_small(folder: &dyn Folder, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mut file = folder.create(name)?;
    file.write(bytes)?;
    file.sync()?;
    folder.sync_dir("")
}

/// A prefix in a local or mounted directory.
#[derive(Clone, Debug)]
pub struct LocalFolder {
    root: PathBuf,
}

impl LocalFolder {
    /// The prefix `node` below `root`. Creates nothing.
    pub fn new(root: &Path, node: &str) -> LocalFolder {
        LocalFolder {
            root: root.join(node),
        }
    }

    /// The names of the prefixes below `root` that have an owner file, sorted.
    pub fn nodes(root: &Path) -> io::Result<Vec<String>> {
        let mut nodes = Vec::new();
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            if entry.path().join(super::layout::OWNER).is_file() {
                nodes.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        nodes.sort();
        Ok(nodes)
    }

    fn at(&self, path: &str) -> PathBuf {
        if path.is_empty() {
            self.root.clone()
        } else {
            self.root.join(path)
        }
    }
}

struct LocalFile(File);

impl ReadFile for LocalFile {
    fn read_at(&mut self, pos: u64, out: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < out.len() {
            match self.0.read_at(&mut out[filled..], pos + filled as u64) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }
}

impl WriteFile for LocalFile {
    /// Starts writeback at once. Otherwise `sync` writes the whole object in one burst, which delays
    /// commits on the same disk or network link. `sync` reports any writeback error.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)?;
        #[expect(unsafe_code, reason = "std has no sync_file_range")]
        // SAFETY: the descriptor is open, and the call takes no pointer.
        let _ =
            unsafe { libc::sync_file_range(self.0.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        flush::sync_data(&self.0)
    }
}

impl Folder for LocalFolder {
    fn subdirectories(&self) -> io::Result<Vec<String>> {
        use crate::objects::{BackupStore, LocalStore};
        LocalStore(self.root.clone()).directories()
    }

    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>> {
        let entries = match fs::read_dir(self.at(dir)) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry?;
            let metadata = match entry.metadata() {
                // Another process has deleted the file since the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if metadata.is_file() {
                let name = entry.file_name().to_string_lossy().into_owned();
                found.push((name, metadata.len()));
            }
        }
        Ok(found)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn ReadFile>> {
        Ok(Box::new(LocalFile(File::open(self.at(path))?)))
    }

    fn create(&self, path: &str) -> io::Result<Box<dyn WriteFile>> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        Ok(Box::new(LocalFile(options.open(self.at(path))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.at(from), self.at(to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.at(path))
    }

    fn make_dir(&self, dir: &str) -> io::Result<()> {
        let path = self.at(dir);
        if path.is_dir() {
            return Ok(());
        }
        let mut builder = DirBuilder::new();
        builder
            .recursive(dir.is_empty())
            .mode(0o700)
            .create(&path)?;
        match std::path::absolute(&path)?.parent() {
            Some(parent) => flush::sync_all(&File::open(parent)?),
            None => Ok(()),
        }
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        flush::sync_all(&File::open(self.at(dir))?)
    }

    fn describe(&self) -> String {
        self.root.display().to_string()
    }
}
