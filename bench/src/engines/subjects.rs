//! The storage engine, through its public interface and with its defaults, and the raw device.

use std::path::Path;
use std::rc::Rc;

use ankusa_storage::{Hook, HookId, Options, Storage, on_core};
use ankusa_wal::disk::glommio::{GlommioBuf, GlommioDisk, GlommioFile};
use ankusa_wal::{Disk, SyncMode};
use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};

use super::workload::{Case, Measured, Store, measure};
use crate::device::FILE_BYTES;

const FILE_NAME: &str = "device.bin";
const BLOCK_BYTES: usize = 4096;

impl Store for Storage {
    type Id = HookId;

    async fn commit(
        &mut self,
        body: &Bytes,
        hooks: usize,
        old: Vec<HookId>,
    ) -> Result<Vec<HookId>> {
        let commits = (0..hooks).map(|_| Storage::commit(self, Hook::new(body.clone())));
        let finishes = old.into_iter().map(|id| self.finish(id));
        let (receipts, _) = try_join(try_join_all(commits), try_join_all(finishes)).await?;
        Ok(receipts.into_iter().map(|receipt| receipt.id).collect())
    }
}

pub(super) fn engine(dir: &Path, case: Case) -> Result<Measured> {
    let dir = dir.to_owned();
    on_core(move || async move {
        let mut storage = Storage::open(Options::new(&dir)).await?;
        let measured = measure(&mut storage, &dir, case).await;
        storage.close().await?;
        measured
    })
}

/// A file that is overwritten in a loop, with direct I/O. The warm-up fills it.
struct RawDevice {
    disk: GlommioDisk,
    file: GlommioFile,
    sync: SyncMode,
    position: u64,
    buffer: Rc<GlommioBuf>,
}

impl Store for RawDevice {
    type Id = ();

    async fn commit(&mut self, body: &Bytes, hooks: usize, _: Vec<()>) -> Result<Vec<()>> {
        let bytes = (body.len() * hooks).next_multiple_of(BLOCK_BYTES);
        if (*self.buffer).as_ref().len() != bytes {
            let mut buffer = self.disk.alloc(bytes);
            let content = body.iter().cycle();
            (buffer.as_mut().iter_mut().zip(content)).for_each(|(to, from)| *to = *from);
            self.buffer = Rc::new(buffer);
        }
        if self.position >= FILE_BYTES {
            self.position = 0;
        }
        let buffer = Rc::clone(&self.buffer);
        let written = self
            .disk
            .write_at(&self.file, buffer, self.position)
            .await?;
        ensure!(written == bytes, "short write: {written} of {bytes} bytes");
        if self.sync == SyncMode::Fdatasync {
            self.disk.sync_data(&self.file).await?;
        }
        self.position += bytes as u64;
        Ok(vec![(); hooks])
    }
}

pub(super) fn raw_device(dir: &Path, case: Case) -> Result<Measured> {
    let dir = dir.to_owned();
    on_core(move || async move {
        let disk = GlommioDisk::open(&dir)?;
        let sync = crate::args::sync_mode(None, &dir);
        let mut file = disk.create(FILE_NAME).await?;
        if sync == SyncMode::Dsync {
            disk.close(file).await;
            file = disk.reopen_dsync(FILE_NAME).await?;
        }
        let mut device = RawDevice {
            file,
            sync,
            buffer: Rc::new(disk.alloc(BLOCK_BYTES)),
            position: 0,
            disk,
        };
        let measured = measure(&mut device, &dir, case).await;
        device.disk.close(device.file).await;
        measured
    })
}
