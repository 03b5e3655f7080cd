//! The disk of a node's shards: a real directory, or one of the fleet simulation.
//!
//! It is an enum and not a type parameter of the core, so that each crate compiles its own code.

use std::io;
use std::path::Path;
use std::rc::Rc;

use ankusa_wal::Disk;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::disk::glommio::{GlommioBuf, GlommioDisk, GlommioFile};
use ankusa_wal::disk::{DirEntry, Space};
use futures_util::future::LocalBoxFuture;

use super::system::System;
use crate::executor::CoreHost;

/// An operation of a simulated disk.
pub type Operation<'a, T> = LocalBoxFuture<'a, io::Result<T>>;

/// A simulated directory. Each method has the contract of its namesake in [`Disk`].
pub trait SimulatedDisk {
    fn list(&self) -> Operation<'_, Vec<DirEntry>>;
    fn open<'a>(&'a self, name: &'a str) -> Operation<'a, Rc<dyn SimulatedFile>>;
    fn create<'a>(&'a self, name: &'a str) -> Operation<'a, Rc<dyn SimulatedFile>>;
    fn reopen_dsync<'a>(&'a self, name: &'a str) -> Operation<'a, Rc<dyn SimulatedFile>>;
    fn rename<'a>(&'a self, from: &'a str, to: &'a str) -> Operation<'a, ()>;
    fn remove<'a>(&'a self, name: &'a str) -> Operation<'a, ()>;
    fn sync_dir(&self) -> Operation<'_, ()>;
    fn hold<'a>(&'a self, name: &'a str) -> Operation<'a, ()>;
    fn space(&self) -> Space;
}

/// An open file of a [`SimulatedDisk`].
pub trait SimulatedFile {
    fn size(&self) -> io::Result<u64>;
    fn write_at<'a>(&'a self, bytes: &'a [u8], pos: u64) -> Operation<'a, usize>;
    fn read_at<'a>(&'a self, bytes: &'a mut [u8], pos: u64) -> Operation<'a, usize>;
    fn sync_data(&self) -> Operation<'_, ()>;
}

/// The directory of one shard.
#[derive(Clone)]
pub enum NodeDisk {
    Real(GlommioDisk),
    Simulated(Rc<dyn SimulatedDisk>),
}

/// An open file of a [`NodeDisk`] of the same kind.
#[derive(Clone)]
pub enum NodeFile {
    Real(GlommioFile),
    Simulated(Rc<dyn SimulatedFile>),
}

impl NodeDisk {
    /// Opens the directory of a shard. Blocking.
    pub fn of_shard(system: &System, host: &Rc<CoreHost>, dir: &Path) -> io::Result<NodeDisk> {
        match system.simulator() {
            Some(simulator) => simulator.disk(host, dir).map(NodeDisk::Simulated),
            None => GlommioDisk::open(dir).map(NodeDisk::Real),
        }
    }

    fn real(&self) -> &GlommioDisk {
        match self {
            NodeDisk::Real(disk) => disk,
            NodeDisk::Simulated(_) => unreachable!("a real file comes from a real disk"),
        }
    }
}

/// Whether the device of the store has a write cache that a sync must flush.
pub fn has_volatile_cache(system: &System, store: &StoreFacts) -> bool {
    match system.simulator() {
        Some(simulator) => simulator.has_volatile_cache(store),
        None => ankusa_wal::disk::flush::has_volatile_cache(),
    }
}

impl Disk for NodeDisk {
    type File = NodeFile;
    type Buf = GlommioBuf;

    fn alloc(&self, bytes: usize) -> GlommioBuf {
        match self {
            NodeDisk::Real(disk) => disk.alloc(bytes),
            NodeDisk::Simulated(_) => GlommioBuf::zeroed(bytes),
        }
    }

    async fn list(&self) -> io::Result<Vec<DirEntry>> {
        match self {
            NodeDisk::Real(disk) => disk.list().await,
            NodeDisk::Simulated(disk) => disk.list().await,
        }
    }

    async fn open(&self, name: &str) -> io::Result<NodeFile> {
        match self {
            NodeDisk::Real(disk) => disk.open(name).await.map(NodeFile::Real),
            NodeDisk::Simulated(disk) => disk.open(name).await.map(NodeFile::Simulated),
        }
    }

    async fn create(&self, name: &str) -> io::Result<NodeFile> {
        match self {
            NodeDisk::Real(disk) => disk.create(name).await.map(NodeFile::Real),
            NodeDisk::Simulated(disk) => disk.create(name).await.map(NodeFile::Simulated),
        }
    }

    async fn len(&self, file: &NodeFile) -> io::Result<u64> {
        match file {
            NodeFile::Real(file) => self.real().len(file).await,
            NodeFile::Simulated(file) => file.size(),
        }
    }

    async fn write_at(&self, file: &NodeFile, buf: Rc<GlommioBuf>, pos: u64) -> io::Result<usize> {
        match file {
            NodeFile::Real(file) => self.real().write_at(file, buf, pos).await,
            NodeFile::Simulated(file) => file.write_at((*buf).as_ref(), pos).await,
        }
    }

    async fn read_at(
        &self,
        file: &NodeFile,
        pos: u64,
        bytes: usize,
    ) -> io::Result<(GlommioBuf, usize)> {
        match file {
            NodeFile::Real(file) => self.real().read_at(file, pos, bytes).await,
            NodeFile::Simulated(file) => {
                let mut buf = self.alloc(bytes);
                let read = file.read_at(&mut buf.as_mut()[..bytes], pos).await?;
                Ok((buf, read))
            }
        }
    }

    async fn sync_data(&self, file: &NodeFile) -> io::Result<()> {
        match file {
            NodeFile::Real(file) => self.real().sync_data(file).await,
            NodeFile::Simulated(file) => file.sync_data().await,
        }
    }

    async fn sync_in_background(&self, file: &NodeFile) -> io::Result<()> {
        match file {
            NodeFile::Real(file) => self.real().sync_in_background(file).await,
            NodeFile::Simulated(file) => file.sync_data().await,
        }
    }

    async fn reopen_dsync(&self, name: &str) -> io::Result<NodeFile> {
        match self {
            NodeDisk::Real(disk) => disk.reopen_dsync(name).await.map(NodeFile::Real),
            NodeDisk::Simulated(disk) => disk.reopen_dsync(name).await.map(NodeFile::Simulated),
        }
    }

    async fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        match self {
            NodeDisk::Real(disk) => disk.rename(from, to).await,
            NodeDisk::Simulated(disk) => disk.rename(from, to).await,
        }
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        match self {
            NodeDisk::Real(disk) => disk.remove(name).await,
            NodeDisk::Simulated(disk) => disk.remove(name).await,
        }
    }

    async fn sync_dir(&self) -> io::Result<()> {
        match self {
            NodeDisk::Real(disk) => disk.sync_dir().await,
            NodeDisk::Simulated(disk) => disk.sync_dir().await,
        }
    }

    async fn hold(&self, name: &str, bytes: u64) -> io::Result<()> {
        match self {
            NodeDisk::Real(disk) => disk.hold(name, bytes).await,
            NodeDisk::Simulated(disk) => disk.hold(name).await,
        }
    }

    async fn space(&self) -> io::Result<Space> {
        match self {
            NodeDisk::Real(disk) => disk.space().await,
            NodeDisk::Simulated(disk) => Ok(disk.space()),
        }
    }

    fn create_bytes(&self) -> u64 {
        match self {
            NodeDisk::Real(disk) => disk.create_bytes(),
            NodeDisk::Simulated(_) => 0,
        }
    }

    async fn close(&self, file: NodeFile) {
        if let NodeFile::Real(file) = file {
            self.real().close(file).await;
        }
    }
}
