//! Gives `wal.sync` the default of the data directory's disk.

use ankusa_wal::SyncMode;
use ankusa_wal::disk::WriteCache;

use crate::{Config, Diff};

const KEY: &str = "wal.sync";

/// The disk for which the default was chosen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct DataDisk {
    pub(super) cache: WriteCache,
    /// If false, a volume with another cache may still be mounted there.
    pub(super) has_data_dir: bool,
}

impl Config {
    /// Chooses the default of `wal.sync`. Blocking.
    pub fn fit_sync_mode(&mut self) {
        let dir = &self.node.data_dir;
        self.fit_sync(DataDisk {
            cache: WriteCache::of_nearest(dir),
            has_data_dir: dir.exists(),
        });
    }

    pub(super) fn fit_sync(&mut self, disk: DataDisk) {
        self.runtime.fit.disk = Some(disk);
        self.wal.sync = self.sync_on(disk);
        if self.is_unset(KEY)
            && let Some(entry) = self.effective.iter_mut().find(|entry| entry.path == KEY)
        {
            entry.value = self.wal.sync.name().into();
            entry.note = Some(match disk.has_data_dir {
                true => "chosen for the disk of node.data_dir",
                false => {
                    "node.data_dir was not found, so chosen for the disk of its nearest parent"
                }
            });
        }
    }

    fn sync_on(&self, disk: DataDisk) -> SyncMode {
        let setting = (!self.is_unset(KEY)).then_some(self.wal.sync);
        disk.cache.sync_mode(setting)
    }

    /// Lists `wal.sync` in `diff` only if a restart with `new` would change the mode. The loaded values cannot
    /// show that, because they do not depend on the disk.
    pub(crate) fn compare_sync(&self, new: &Config, diff: &mut Diff) {
        let Some(disk) = self.runtime.fit.disk else {
            return;
        };
        diff.restart.retain(|path| path != KEY);
        if new.sync_on(disk) != self.wal.sync {
            diff.restart.push(KEY.into());
        }
    }
}
