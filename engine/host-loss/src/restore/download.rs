//! Decides how many files of a backup a restore reads at once.
//!
//! A directory is read one file at a time. A bucket is read in parallel, as far as the memory limit allows. Runs on
//! the thread of the restore.

use ankusa_config::{Config, memory};
use ankusa_recovery::objects::BackupStore;
use ankusa_runtime::system::System;

pub(super) fn threads(system: &System, config: &Config, store: &dyn BackupStore) -> usize {
    if store.folder("").as_bucket().is_none() {
        return 1;
    }
    let mut config = config.clone();
    // Only `serve` has already applied the process's memory limit to the configuration.
    if config.memory_limit().is_none() && system.simulator().is_none() {
        config.fit_memory(memory::limit());
    }
    config.parallel_files()
}
