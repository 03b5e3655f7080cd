//! Reads the files of a backup, possibly several at once. Blocking.

use std::sync::Mutex;

use ankusa_ring::lock;
use ankusa_wal::ShardId;
use ankusa_wal::data_dir::Restoring;

use super::RestoreError;
use super::files::{check_file, sync_unpacked, unpack_file};
use crate::backup::manifest::FileEntry;
use crate::backup::{Folder, Manifest};

/// Reads one file, given its index and the backup's prefix.
type ReadFile<'a> = &'a (dyn Fn(usize, &dyn Folder) -> Result<(), RestoreError> + Sync);

/// Reads each file below a count, on any threads, until one fails. It may repeat a read that has failed.
pub type ForEachFile<'a> = &'a dyn Fn(usize, ReadFile<'_>) -> Result<(), RestoreError>;

/// The files of one backup.
pub struct Download<'a> {
    /// The backup.
    pub manifest: &'a Manifest,
    /// Decides how many files are read at once.
    pub for_each_file: ForEachFile<'a>,
}

impl Download<'_> {
    /// Verifies every object. `progress` gets the bytes that are done, and their total.
    pub fn check(&self, progress: impl FnMut(u64, u64) + Send) -> Result<(), RestoreError> {
        let manifest = self.manifest;
        self.each_file(progress, |folder, _, file, read| {
            check_file(folder, manifest, file, read)
        })
    }

    /// Verifies and durably writes every file. To make the directory a store, then call [`stamp`](super::stamp) for each
    /// shard, followed by [`Restoring::finish`].
    pub fn unpack(
        &self,
        into: &Restoring,
        progress: impl FnMut(u64, u64) + Send,
    ) -> Result<(), RestoreError> {
        // IMPORTANT: a failed sync can lose the writes of any file, so an error of the disk is never retried.
        let disk_error = Mutex::new(None);
        let manifest = self.manifest;
        let unpacked = self.each_file(progress, |folder, shard, file, wrote| {
            if lock(&disk_error).is_some() {
                return Ok(());
            }
            match unpack_file(folder, manifest, &into.shard_dir(shard), file, wrote) {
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
        work: impl Fn(&dyn Folder, ShardId, &FileEntry, &mut dyn FnMut(u64)) -> Result<(), RestoreError>
        + Sync,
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
        (self.for_each_file)(files.len(), &|index, folder| {
            let (shard, file) = files[index];
            work(folder, shard, file, &mut |bytes| lock(&count)(bytes))
        })
    }
}
