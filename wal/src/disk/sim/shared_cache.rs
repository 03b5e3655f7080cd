//! One write cache for the directories of several shards, as on a real device.
//!
//! A failed flush of any of them decides the fate of the unflushed writes of all. Only its caller gets the
//! error, after a delay that stands for a busy core. Syncs follow the steps of the real disk.

use std::cell::RefCell;
use std::io;
use std::rc::{Rc, Weak};

use super::contents::Ino;
use super::device::{Shared, SimDisk, SimFile, errno};
use super::fault::Fate;
use crate::disk::device_cache::{DeviceCache, may_lose_data};

/// Limit on the delay between a failed flush and its error.
const ERROR_DELAY_US_MAX: u64 = 5_000;

pub(super) struct SharedCache {
    device: DeviceCache,
    disks: Vec<Weak<Shared>>,
}

/// The cache of one directory, if it shares one.
pub(super) type Membership = RefCell<Option<Rc<SharedCache>>>;

/// Puts the directories on one device. Call it before their first operation.
pub fn share_cache(disks: &[SimDisk]) {
    let cache = Rc::new(SharedCache {
        device: DeviceCache::new(),
        disks: disks.iter().map(|disk| Rc::downgrade(&disk.0)).collect(),
    });
    cache.device.set_volatile();
    for disk in disks {
        disk.0.cache.replace(Some(Rc::clone(&cache)));
    }
}

impl SimDisk {
    fn cache(&self) -> Option<Rc<SharedCache>> {
        self.0.cache.borrow().clone()
    }

    /// Applies a flush that failed with `code` to every file on the device.
    pub(super) fn fail_cache(&self, code: i32, fate: Fate) {
        let cache = self.cache().filter(|_| may_lose_data(&errno(code)));
        for disk in cache
            .iter()
            .flat_map(|c| &c.disks)
            .filter_map(Weak::upgrade)
        {
            let mut contents = disk.contents.borrow_mut();
            for ino in 0..contents.inodes.len() as Ino {
                if !contents.inode(ino).pending.is_empty() {
                    let lost = contents.fail_sync(ino, fate, &mut disk.fate_rng.borrow_mut());
                    disk.count(|c| c.sectors_lost += lost);
                }
            }
        }
    }

    pub(super) async fn tracked_flush<T>(
        &self,
        flush: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let Some(cache) = self.cache() else {
            return flush.await;
        };
        let delayed = async {
            let result = flush.await;
            if result.is_err() {
                let delay_us = self.0.fate_rng.borrow_mut().below(ERROR_DELAY_US_MAX);
                self.0.world.sleep_us(delay_us).await;
            }
            result
        };
        cache.device.flush(delayed).await
    }

    pub(super) async fn tracked_sync(
        &self,
        file: &SimFile,
        sync: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let covered = file.0.unsynced.covered();
        self.tracked_flush(sync).await?;
        match self.cache() {
            Some(cache) => cache.device.confirm(&file.0.unsynced, covered).await,
            None => Ok(()),
        }
    }

    pub(super) async fn tracked_write(
        &self,
        file: &SimFile,
        write: impl Future<Output = io::Result<usize>>,
    ) -> io::Result<usize> {
        let Some(cache) = self.cache() else {
            return write.await;
        };
        let unsynced = &file.0.unsynced;
        unsynced.writing(&cache.device);
        let written = match file.0.dsync {
            true => self.tracked_flush(write).await,
            false => write.await,
        };
        unsynced.written();
        if file.0.dsync && written.is_ok() {
            cache.device.confirm(unsynced, unsynced.covered()).await?;
        }
        written
    }
}
