//! Reads the files of a backup, from a bucket several at once. Blocking.

use std::sync::Mutex;

use ankusa_recovery::backup::Manifest;
use ankusa_recovery::backup::manifest::FileEntry;
use ankusa_recovery::internal::{check_file, sync_unpacked, unpack_file};
use ankusa_recovery::objects::BackupStore;
use ankusa_recovery::restore::RestoreError;
use ankusa_wal::ShardId;
use ankusa_wal::data_dir::Restoring;

use crate::config::{Config, memory};
use crate::platform::system::{System, lock};

pub(super) struct Download<'a> {
    pub(super) system: &'a System,
    pub(super) config: &'a Config,
    pub(super) store: &'a dyn BackupStore,
    pub(super) manifest: &'a Manifest,
}

impl Download<'_> {
    /// Verifies every object. `progress` gets the bytes that are done, and their total.
    pub(super) fn check(&self, progress: impl FnMut(u64, u64) + Send) -> Result<(), RestoreError> {
        self.each_file(progress, |_, file, read| {
            check_file(
                &*self.store.folder(&self.manifest.node),
                self.manifest,
                file,
                read,
            )
        })
    }

    /// Verifies and durably writes every file.
    pub(super) fn unpack(
        &self,
        into: &Restoring,
        progress: impl FnMut(u64, u64) + Send,
    ) -> Result<(), RestoreError> {
        // IMPORTANT: a failed sync can lose the writes of any file, so an error of the disk is never retried.
        let disk_error = Mutex::new(None);
        let unpacked = self.each_file(progress, |shard, file, wrote| {
            if lock(&disk_error).is_some() {
                return Ok(());
            }
            let folder = self.store.folder(&self.manifest.node);
            match unpack_file(&*folder, self.manifest, &into.shard_dir(shard), file, wrote) {
                Err(error @ RestoreError::Io { .. }) => *lock(&disk_error) = Some(error),
                result => result?,
            }
            Ok(())
        });
        lock(&disk_error).take().map_or(unpacked, Err)?;
        (self.manifest.shards.iter())
            .try_for_each(|own| sync_unpacked(&into.shard_dir(ShardId(own.shard))))
    }

    fn each_file(
        &self,
        mut progress: impl FnMut(u64, u64) + Send,
        work: impl Fn(ShardId, &FileEntry, &mut dyn FnMut(u64)) -> Result<(), RestoreError> + Sync,
    ) -> Result<(), RestoreError> {
        let shards = self.manifest.shards.iter();
        let files = Vec::from_iter(
            shards.flat_map(|own| own.files.iter().map(|file| (ShardId(own.shard), file))),
        );
        let total = self.manifest.bytes();
        let mut done = 0;
        let count = Mutex::new(|bytes: u64| {
            // A file that is read again counts twice.
            done = total.min(done + bytes);
            progress(done, total);
        });
        self.system
            .try_map(&files, self.threads(), |(shard, file)| {
                work(*shard, file, &mut |bytes| lock(&count)(bytes))
            })?;
        Ok(())
    }

    fn threads(&self) -> usize {
        if self.store.folder("").as_bucket().is_none() {
            return 1;
        }
        let mut config = self.config.clone();
        // Only `serve` has looked at its memory limit.
        if config.memory_limit().is_none() && self.system.simulator().is_none() {
            config.fit_memory(memory::limit());
        }
        config.parallel_files()
    }
}
