//! The write cache of the disk under a directory, and whether a failed flush of it is reported.
//!
//! [`WriteCache::of`] blocks; it runs at startup and in `doctor`.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::sys;
use crate::config::SyncMode;

/// The first Linux release in which `fdatasync` on XFS returns the error of its cache flush.
const XFS_REPORTS_FLUSH_ERRORS: (u32, u32) = (6, 0);

/// How the kernel drives a block device's write cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteCache {
    /// There is no single block device, or sysfs does not describe it.
    Unknown,
    /// The device reports no volatile cache, so it is never flushed.
    WriteThrough,
    /// Completed writes are volatile until a flush.
    WriteBack {
        /// Whether the device supports writes that bypass the cache (force unit access).
        has_fua: bool,
    },
}

impl WriteCache {
    /// The cache of the device that holds `dir`.
    pub fn of(dir: &Path) -> io::Result<WriteCache> {
        let dev = dir.metadata()?.dev();
        let device = format!("/sys/dev/block/{}:{}", libc::major(dev), libc::minor(dev));
        Ok(WriteCache::from_sysfs(Path::new(&device)))
    }

    /// The safest way to sync on this device. A FUA write does not pass through the cache, so the failed flush of
    /// another program cannot discard it.
    pub fn default_sync(self) -> SyncMode {
        match self {
            WriteCache::WriteBack { has_fua: true } => SyncMode::Dsync,
            _ => SyncMode::Fdatasync,
        }
    }

    fn from_sysfs(device: &Path) -> WriteCache {
        // A partition uses the queue of its disk.
        let queue = match device.join("partition").exists() {
            true => device.join("../queue"),
            false => device.join("queue"),
        };
        let read = |name| fs::read_to_string(queue.join(name)).unwrap_or_default();
        match read("write_cache").trim() {
            "write through" => WriteCache::WriteThrough,
            "write back" => WriteCache::WriteBack {
                has_fua: read("fua").trim() == "1",
            },
            _ => WriteCache::Unknown,
        }
    }
}

/// A warning if the kernel would report a sync in `dir` as successful although its flush failed.
pub fn flush_error_warning(dir: &Path) -> Option<String> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    let release = release.trim();
    let is_xfs = sys::fs_magic(dir).ok()? == sys::XFS_MAGIC;
    ignores_flush_errors(is_xfs, release, WriteCache::of(dir).ok()?).then(|| {
        format!(
            "{} is on XFS, on a disk with a write-back cache, and the kernel is {release}. Before \
             Linux 6.0, XFS ignores a failed cache flush, so a power cut after one can lose \
             acknowledged hooks. Use Linux 6.0 or newer, or ext4; see \"Write caches\" in \
             docs/operate/install.md",
            dir.display()
        )
    })
}

fn ignores_flush_errors(is_xfs: bool, release: &str, cache: WriteCache) -> bool {
    is_xfs
        && matches!(cache, WriteCache::WriteBack { .. })
        && kernel_version(release).is_some_and(|version| version < XFS_REPORTS_FLUSH_ERRORS)
}

/// The major and minor number of a release such as `5.15.0-91-generic`.
fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_xfs_before_linux_6_on_a_write_back_cache_ignores_flush_errors() {
        let write_back = WriteCache::WriteBack { has_fua: false };
        for (is_xfs, release, cache, ignores) in [
            (true, "5.15.0-91-generic", write_back, true),
            (
                true,
                "5.8-rc1",
                WriteCache::WriteBack { has_fua: true },
                true,
            ),
            (true, "5.19.17", write_back, true),
            (true, "6.0.0", write_back, false),
            (true, "10.1.0", write_back, false),
            (true, "unknown", write_back, false),
            (false, "5.15.0", write_back, false),
            (true, "5.15.0", WriteCache::WriteThrough, false),
            (true, "5.15.0", WriteCache::Unknown, false),
        ] {
            let found = ignores_flush_errors(is_xfs, release, cache);
            assert_eq!(found, ignores, "{is_xfs} {release} {cache:?}");
        }
    }

    #[test]
    fn a_partition_has_the_cache_of_its_disk() {
        let sysfs = tempfile::tempdir().unwrap();
        let (disk, link) = (sysfs.path().join("sda"), sysfs.path().join("8:1"));
        fs::create_dir_all(disk.join("queue")).unwrap();
        fs::create_dir(disk.join("sda1")).unwrap();
        fs::write(disk.join("sda1/partition"), "1\n").unwrap();
        std::os::unix::fs::symlink(disk.join("sda1"), &link).unwrap();
        assert_eq!(WriteCache::from_sysfs(&link), WriteCache::Unknown);
        for (mode, fua, cache) in [
            (
                "write back\n",
                "1\n",
                WriteCache::WriteBack { has_fua: true },
            ),
            (
                "write back\n",
                "0\n",
                WriteCache::WriteBack { has_fua: false },
            ),
            ("write through\n", "0\n", WriteCache::WriteThrough),
        ] {
            fs::write(disk.join("queue/write_cache"), mode).unwrap();
            fs::write(disk.join("queue/fua"), fua).unwrap();
            assert_eq!(WriteCache::from_sysfs(&disk), cache);
            assert_eq!(WriteCache::from_sysfs(&link), cache);
        }
    }
}
