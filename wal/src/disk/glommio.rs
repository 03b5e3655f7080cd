//! The production disk: direct I/O through io_uring on a glommio core, or through the disk threads of a core
//! that uses epoll. No other file of this crate uses glommio.
//!
//! A disk owns the descriptors and buffers of one directory. Data operations use the core's own ring
//! if one of its tasks calls them, and glommio's otherwise. Directory operations and free-space queries run on a
//! helper thread (module `side`). Errors keep their errno. Nothing is retried here, and short writes are
//! left to the caller.
//!
//! Buffers come from the executor's pool while it lasts, and are not zeroed. The caller must
//! fill every byte that it writes, so that no process memory reaches the disk as padding.
//!
//! All calls run on a shard's core. [`GlommioDisk::open`] blocks, so call it only at startup.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use ankusa_ring::{Ring, with_glommio};
use glommio::GlommioError;
use glommio::io::{DmaBuffer, DmaFile, OpenOptions, ReadResult};

use super::device_cache::Unsynced;
use super::flush::{self, CACHE};
use super::preflight::{BLOCK_DEVICES, FsTrust, block_device_fault, judge_fs};
use super::side_thread::SideThread;
use super::spare_buffers::SpareBuffers;
use super::sys::{self, check_name};
use super::{BLOCK_BYTES, DirEntry, Disk, DiskBuf, IO_BYTES_MAX, Space};

/// The size of an executor's buffer pool. The node does not register it with the kernel (see [`super::rings`]),
/// so only the pages that have been used take memory.
///
/// The size covers the writes in flight, plus twice the store's cache of recent groups
/// ([`crate::StoreConfig::cache_bytes_max`]) because allocations are rounded up to powers of two. With less,
/// every buffer would come from the heap once that cache is full.
pub const BUFFER_POOL_BYTES: usize = 48 << 20;

/// A directory, used from one glommio core. Clones refer to the same directory.
#[derive(Clone)]
pub struct GlommioDisk(Rc<Dir>);

struct Dir {
    path: PathBuf,
    /// Opened at startup and kept open, because a write-back error is only certain to be reported to
    /// descriptors that were open when it occurred.
    dir: Arc<File>,
    side: SideThread,
    polling_off: Cell<bool>,
    /// Why glommio would panic if it opened a file on this device.
    device_fault: Option<String>,
    spare: Rc<SpareBuffers>,
}

/// An open file.
#[derive(Clone)]
pub struct GlommioFile {
    file: Handle,
    unsynced: Rc<Unsynced>,
    is_dsync: bool,
}

#[derive(Clone)]
enum Handle {
    Glommio(Rc<DmaFile>),
    /// On a core that uses epoll, and on a device that glommio cannot open. Needs a ring.
    Plain(Rc<File>),
}

impl Handle {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Handle::Glommio(file) => file.as_raw_fd(),
            Handle::Plain(file) => file.as_raw_fd(),
        }
    }

    /// The ring for a data operation, or `None` if glommio does it.
    fn ring(&self) -> Option<&'static Ring> {
        match self {
            Handle::Glommio(_) => Ring::current(),
            Handle::Plain(_) => Ring::installed(),
        }
    }

    /// Keeps the file open during a request of the ring.
    fn for_ring(&self) -> Rc<dyn AsRawFd> {
        match self {
            Handle::Glommio(file) => file.clone(),
            Handle::Plain(file) => file.clone(),
        }
    }

    fn for_glommio(&self) -> &DmaFile {
        match self {
            Handle::Glommio(file) => file,
            Handle::Plain(_) => unreachable!("a plain file is opened only on a core with a ring"),
        }
    }
}

/// An aligned buffer, either newly allocated or returned by a read.
pub struct GlommioBuf {
    inner: Inner,
    returns_to: Option<Rc<SpareBuffers>>,
}

enum Inner {
    Own(Rc<DmaBuffer>),
    Read(ReadResult),
}

impl Drop for GlommioBuf {
    fn drop(&mut self) {
        if let (Inner::Own(buf), Some(spare)) = (&self.inner, &self.returns_to) {
            spare.release(buf);
        }
    }
}

impl GlommioBuf {
    fn new(inner: Inner) -> GlommioBuf {
        GlommioBuf {
            inner,
            returns_to: None,
        }
    }

    /// A buffer of zeros, for a thread that has no executor.
    pub fn zeroed(bytes: usize) -> GlommioBuf {
        let bytes = bytes.next_multiple_of(BLOCK_BYTES).max(BLOCK_BYTES);
        let mut buf = glommio::allocate_dma_buffer_global(bytes);
        buf.as_bytes_mut().fill(0);
        GlommioBuf::new(Inner::Own(Rc::new(buf)))
    }

    fn own(bytes: usize, content: &[u8]) -> GlommioBuf {
        GlommioBuf::new(Inner::Own(Rc::new(filled(bytes, content))))
    }

    /// Returns the buffer to submit to the ring. The result of a read is copied first.
    fn to_write(&self) -> Rc<DmaBuffer> {
        match &self.inner {
            Inner::Own(buf) => Rc::clone(buf),
            Inner::Read(read) => Rc::new(filled(read.len(), read)),
        }
    }
}

impl AsRef<[u8]> for GlommioBuf {
    fn as_ref(&self) -> &[u8] {
        match &self.inner {
            Inner::Own(buf) => buf.as_bytes(),
            Inner::Read(read) => read,
        }
    }
}

impl AsMut<[u8]> for GlommioBuf {
    /// Copies the buffer first if a read returned it, or if a write with a dropped future may still use it.
    fn as_mut(&mut self) -> &mut [u8] {
        let shared = match &mut self.inner {
            Inner::Own(buf) => Rc::get_mut(buf).is_none(),
            Inner::Read(_) => true,
        };
        if shared {
            *self = GlommioBuf::own(self.as_ref().len(), self.as_ref());
        }
        match &mut self.inner {
            Inner::Own(buf) => Rc::get_mut(buf).map_or(&mut [], |buf| buf.as_bytes_mut()),
            Inner::Read(_) => &mut [],
        }
    }
}

impl DiskBuf for GlommioBuf {
    fn truncate(&mut self, bytes: usize) {
        assert!(bytes.is_multiple_of(BLOCK_BYTES) && bytes <= self.as_ref().len());
        if bytes < self.as_ref().len() {
            // It cannot grow again, and would hold more memory than its length shows.
            self.returns_to = None;
        }
        match &mut self.inner {
            Inner::Own(buf) => match Rc::get_mut(buf) {
                Some(buf) => buf.trim_to_size(bytes),
                None => *self = GlommioBuf::own(bytes, &self.as_ref()[..bytes]),
            },
            Inner::Read(read) => {
                if let Some(cut) = ReadResult::slice(read, 0, bytes) {
                    *read = cut;
                }
            }
        }
    }
}

fn allocated(bytes: usize) -> DmaBuffer {
    let bytes = bytes.next_multiple_of(BLOCK_BYTES).max(BLOCK_BYTES);
    match ankusa_ring::is_epoll() {
        true => glommio::allocate_dma_buffer_global(bytes),
        false => glommio::allocate_dma_buffer(bytes),
    }
}

/// Allocates a buffer that holds `content`, padded with zeros.
fn filled(bytes: usize, content: &[u8]) -> DmaBuffer {
    let mut buf = allocated(bytes);
    let (head, rest) = buf.as_bytes_mut().split_at_mut(content.len());
    head.copy_from_slice(content);
    rest.fill(0);
    buf
}

/// Converts a glommio error and keeps its errno, which glommio's own conversion drops.
fn plain(error: GlommioError<()>) -> io::Error {
    match error.raw_os_error() {
        Some(errno) => io::Error::from_raw_os_error(errno),
        None => error.into(),
    }
}

/// A second descriptor for an open file, which another thread can use. Does not block.
fn duplicate(file: &Handle) -> io::Result<File> {
    #[expect(unsafe_code, reason = "glommio's files do not implement AsFd")]
    // SAFETY: the descriptor stays open while `file` is borrowed.
    let fd = unsafe { std::os::fd::BorrowedFd::borrow_raw(file.as_raw_fd()) };
    fd.try_clone_to_owned().map(Into::into)
}

fn invalid() -> io::Error {
    io::Error::from_raw_os_error(libc::EINVAL)
}

fn check_io(pos: u64, bytes: usize) -> io::Result<()> {
    let aligned = pos.is_multiple_of(BLOCK_BYTES as u64) && bytes.is_multiple_of(BLOCK_BYTES);
    if aligned && bytes > 0 && bytes <= IO_BYTES_MAX {
        Ok(())
    } else {
        Err(invalid())
    }
}

impl GlommioDisk {
    /// Opens a directory. It blocks, so call it only at startup. The disk's futures must be polled on a
    /// glommio executor.
    pub fn open(path: &Path) -> io::Result<GlommioDisk> {
        GlommioDisk::open_with_devices(path, Path::new(BLOCK_DEVICES))
    }

    /// Like [`GlommioDisk::open`], with `devices` in place of sysfs.
    pub(super) fn open_with_devices(path: &Path, devices: &Path) -> io::Result<GlommioDisk> {
        let path = path.canonicalize()?;
        let dir = Arc::new(File::open(&path)?);
        let metadata = dir.metadata()?;
        if !metadata.is_dir() {
            return Err(io::Error::from_raw_os_error(libc::ENOTDIR));
        }
        let side = SideThread::start("ankusa-disk")?;
        flush::watch(&dir, &path)?;
        Ok(GlommioDisk(Rc::new(Dir {
            path,
            dir,
            side,
            polling_off: Cell::new(false),
            device_fault: block_device_fault(devices, metadata.dev()),
            spare: Rc::default(),
        })))
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// Disables polled I/O for this core and file system. Only the first call has an effect.
    ///
    /// NOTE: at the first open on a file system, glommio reads the file's first block on a polled ring, and
    /// enables polling if that succeeds. A read of an empty file succeeds without reaching the device, and
    /// every real I/O then fails with EOPNOTSUPP. On a write-only file the read always fails, so opening one
    /// first disables polling permanently.
    ///
    /// `known` names an existing file to use if the file system is too full to create one, because a full
    /// disk must not prevent startup.
    async fn turn_polling_off(&self, known: Option<&str>) -> io::Result<()> {
        if self.0.polling_off.get() {
            return Ok(());
        }
        let mut options = OpenOptions::new();
        options.write(true).mode(0o600);
        let file = match options
            .tmpfile(true)
            .dma_open(&self.0.path)
            .await
            .map_err(plain)
        {
            Ok(file) => file,
            Err(error) if super::preflight::lacks_unnamed_files(&error) => {
                let path = self
                    .0
                    .path
                    .join(format!(".ankusa-open-{}", std::process::id()));
                options.tmpfile(false).create(true);
                let file = options.dma_open(&path).await.map_err(plain)?;
                self.0.side.run(move || std::fs::remove_file(path)).await?;
                file
            }
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => {
                let known = known.ok_or(error)?;
                options.tmpfile(false).custom_flags(libc::O_NOFOLLOW);
                let path = self.0.path.join(known);
                options.dma_open(path).await.map_err(plain)?
            }
            Err(error) => return Err(error),
        };
        file.close().await.map_err(plain)?;
        self.0.polling_off.set(true);
        Ok(())
    }

    async fn dma_open(&self, name: &str, flags: i32, create: bool) -> io::Result<GlommioFile> {
        check_name(name)?;
        let file = match self.opens_plain_files()? {
            true => Handle::Plain(Rc::new(self.open_plain(name, flags, create).await?)),
            false => Handle::Glommio(Rc::new(self.open_glommio(name, flags, create).await?)),
        };
        Ok(GlommioFile {
            file,
            unsynced: Rc::default(),
            is_dsync: flags & libc::O_DSYNC != 0,
        })
    }

    /// Whether files are opened without glommio.
    fn opens_plain_files(&self) -> io::Result<bool> {
        match (&self.0.device_fault, Ring::installed()) {
            (None, _) => Ok(ankusa_ring::is_epoll()),
            (Some(_), Some(_)) => Ok(true),
            (Some(fault), None) => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                format!(
                    "this core has no io_uring of its own (raise ulimit -l, or set node.io_backend to \
                     epoll), and so needs the limits of the block device: {fault}"
                ),
            )),
        }
    }

    async fn open_plain(&self, name: &str, flags: i32, create: bool) -> io::Result<File> {
        let dir = self.0.path.clone();
        let path = dir.join(name);
        let open = move || {
            // Like glommio, use buffered I/O on a memory file system.
            let direct = match judge_fs(sys::fs_magic(&dir)?) {
                FsTrust::Volatile(_) => 0,
                _ => libc::O_DIRECT,
            };
            File::options()
                .read(true)
                .write(true)
                .create_new(create)
                .mode(0o600)
                .custom_flags(flags | direct | libc::O_NOFOLLOW)
                .open(path)
        };
        self.0.side.run(open).await
    }

    async fn open_glommio(&self, name: &str, flags: i32, create: bool) -> io::Result<DmaFile> {
        with_glommio(self.turn_polling_off((!create).then_some(name))).await?;
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create_new(create)
            .mode(0o600);
        options.custom_flags(flags | libc::O_NOFOLLOW);
        with_glommio(options.dma_open(self.0.path.join(name)))
            .await
            .map_err(plain)
    }
}

impl Disk for GlommioDisk {
    type File = GlommioFile;
    type Buf = GlommioBuf;

    /// Allocates a buffer that is not zeroed. The caller must fill every byte that it writes.
    fn alloc(&self, bytes: usize) -> GlommioBuf {
        // NOTE: zeroing 1 MiB would take a fifth of the core's time with large groups. The simulated disk
        // fills new buffers with garbage, so tests detect code that relies on zeros.
        let returns_to = ankusa_ring::is_epoll().then(|| Rc::clone(&self.0.spare));
        let spare = self.0.spare.take(bytes.next_multiple_of(BLOCK_BYTES));
        let inner = Inner::Own(spare.unwrap_or_else(|| Rc::new(allocated(bytes))));
        GlommioBuf { inner, returns_to }
    }

    async fn list(&self) -> io::Result<Vec<DirEntry>> {
        let path = self.0.path.clone();
        self.0.side.run(move || sys::list(&path)).await
    }

    async fn open(&self, name: &str) -> io::Result<GlommioFile> {
        self.dma_open(name, 0, false).await
    }

    async fn create(&self, name: &str) -> io::Result<GlommioFile> {
        self.dma_open(name, 0, true).await
    }

    async fn len(&self, file: &GlommioFile) -> io::Result<u64> {
        // NOTE: glommio looks up the length by path, which is stale after a rename.
        sys::file_len(file.file.as_raw_fd())
    }

    /// # Cancel safety
    /// The write may still happen after the future is dropped. The buffer stays
    /// alive until the kernel is done with it. Await the write before reusing its range.
    async fn write_at(
        &self,
        file: &GlommioFile,
        buf: Rc<GlommioBuf>,
        pos: u64,
    ) -> io::Result<usize> {
        let buf = buf.to_write();
        check_io(pos, buf.len())?;
        let running = file.is_dsync.then(|| CACHE.begin()).flatten();
        file.unsynced.writing(&CACHE);
        let written = match file.file.ring() {
            Some(ring) => ring.write_at(file.file.for_ring(), buf, pos).await,
            None => file
                .file
                .for_glommio()
                .write_rc_at(buf, pos)
                .await
                .map_err(plain),
        };
        file.unsynced.written();
        if !file.is_dsync {
            return written;
        }
        let written = CACHE.end(running, flush::confirmed(file.file.as_raw_fd(), written))?;
        CACHE
            .confirm(&file.unsynced, file.unsynced.covered())
            .await?;
        Ok(written)
    }

    async fn read_at(
        &self,
        file: &GlommioFile,
        pos: u64,
        bytes: usize,
    ) -> io::Result<(GlommioBuf, usize)> {
        check_io(pos, bytes)?;
        if let Some(ring) = file.file.ring() {
            let read = ring.read_at(file.file.for_ring(), allocated(bytes), pos);
            let (mut buf, filled) = read.await?;
            buf.as_bytes_mut()[filled..].fill(0);
            return Ok((GlommioBuf::new(Inner::Own(Rc::new(buf))), filled));
        }
        let read = file
            .file
            .for_glommio()
            .read_at_aligned(pos, bytes)
            .await
            .map_err(plain)?;
        let filled = read.len();
        if filled == bytes {
            return Ok((GlommioBuf::new(Inner::Read(read)), filled));
        }
        // A short read means end of file. Pad the buffer with zeros.
        Ok((GlommioBuf::own(bytes, &read), filled))
    }

    async fn sync_data(&self, file: &GlommioFile) -> io::Result<()> {
        if let Some(delay) = crate::mutations::sync_delay() {
            ankusa_ring::sleep(delay).await;
        }
        let covered = file.unsynced.covered();
        let running = CACHE.begin();
        #[expect(clippy::disallowed_methods, reason = "the result is recorded")]
        let synced = match file.file.ring() {
            Some(ring) => ring.sync_data(file.file.for_ring()).await,
            None => file.file.for_glommio().fdatasync().await.map_err(plain),
        };
        CACHE.end(running, flush::confirmed(file.file.as_raw_fd(), synced))?;
        CACHE.confirm(&file.unsynced, covered).await
    }

    async fn sync_in_background(&self, file: &GlommioFile) -> io::Result<()> {
        let covered = file.unsynced.covered();
        // Without a free descriptor, the task syncs the file itself.
        let Ok(copy) = duplicate(&file.file) else {
            return self.sync_data(file).await;
        };
        self.0.side.run(move || flush::sync_data(&copy)).await?;
        CACHE.confirm(&file.unsynced, covered).await
    }

    async fn reopen_dsync(&self, name: &str) -> io::Result<GlommioFile> {
        self.dma_open(name, libc::O_DSYNC, false).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(from)?;
        check_name(to)?;
        let (from, to) = (self.0.path.join(from), self.0.path.join(to));
        self.0.side.run(move || std::fs::rename(from, to)).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        check_name(name)?;
        let path = self.0.path.join(name);
        self.0.side.run(move || std::fs::remove_file(path)).await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        let dir = Arc::clone(&self.0.dir);
        self.0.side.run(move || flush::sync_all(&dir)).await
    }

    async fn hold(&self, name: &str, bytes: u64) -> io::Result<()> {
        check_name(name)?;
        let path = self.0.path.join(name);
        self.0.side.run(move || sys::hold(&path, bytes)).await
    }

    fn create_bytes(&self) -> u64 {
        sys::CREATE_BYTES
    }

    async fn space(&self) -> io::Result<Space> {
        let dir = Arc::clone(&self.0.dir);
        self.0.side.run(move || sys::space(dir.as_raw_fd())).await
    }

    async fn close(&self, file: GlommioFile) {
        // Ignore close errors, because a sync has already reported any failed write.
        match file.file {
            Handle::Glommio(file) => drop(with_glommio(file.close_rc()).await),
            Handle::Plain(file) => {
                let Some(file) = Rc::into_inner(file) else {
                    return;
                };
                // Closing a deleted file frees its blocks, which can block.
                let close = move || {
                    drop(file);
                    Ok(())
                };
                drop(self.0.side.run(close).await);
            }
        }
    }
}
