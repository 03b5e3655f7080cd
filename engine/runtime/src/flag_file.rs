//! Empty files in the data directory that record a state or an operator's request. Blocking.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ankusa_wal::disk::flush;

#[derive(Clone, Copy)]
pub enum FlagFile {
    /// Another process has taken the node ID from this store.
    Superseded,
    /// From `ankusa take-over`.
    TakeOver,
    /// From `ankusa config keep`.
    KeepConfiguration,
    /// From `ankusa init --join`: the backup store has no trace of the node ID. The node removes it when it serves.
    NewNode,
}

impl FlagFile {
    fn path(self, data_dir: &Path) -> PathBuf {
        data_dir.join(match self {
            FlagFile::Superseded => "superseded",
            FlagFile::TakeOver => "take-over",
            FlagFile::KeepConfiguration => "keep-configuration",
            FlagFile::NewNode => "new-node",
        })
    }

    pub fn set(self, data_dir: &Path) -> io::Result<()> {
        // Root may run this in the service's directory, so it must not follow a link.
        match File::create_new(self.path(data_dir)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => flush::sync_all(&File::open(data_dir)?),
        }
    }

    pub fn is_set(self, data_dir: &Path) -> bool {
        self.path(data_dir).exists()
    }

    /// Clears the flag, and returns whether it was set.
    pub fn take(self, data_dir: &Path) -> bool {
        fs::remove_file(self.path(data_dir)).is_ok()
    }
}
