//! A shard's directory with simulated latency. The files are real, because backups and restores read and
//! write them directly. A completed write survives a crash; the store's own simulation cuts the power.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::disk::blocking::{BlockingBuf, BlockingDisk, BlockingFile};
use ankusa_wal::disk::{DirEntry, Space};
use ankusa_wal::{Disk, Host};

use crate::platform::runtime::CoreHost;

/// The disk of a simulated node's shard.
#[derive(Clone)]
pub struct SimulatedDisk {
    files: BlockingDisk,
    host: Rc<CoreHost>,
}

pub(crate) fn open(host: &Rc<CoreHost>, dir: &Path) -> io::Result<SimulatedDisk> {
    Ok(SimulatedDisk {
        files: BlockingDisk::open(dir)?,
        host: Rc::clone(host),
    })
}

/// True for half of the stores.
pub(crate) fn has_volatile_cache(store: &ankusa_wal::data_dir::StoreFacts) -> bool {
    store.uuid.0[15].is_multiple_of(2)
}

impl SimulatedDisk {
    async fn wait(&self) -> &BlockingDisk {
        (self
            .host
            .sleep(Duration::from_micros(20 + self.host.random() % 400)))
        .await;
        &self.files
    }
}

impl Disk for SimulatedDisk {
    type File = BlockingFile;
    type Buf = BlockingBuf;

    fn alloc(&self, bytes: usize) -> BlockingBuf {
        self.files.alloc(bytes)
    }

    async fn list(&self) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.wait().await.list().await?;
        entries.sort();
        Ok(entries)
    }

    async fn open(&self, name: &str) -> io::Result<BlockingFile> {
        self.wait().await.open(name).await
    }

    async fn create(&self, name: &str) -> io::Result<BlockingFile> {
        self.wait().await.create(name).await
    }

    async fn len(&self, file: &BlockingFile) -> io::Result<u64> {
        self.files.len(file).await
    }

    async fn write_at(
        &self,
        file: &BlockingFile,
        buf: Rc<BlockingBuf>,
        pos: u64,
    ) -> io::Result<usize> {
        self.wait().await.write_at(file, buf, pos).await
    }

    async fn read_at(
        &self,
        file: &BlockingFile,
        pos: u64,
        bytes: usize,
    ) -> io::Result<(BlockingBuf, usize)> {
        self.wait().await.read_at(file, pos, bytes).await
    }

    async fn sync_data(&self, _: &BlockingFile) -> io::Result<()> {
        self.sync_dir().await
    }

    async fn reopen_dsync(&self, name: &str) -> io::Result<BlockingFile> {
        self.open(name).await
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.wait().await.rename(from, to).await
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.wait().await.remove(name).await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        self.wait().await;
        Ok(())
    }

    async fn hold(&self, name: &str, _bytes: u64) -> io::Result<()> {
        self.wait().await.hold(name, 0).await
    }

    async fn space(&self) -> io::Result<Space> {
        Ok(Space {
            free_bytes: 1 << 40,
            total_bytes: 1 << 41,
            free_files: u64::MAX,
        })
    }

    async fn close(&self, _: BlockingFile) {}
}
