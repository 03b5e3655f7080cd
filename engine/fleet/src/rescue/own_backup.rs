//! Reads hooks from this node's own newest backup, for `ankusa recover`. Blocking; runs offline.

use ankusa_config::Config;
use ankusa_intake::{Replayed, WantedSinks, write_sinks};
use ankusa_recovery::backup::Manifest;
use ankusa_runtime::system::System;
use ankusa_wal::data_dir::StoreFacts;
use ankusa_wal::format::envelope;
use ankusa_wal::{Seq, ShardId};
use bytes::Bytes;

use super::RescueError;
use super::pass::from_backup;
use super::scratch::{self, BackupShard, Scratch};
use crate::place::Place;

/// The live hooks of one shard of a backup, in the order of their seqs.
pub struct BackupHooks {
    /// Describes the backup from which the hooks are read.
    pub manifest: Manifest,
    /// False if a hook that was read was damaged, or if the node has run in `disk` mode since.
    pub is_complete: bool,
    shard: ShardId,
    seqs: std::vec::IntoIter<Seq>,
    stored: BackupShard,
    _scratch: Scratch,
}

pub struct BackupHook {
    /// The hook as a record of the intake log.
    pub record: Replayed,
    /// Its row in the quarantine index, if it is quarantined.
    pub quarantine: Option<Vec<u8>>,
}

impl BackupHooks {
    /// Downloads the shard from the newest usable backup of `store`. `None` if no backup has it.
    pub fn open(
        config: &Config,
        store: &StoreFacts,
        shard: ShardId,
    ) -> Result<Option<BackupHooks>, RescueError> {
        if !config.backup.enabled {
            return Ok(None);
        }
        let place = Place::open(&System::REAL, config)
            .map_err(|error| RescueError::Backups(std::io::Error::other(error)))?;
        let own = place.objects(place.node());
        if store.backed_up_to.is_some() {
            own.check_mounted(None)?;
        }
        let mut rejected = Vec::new();
        let mut damage = None;
        loop {
            let found = place
                .backups(place.node(), &rejected)
                .map_err(RescueError::Backups)?;
            let Some(backup) = found.newest else {
                let why = damage.or(found.invalid.into_iter().next());
                return why.map_or(Ok(None), |why| Err(RescueError::Unusable(why)));
            };
            let manifest = &backup.manifest;
            let entry = manifest.shards.get(usize::from(shard.0));
            let Some(entry) = entry.filter(|_| manifest.store.uuid == store.uuid) else {
                return Ok(None);
            };
            let mut scratch = Scratch::create(config, 0)?;
            scratch.take(scratch::bytes_needed(manifest))?;
            let folder = place.folder(backup.store, place.node());
            let stored = match scratch.load(config, &*folder, manifest, entry) {
                Err(RescueError::Unusable(why)) => {
                    tracing::warn!("backup {} cannot be used: {why}", manifest.number);
                    rejected.push((backup.store, manifest.number));
                    damage = Some(why);
                    continue;
                }
                stored => stored?,
            };
            return Ok(Some(BackupHooks {
                manifest: manifest.clone(),
                is_complete: backup.is_continued_by_log(),
                shard,
                seqs: stored.live_seqs().into_iter(),
                stored,
                _scratch: scratch,
            }));
        }
    }

    /// Reads the next hook, or returns `None` at the end. Skips a hook that is damaged, and clears `is_complete`.
    pub fn read_next(&mut self) -> Result<Option<BackupHook>, RescueError> {
        for seq in &mut self.seqs {
            let bytes = self.stored.read(seq).map_err(RescueError::Scratch)?;
            let Some(copy) = bytes.and_then(|bytes| from_backup(&self.stored.state, seq, bytes))
            else {
                self.is_complete = false;
                continue;
            };
            let mut sinks = Vec::new();
            write_sinks(&mut sinks, copy.deliveries.iter().map(|(name, ..)| &**name));
            let record = Replayed {
                position: 0,
                shard: self.shard.0,
                seq: seq.0,
                id: envelope::peek(&copy.envelope).0.0,
                incarnation: self.manifest.store.incarnation,
                value: Bytes::copy_from_slice(&copy.envelope),
                sinks: WantedSinks::of(&sinks),
                quarantine: None,
            };
            return Ok(Some(BackupHook {
                record,
                quarantine: copy.quarantine,
            }));
        }
        Ok(None)
    }
}
