//! A disk that uses buffered `pread` and `pwrite`, for tools that work on a store that is not running.
//!
//! Every future is ready at its first poll, so [`block_on`] needs no runtime. Writes and syncs have the usual
//! guarantees of buffered I/O, and errors keep their errno.
//!
//! A directory opened read-only serves large reads from a memory map; see `map_locked`.
//!
//! The calls block, so this disk must never be used on a shard core.

use std::fs::{File, OpenOptions};
use std::future::Future;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use memmap2::{Mmap, MmapOptions};

use super::sys::{self, check_name};
use super::{BLOCK_BYTES, DirEntry, Disk, DiskBuf, Space, flush};

/// Runs a future to completion on the current thread.
///
/// # Panics
/// If the future waits for anything other than a blocking disk, because nothing would wake it.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut cx = Context::from_waker(Waker::noop());
    // A future may yield voluntarily, so poll it repeatedly.
    for _ in 0..1_000_000 {
        if let Poll::Ready(out) = future.as_mut().poll(&mut cx) {
            return out;
        }
    }
    panic!("a future on a blocking disk waits for something else");
}

/// A directory accessed with blocking system calls. Clones refer to the same directory.
#[derive(Clone)]
pub struct BlockingDisk(Rc<Dir>);

struct Dir {
    path: PathBuf,
    dir: File,
    read_only: bool,
}

/// An open file.
#[derive(Clone)]
pub struct BlockingFile(Rc<File>);

/// A buffer of whole blocks.
pub struct BlockingBuf(Content);

enum Content {
    Heap(Vec<u8>),
    Mapped(Mmap),
}

impl BlockingBuf {
    /// Allocates a zeroed buffer of `bytes`, rounded up to whole blocks.
    pub fn zeroed(bytes: usize) -> BlockingBuf {
        BlockingBuf(Content::Heap(vec![0; bytes.next_multiple_of(BLOCK_BYTES)]))
    }

    /// The bytes for modification. Mapped bytes are copied to the heap first.
    fn heap(&mut self) -> &mut Vec<u8> {
        if let Content::Mapped(map) = &self.0 {
            self.0 = Content::Heap(map.to_vec());
        }
        match &mut self.0 {
            Content::Heap(bytes) => bytes,
            Content::Mapped(_) => unreachable!("replaced above"),
        }
    }
}

impl AsRef<[u8]> for BlockingBuf {
    fn as_ref(&self) -> &[u8] {
        match &self.0 {
            Content::Heap(bytes) => bytes,
            Content::Mapped(map) => map,
        }
    }
}
impl AsMut<[u8]> for BlockingBuf {
    fn as_mut(&mut self) -> &mut [u8] {
        self.heap()
    }
}
impl DiskBuf for BlockingBuf {
    fn truncate(&mut self, bytes: usize) {
        assert!(bytes.is_multiple_of(BLOCK_BYTES) && bytes <= self.as_ref().len());
        self.heap().truncate(bytes);
    }
}

impl BlockingDisk {
    /// Opens a directory.
    pub fn open(path: &Path) -> io::Result<BlockingDisk> {
        BlockingDisk::new(path, false)
    }

    /// Opens a directory whose files are only read; every change is refused with `EROFS`.
    pub fn open_read_only(path: &Path) -> io::Result<BlockingDisk> {
        BlockingDisk::new(path, true)
    }

    fn new(path: &Path, read_only: bool) -> io::Result<BlockingDisk> {
        let path = path.canonicalize()?;
        let dir = File::open(&path)?;
        if !dir.metadata()?.is_dir() {
            return Err(io::Error::from_raw_os_error(libc::ENOTDIR));
        }
        Ok(BlockingDisk(Rc::new(Dir {
            path,
            dir,
            read_only,
        })))
    }

    /// The canonical path of the directory.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    fn may_change(&self) -> io::Result<()> {
        if self.0.read_only {
            Err(io::Error::from_raw_os_error(libc::EROFS))
        } else {
            Ok(())
        }
    }

    fn open_file(
        &self,
        name: &str,
        options: &mut OpenOptions,
        flags: i32,
    ) -> io::Result<BlockingFile> {
        check_name(name)?;
        options.read(true).write(!self.0.read_only).mode(0o600);
        options.custom_flags(libc::O_NOFOLLOW | flags);
        Ok(BlockingFile(Rc::new(options.open(self.0.path.join(name))?)))
    }
}

/// Reads below this size are not mapped: a mapping takes four system calls.
const MAP_BYTES_MIN: usize = 256 << 10;

/// Maps a range of a file and locks it in memory.
///
/// Locking reads every page, so an unreadable block fails here instead of raising SIGBUS later. On
/// `None` the caller uses `pread`, which reports the error with its cause. That fallback also covers
/// a low limit on locked memory.
#[allow(unsafe_code)]
fn map_locked(file: &File, pos: u64, bytes: usize) -> Option<Mmap> {
    if bytes < MAP_BYTES_MIN
        || !bytes.is_multiple_of(BLOCK_BYTES)
        || pos.checked_add(bytes as u64)? > file.metadata().ok()?.len()
    {
        return None;
    }
    // SAFETY: offline tools hold the lock of the data directory, so no node changes or truncates the
    // file while it is mapped.
    let map = unsafe { MmapOptions::new().offset(pos).len(bytes).map(file) }.ok()?;
    map.lock().ok()?;
    Some(map)
}

/// Reads until the buffer is full or the file ends.
fn read_full(file: &File, out: &mut [u8], pos: u64) -> io::Result<usize> {
    let mut filled = 0;
    while filled < out.len() {
        match file.read_at(&mut out[filled..], pos + filled as u64) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

impl Disk for BlockingDisk {
    type File = BlockingFile;
    type Buf = BlockingBuf;

    /// Allocates a zeroed buffer.
    fn alloc(&self, bytes: usize) -> BlockingBuf {
        BlockingBuf::zeroed(bytes)
    }

    async fn list(&self) -> io::Result<Vec<DirEntry>> {
        sys::list(&self.0.path)
    }

    async fn open(&self, name: &str) -> io::Result<BlockingFile> {
        self.open_file(name, &mut OpenOptions::new(), 0)
    }

    async fn create(&self, name: &str) -> io::Result<BlockingFile> {
        self.may_change()?;
        self.open_file(name, OpenOptions::new().create_new(true), 0)
    }

    async fn len(&self, file: &BlockingFile) -> io::Result<u64> {
        sys::file_len(file.0.as_raw_fd())
    }

    async fn write_at(
        &self,
        file: &BlockingFile,
        buf: Rc<BlockingBuf>,
        pos: u64,
    ) -> io::Result<usize> {
        self.may_change()?;
        file.0.write_at((*buf).as_ref(), pos)
    }

    async fn read_at(
        &self,
        file: &BlockingFile,
        pos: u64,
        bytes: usize,
    ) -> io::Result<(BlockingBuf, usize)> {
        if self.0.read_only
            && let Some(map) = map_locked(&file.0, pos, bytes)
        {
            return Ok((BlockingBuf(Content::Mapped(map)), bytes));
        }
        let mut buf = self.alloc(bytes);
        let filled = read_full(&file.0, &mut buf.heap()[..bytes], pos)?;
        Ok((buf, filled))
    }

    async fn sync_data(&self, file: &BlockingFile) -> io::Result<()> {
        flush::sync_data(&file.0)
    }

    async fn reopen_dsync(&self, name: &str) -> io::Result<BlockingFile> {
        self.open_file(name, &mut OpenOptions::new(), libc::O_DSYNC)
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.may_change()?;
        check_name(from)?;
        check_name(to)?;
        std::fs::rename(self.0.path.join(from), self.0.path.join(to))
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.may_change()?;
        check_name(name)?;
        std::fs::remove_file(self.0.path.join(name))
    }

    async fn sync_dir(&self) -> io::Result<()> {
        flush::sync_all(&self.0.dir)
    }

    async fn hold(&self, name: &str, bytes: u64) -> io::Result<()> {
        self.may_change()?;
        check_name(name)?;
        sys::hold(&self.0.path.join(name), bytes)
    }

    fn create_bytes(&self) -> u64 {
        sys::CREATE_BYTES
    }

    async fn space(&self) -> io::Result<Space> {
        sys::space(self.0.dir.as_raw_fd())
    }

    async fn close(&self, file: BlockingFile) {
        drop(file);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn large_reads_are_mapped_up_to_the_end_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (0..MAP_BYTES_MIN + BLOCK_BYTES)
            .map(|n| (n % 251) as u8)
            .collect();
        std::fs::write(dir.path().join("f"), &content).unwrap();
        let disk = BlockingDisk::open_read_only(dir.path()).unwrap();
        let file = block_on(disk.open("f")).unwrap();
        for (pos, is_mapped) in [(BLOCK_BYTES, true), (2 * BLOCK_BYTES, false)] {
            let (mut buf, filled) =
                block_on(disk.read_at(&file, pos as u64, MAP_BYTES_MIN)).unwrap();
            assert_eq!(matches!(buf.0, Content::Mapped(_)), is_mapped);
            assert_eq!(buf.as_ref()[..filled], content[pos..]);
            buf.as_mut().fill(0);
        }
        assert_eq!(std::fs::read(dir.path().join("f")).unwrap(), content);
    }
}
