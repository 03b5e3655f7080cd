//! A shard's directory with simulated latency and faults. The files are real, because backups and restores
//! read and write them directly. A power cut or a failed sync undoes some of the unsynced writes.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ankusa_runtime::disk::{Operation, SimulatedDisk, SimulatedFile};
use ankusa_runtime::executor::CoreHost;
use ankusa_wal::disk::blocking::BlockingDisk;
use ankusa_wal::disk::{BLOCK_BYTES, DirEntry, Space};
use ankusa_wal::{Disk, Host};

use super::world;

/// The disk of a simulated node's shard.
#[derive(Clone)]
struct Directory {
    files: BlockingDisk,
    host: Rc<CoreHost>,
    device: Rc<Device>,
}

struct OpenFile {
    directory: Directory,
    file: Rc<File>,
    inode: u64,
    /// Whether every write is synced.
    is_dsync: bool,
}

/// The device of one data directory. It outlives a process.
#[derive(Default)]
pub(super) struct Device {
    /// Half of the writes and syncs fail until this time.
    pub(super) fails_until_ms: Cell<u64>,
    pub(super) stall: super::hosts::Stall,
    /// The size of the volume, if it is small.
    pub(super) capacity: Cell<Option<u64>>,
    /// Oldest first.
    unsynced: RefCell<Vec<Unsynced>>,
    writes: Cell<u64>,
}

struct Unsynced {
    number: u64,
    file: Rc<File>,
    inode: u64,
    pos: u64,
    previous: Vec<u8>,
}

impl Device {
    /// Each unsynced block of one file, or of all, keeps its content or gets the previous one.
    pub(super) fn lose_writes(&self, inode: Option<u64>) {
        let world = world();
        let mut unsynced = self.unsynced.borrow_mut();
        let lost = unsynced.extract_if(.., |write| inode.is_none_or(|own| own == write.inode));
        for write in Vec::from_iter(lost).iter().rev() {
            let positions = (write.pos..).step_by(BLOCK_BYTES);
            let blocks = write.previous.chunks(BLOCK_BYTES).zip(positions);
            for (block, pos) in blocks.filter(|_| world.below(3) > 0) {
                world.count(inode.map_or("lost with the power", |_| "lost in a sync"));
                write.file.write_all_at(block, pos).unwrap();
            }
        }
    }

    fn check(&self) -> io::Result<()> {
        let until_ms = self.fails_until_ms.get();
        match until_ms > 0 && world().now_ms() < until_ms && world().below(2) == 0 {
            true => Err(io::Error::from_raw_os_error(libc::EIO)),
            false => Ok(()),
        }
    }
}

pub(super) fn open(host: &Rc<CoreHost>, dir: &Path) -> io::Result<Rc<dyn SimulatedDisk>> {
    let device = world().devices.borrow().get(dir.parent().unwrap()).cloned();
    Ok(Rc::new(Directory {
        device: device.unwrap_or_default(),
        files: BlockingDisk::open(dir)?,
        host: Rc::clone(host),
    }))
}

/// The size of all files below `dir`.
pub(super) fn used_bytes(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata().unwrap() {
        metadata if metadata.is_dir() => used_bytes(&entry.path()),
        metadata => metadata.len(),
    };
    dir.read_dir().unwrap().flatten().map(size).sum()
}

/// True for half of the stores.
pub(super) fn has_volatile_cache(store: &ankusa_wal::data_dir::StoreFacts) -> bool {
    store.uuid.0[15].is_multiple_of(2)
}

impl Directory {
    fn track(&self, name: &str, is_dsync: bool) -> io::Result<Rc<dyn SimulatedFile>> {
        let path = self.files.path().join(name);
        let file = File::options().read(true).write(true).open(path)?;
        Ok(Rc::new(OpenFile {
            directory: self.clone(),
            inode: file.metadata()?.ino(),
            file: Rc::new(file),
            is_dsync,
        }))
    }

    async fn wait(&self) -> &BlockingDisk {
        (self.host.sleep(Duration::from_micros(
            20 + self.host.random() % 400 + self.device.stall.left_us(),
        )))
        .await;
        &self.files
    }
}

impl SimulatedDisk for Directory {
    fn list(&self) -> Operation<'_, Vec<DirEntry>> {
        Box::pin(async {
            let mut entries = self.wait().await.list().await?;
            entries.sort();
            Ok(entries)
        })
    }

    fn open<'a>(&'a self, name: &'a str) -> Operation<'a, Rc<dyn SimulatedFile>> {
        Box::pin(async {
            self.wait().await;
            self.track(name, false)
        })
    }

    fn create<'a>(&'a self, name: &'a str) -> Operation<'a, Rc<dyn SimulatedFile>> {
        Box::pin(async {
            self.wait().await.create(name).await?;
            self.track(name, false)
        })
    }

    fn reopen_dsync<'a>(&'a self, name: &'a str) -> Operation<'a, Rc<dyn SimulatedFile>> {
        Box::pin(async {
            self.wait().await;
            self.track(name, true)
        })
    }

    fn rename<'a>(&'a self, from: &'a str, to: &'a str) -> Operation<'a, ()> {
        Box::pin(async { self.wait().await.rename(from, to).await })
    }

    fn remove<'a>(&'a self, name: &'a str) -> Operation<'a, ()> {
        Box::pin(async { self.wait().await.remove(name).await })
    }

    fn sync_dir(&self) -> Operation<'_, ()> {
        Box::pin(async {
            self.wait().await;
            self.device.check()
        })
    }

    fn hold<'a>(&'a self, name: &'a str) -> Operation<'a, ()> {
        Box::pin(async { self.wait().await.hold(name, 0).await })
    }

    fn space(&self) -> Space {
        let capacity = self.device.capacity.get();
        let free =
            |bytes: u64| bytes.saturating_sub(used_bytes(self.files.path().parent().unwrap()));
        Space {
            free_bytes: capacity.map_or(1 << 40, free),
            total_bytes: capacity.unwrap_or(1 << 41),
            free_files: u64::MAX,
        }
    }
}

impl SimulatedFile for OpenFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn write_at<'a>(&'a self, bytes: &'a [u8], pos: u64) -> Operation<'a, usize> {
        Box::pin(async move {
            self.directory.wait().await;
            let device = &self.directory.device;
            device.check()?;
            if !self.is_dsync {
                let mut previous = vec![0; bytes.len()];
                self.file.read_at(&mut previous, pos)?;
                device.unsynced.borrow_mut().push(Unsynced {
                    number: device.writes.replace(device.writes.get() + 1),
                    file: Rc::clone(&self.file),
                    inode: self.inode,
                    pos,
                    previous,
                });
            }
            self.file.write_at(bytes, pos)
        })
    }

    fn read_at<'a>(&'a self, bytes: &'a mut [u8], pos: u64) -> Operation<'a, usize> {
        Box::pin(async move {
            self.directory.wait().await;
            self.file.read_at(bytes, pos)
        })
    }

    fn sync_data(&self) -> Operation<'_, ()> {
        Box::pin(async {
            let device = &self.directory.device;
            let completed = device.writes.get();
            self.directory.wait().await;
            device
                .check()
                .inspect_err(|_| device.lose_writes(Some(self.inode)))?;
            let mut unsynced = device.unsynced.borrow_mut();
            unsynced.retain(|write| write.inode != self.inode || write.number >= completed);
            Ok(())
        })
    }
}
