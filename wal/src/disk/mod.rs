//! The interface to the disk: one directory, and the few operations that the store needs on it.
//!
//! It has three implementations: `glommio` (direct I/O over io_uring, on a shard core), `blocking` (ordinary
//! system calls, for the offline tools) and `sim` (a simulated disk that can fail any operation). Each method
//! documents what its success does *not* guarantee.

use std::future::Future;
use std::io;
use std::rc::Rc;

pub mod glommio;

pub mod blocking;

pub mod sim;

pub mod preflight;

pub mod rings;

pub mod flush;

mod device_cache;

mod running_syncs;

mod side_thread;

mod spare_buffers;

pub(crate) mod sys;

pub(crate) mod write_cache;

#[cfg(test)]
mod tests;

pub use sys::is_memlock_unlimited;
pub use write_cache::{WriteCache, flush_error_warning};

/// Every position, length and buffer of an I/O is a multiple of this.
pub const BLOCK_BYTES: usize = 4096;

/// Size limit of a single read or write. Larger direct reads hang the process on older kernels.
pub const IO_BYTES_MAX: usize = 1 << 20;

/// An aligned buffer; its length is a multiple of [`BLOCK_BYTES`].
pub trait DiskBuf: AsRef<[u8]> + AsMut<[u8]> + 'static {
    /// Shortens the buffer to `bytes`, so that writing it writes only that much. `bytes` must be a multiple
    /// of [`BLOCK_BYTES`] and at most the current length. The memory stays allocated.
    fn truncate(&mut self, bytes: usize);
}

/// A name in the directory and the file's length.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The file name, without a path.
    pub name: String,
    /// Length in bytes.
    pub bytes: u64,
}

/// The size and free space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Free space that this process may use.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
    /// The number of free inodes, or `u64::MAX` if the file system has no fixed number.
    pub free_files: u64,
}

/// One directory on a disk. Clones are cheap and refer to the same directory.
pub trait Disk: Clone + 'static {
    /// An open file. Clones are cheap and share the descriptor.
    type File: Clone + 'static;
    /// An aligned buffer.
    type Buf: DiskBuf;

    /// A buffer of `bytes` (rounded up to a block). Content is unspecified.
    fn alloc(&self, bytes: usize) -> Self::Buf;

    /// Lists the files in the directory, in no particular order.
    fn list(&self) -> impl Future<Output = io::Result<Vec<DirEntry>>>;

    /// Opens an existing file for direct reads and writes.
    fn open(&self, name: &str) -> impl Future<Output = io::Result<Self::File>>;

    /// Creates an empty file, and fails if the name exists. The directory entry is durable only after
    /// [`Disk::sync_dir`].
    fn create(&self, name: &str) -> impl Future<Output = io::Result<Self::File>>;

    /// Length in bytes.
    fn len(&self, file: &Self::File) -> impl Future<Output = io::Result<u64>>;

    /// Writes the buffer (at most [`IO_BYTES_MAX`]) at `pos` and returns the number of bytes written. The
    /// caller must complete a short write or treat it as a failure. Success does not make the data durable.
    ///
    /// Dropping the future does not cancel the write. Await it before the range is used again.
    fn write_at(
        &self,
        file: &Self::File,
        buf: Rc<Self::Buf>,
        pos: u64,
    ) -> impl Future<Output = io::Result<usize>>;

    /// Reads up to `bytes` (at most [`IO_BYTES_MAX`]) at `pos`. Returns the buffer and the number of bytes
    /// read, which is short only at the end of the file.
    fn read_at(
        &self,
        file: &Self::File,
        pos: u64,
        bytes: usize,
    ) -> impl Future<Output = io::Result<(Self::Buf, usize)>>;

    /// Makes the file's completed writes and its length durable (`fdatasync`).
    ///
    /// After an error, any unsynced write to the file may be lost, and a later successful sync does not prove
    /// otherwise. Never retry a failed sync.
    fn sync_data(&self, file: &Self::File) -> impl Future<Output = io::Result<()>>;

    /// Like [`Disk::sync_data`], for a task of low priority or one that may be cancelled. Commits wait for
    /// the result of every sync, so this one records it without the task.
    fn sync_in_background(&self, file: &Self::File) -> impl Future<Output = io::Result<()>> {
        self.sync_data(file)
    }

    /// Reopens an open file so that every write is itself synced (`O_DSYNC`).
    fn reopen_dsync(&self, name: &str) -> impl Future<Output = io::Result<Self::File>>;

    /// Renames within the directory, replacing the target. Durable only after `sync_dir`.
    fn rename(&self, from: &str, to: &str) -> impl Future<Output = io::Result<()>>;

    /// Unlinks. Durable only after `sync_dir`.
    fn remove(&self, name: &str) -> impl Future<Output = io::Result<()>>;

    /// `fsync` of the directory.
    fn sync_dir(&self) -> impl Future<Output = io::Result<()>>;

    /// Reserves at least `bytes` of disk space for the file `name`, creating it if necessary. With 0 bytes it
    /// reserves only an inode. The content is unspecified. After a crash the file may be missing or shorter.
    fn hold(&self, name: &str, bytes: u64) -> impl Future<Output = io::Result<()>>;

    /// Returns the size, free space and free inodes of the file system.
    fn space(&self) -> impl Future<Output = io::Result<Space>>;

    /// The free space that the file system requires in order to create a file, even an empty one.
    fn create_bytes(&self) -> u64 {
        0
    }

    /// Closes the descriptor once its last clone is gone. Errors are not reported.
    fn close(&self, file: Self::File) -> impl Future<Output = ()>;
}

/// Like [`Disk::create`], but reports a lack of inodes as such. The system reports it as a lack of space,
/// even if plenty of space is free.
pub(crate) async fn create<D: Disk>(disk: &D, name: &str) -> io::Result<D::File> {
    let error = match disk.create(name).await {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => error,
        made => return made,
    };
    match disk.space().await {
        Ok(space) if space.free_files == 0 && space.free_bytes > 0 => Err(no_inode()),
        _ => Err(error),
    }
}

/// The error for a file system with no free inodes, or only those that are reserved for other uses.
pub(crate) fn no_inode() -> io::Error {
    let why = "too few free inodes on the file system (df -i): remove files of other programs";
    io::Error::new(io::ErrorKind::StorageFull, why)
}
