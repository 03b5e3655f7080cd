//! Names the sync mode of a drill's nodes in its output, from which the report reads it.

use std::path::Path;

use ankusa_harness::node::SYNC_VARIABLE;
use ankusa_wal::SyncMode;
use ankusa_wal::disk::WriteCache;
use anyhow::Result;

use crate::power::host::LoopDevice;

/// The text between a drill's name and its mode.
const LABEL: &str = ": wal.sync: ";

/// The mode that the nodes inherit from this program's environment.
pub(crate) fn inherited() -> Option<SyncMode> {
    SyncMode::named(&std::env::var(SYNC_VARIABLE).ok()?)
}

pub(crate) fn announce(drill: &str, mode: SyncMode) {
    println!("{drill}{LABEL}{}", mode.name());
}

/// For a drill whose nodes store their data below `dir`.
pub fn announce_in(drill: &str, dir: &Path) {
    announce(drill, WriteCache::of_nearest(dir).sync_mode(inherited()));
}

/// For a drill whose nodes store their data on loop devices, which all report the same cache.
pub(crate) fn announce_on_loop_devices(drill: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    file.as_file().set_len(1 << 20)?;
    let device = LoopDevice::attach(file.path(), false)?;
    let cache = WriteCache::of_device(device.path())?;
    announce(drill, cache.sync_mode(inherited()));
    Ok(())
}

/// The mode that a drill's output names. A simulation names none, because each seed draws its own.
pub(crate) fn announced(lines: &[String]) -> Option<SyncMode> {
    let mut names = lines.iter().filter_map(|line| line.split_once(LABEL));
    names.find_map(|(_, name)| SyncMode::named(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_announcement_names_the_mode() {
        let lines = [
            "INFO the WAL is written with wal.sync: fdatasync",
            "guest: power-dm: wal.sync: dsync",
        ]
        .map(String::from);
        assert_eq!(announced(&lines), Some(SyncMode::Dsync));
        assert_eq!(announced(&lines[..1]), None);
    }
}
