//! The write cache of the disk under a directory, and whether a failed flush of it is reported.
//!
//! [`WriteCache::sync_mode`] chooses the sync mode for the node, its commands, the benchmarks and the drills. The
//! functions that inspect a path block.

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
        /// Whether writes can bypass the cache (force unit access), on every disk that the device consists of.
        has_fua: bool,
    },
}

impl WriteCache {
    /// The cache of the device that holds `dir`.
    pub fn of(dir: &Path) -> io::Result<WriteCache> {
        Ok(WriteCache::of_number(dir.metadata()?.dev()))
    }

    /// The cache of a block device, such as `/dev/nvme0n1`.
    pub fn of_device(device: &Path) -> io::Result<WriteCache> {
        Ok(WriteCache::of_number(device.metadata()?.rdev()))
    }

    /// The cache under a directory that may not exist yet. It is then that of its nearest parent.
    pub fn of_nearest(dir: &Path) -> WriteCache {
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.into());
        let found = dir.ancestors().find_map(|path| WriteCache::of(path).ok());
        found.unwrap_or(WriteCache::Unknown)
    }

    /// The mode of a store on this device: `setting` if there is one, and otherwise the safest. A FUA write does not
    /// pass through the cache, so the failed flush of another program cannot discard it.
    pub fn sync_mode(self, setting: Option<SyncMode>) -> SyncMode {
        setting.unwrap_or(match self {
            WriteCache::WriteBack { has_fua: true } => SyncMode::Dsync,
            _ => SyncMode::Fdatasync,
        })
    }

    fn of_number(dev: u64) -> WriteCache {
        let device = format!("/sys/dev/block/{}:{}", libc::major(dev), libc::minor(dev));
        WriteCache::from_sysfs(Path::new(&device))
    }

    fn from_sysfs(device: &Path) -> WriteCache {
        // A partition uses the queue of its disk.
        let disk = match device.join("partition").exists() {
            true => device.join(".."),
            false => device.into(),
        };
        let read = |name| fs::read_to_string(disk.join("queue").join(name)).unwrap_or_default();
        match read("write_cache").trim() {
            "write through" => WriteCache::WriteThrough,
            "write back" => WriteCache::WriteBack {
                has_fua: read("fua").trim() == "1" && lower_devices_honour_fua(&disk),
            },
            _ => WriteCache::Unknown,
        }
    }
}

/// Whether each device below `disk` has FUA or no volatile cache. md always declares FUA, and device-mapper does if
/// any device below it has it. The others then get a flush in its place.
fn lower_devices_honour_fua(disk: &Path) -> bool {
    let honours_fua = |device: fs::DirEntry| {
        matches!(
            WriteCache::from_sysfs(&device.path()),
            WriteCache::WriteThrough | WriteCache::WriteBack { has_fua: true }
        )
    };
    match fs::read_dir(disk.join("slaves")) {
        Ok(mut devices) => devices.all(|device| device.is_ok_and(honours_fua)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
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
    fn a_stacked_device_has_fua_only_if_every_volatile_disk_below_it_has() {
        let sysfs = tempfile::tempdir().unwrap();
        let add = |name: &str, mode: &str, fua: &str, slaves: &[&str]| {
            let device = sysfs.path().join(name);
            for dir in ["queue", "slaves", "p1"] {
                fs::create_dir_all(device.join(dir)).unwrap();
            }
            fs::write(device.join("p1/partition"), "1\n").unwrap();
            fs::write(device.join("queue/write_cache"), mode).unwrap();
            fs::write(device.join("queue/fua"), fua).unwrap();
            for slave in slaves {
                let link = device.join("slaves").join(slave.replace('/', ""));
                std::os::unix::fs::symlink(sysfs.path().join(slave), link).unwrap();
            }
            device
        };
        add("fua", "write back", "1", &[]);
        add("flushed", "write back", "0", &[]);
        add("protected", "write through", "0", &[]);
        for (name, slaves, has_fua) in [
            ("md0", &["fua", "fua/p1"][..], true),
            ("md1", &["fua", "protected"], true),
            ("md2", &["fua", "flushed/p1"], false),
            ("md3", &["fua", "undescribed"], false),
            ("dm-0", &["md0/p1", "md1"], true),
            ("dm-1", &["md0", "md2/p1"], false),
        ] {
            let found = WriteCache::from_sysfs(&add(name, "write back", "1", slaves));
            assert_eq!(found, WriteCache::WriteBack { has_fua }, "{name}");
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
