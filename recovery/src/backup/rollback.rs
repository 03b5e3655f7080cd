//! Keeps a store that was rolled back from replacing its own newer backups.
//!
//! A rollback shows as a backup with a higher LSN than the store. New writes soon raise the store's
//! LSN past it, although the backup still holds hooks that the store lacks. The finding is therefore
//! remembered, also across restarts, for as long as that backup is the newest. Blocking.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ankusa_wal::disk::flush;
use serde::{Deserialize, Serialize};

use super::{Manifest, SendError};

#[derive(Debug, Default)]
pub(super) struct RollbackGuard {
    file: Option<PathBuf>,
    finding: Option<Finding>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Finding {
    /// `writer` and `number` identify the backup.
    writer: String,
    number: u64,
    shard: u16,
    backup_lsn: u64,
    store_lsn: u64,
}

impl RollbackGuard {
    pub(super) fn load(file: PathBuf) -> RollbackGuard {
        let bytes = fs::read(&file).unwrap_or_default();
        RollbackGuard {
            finding: serde_json::from_slice(&bytes).ok(),
            file: Some(file),
        }
    }

    /// Fails if `newest` is ahead of the shard, or was ever found to be ahead of the store.
    pub(super) fn check(
        &mut self,
        newest: &Manifest,
        shard: u16,
        store_lsn: u64,
    ) -> Result<(), SendError> {
        self.finding
            .take_if(|f| (&f.writer, f.number) != (&newest.writer, newest.number));
        let backup_lsn = newest
            .shards
            .get(usize::from(shard))
            .map_or(0, |s| s.durable_lsn);
        if self.finding.is_none() && backup_lsn > store_lsn {
            let finding = self.finding.insert(Finding {
                writer: newest.writer.clone(),
                number: newest.number,
                shard,
                backup_lsn,
                store_lsn,
            });
            if let Some(file) = &self.file
                && let Err(error) = save(file, finding)
            {
                tracing::warn!("cannot write {}: {error}", file.display());
            }
        }
        self.finding.as_ref().map_or(Ok(()), |finding| {
            Err(SendError::Ahead {
                shard: finding.shard,
                number: finding.number,
                theirs: finding.backup_lsn,
                ours: finding.store_lsn,
            })
        })
    }
}

fn save(file: &Path, finding: &Finding) -> io::Result<()> {
    fs::write(file, serde_json::to_vec(finding)?)?;
    flush::sync_all(&File::open(file)?)?;
    flush::sync_all(&File::open(file.parent().unwrap_or(file))?)
}
