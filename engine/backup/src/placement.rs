//! Finds out whether the data directory is durable, and whether the archive and the backups would survive its disk. A
//! directory is assumed to survive if it is on another file system than the data directory, unless that file system is
//! the root disk, a container's overlay or memory.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ankusa_config::Config;
use ankusa_problems::{Code, Problem, Subject};
use ankusa_wal::disk::preflight::{FsTrust, judge_fs};

/// Which of the node's directories are not durable, or would be lost with its host. The default reports nothing.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The file system of the data directory, if a sync does not make data durable there.
    pub unsafe_fs: Option<&'static str>,
    /// The archive is enabled, and its store would not survive the host.
    pub has_local_archive: bool,
    /// Backups are enabled, and no store of them would survive.
    pub has_only_local_backups: bool,
    /// The intake log is in `backup.store`, which would not survive.
    pub has_local_log: bool,
    /// The mount point and the file system of `backup.store`, if it is a directory.
    pub store_mount: Option<String>,
}

/// The device and the file system of a directory, or of the nearest parent that exists.
fn locate(dir: &Path) -> Option<(u64, FsTrust)> {
    let dir = std::path::absolute(dir).ok()?;
    dir.ancestors().find_map(|path| {
        let magic = rustix::fs::statfs(path).ok()?.f_type as u64;
        Some((path.metadata().ok()?.dev(), judge_fs(magic)))
    })
}

/// Whether a directory is on the device of `/`, on the overlay of a container, or in memory.
pub fn is_on_system_disk(dir: &Path) -> bool {
    locate(dir).is_some_and(|(device, trust)| {
        matches!(trust, FsTrust::Volatile(_) | FsTrust::Unsafe("overlay"))
            || Path::new("/")
                .metadata()
                .is_ok_and(|root| root.dev() == device)
    })
}

/// Returns the mount point and the file system of `dir`, given the text of `/proc/self/mounts`. Of two mounts on
/// one point, the later is visible.
fn mount_in(mounts: &str, dir: &Path) -> Option<String> {
    let entries = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.nth(1)?.replace("\\040", " "), fields.next()?))
    });
    let (point, kind) = entries
        .filter(|(point, _)| dir.starts_with(point))
        .max_by_key(|(point, _)| point.len())?;
    Some(format!("{point} ({kind})"))
}

fn store_mount(config: &Config) -> Option<String> {
    let root = std::path::absolute(config.store_identity("backup.store")?.root).ok()?;
    let dir = root.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    mount_in(&std::fs::read_to_string("/proc/self/mounts").ok()?, &dir)
}

impl Placement {
    /// Waits until `backup.store` is mounted, and then calls `inspect`. Otherwise the empty mount point would be
    /// inspected in place of the store.
    pub fn inspect_when_mounted(config: &Config) -> Placement {
        let store = config
            .store_identity("backup.store")
            .filter(|_| config.backup.enabled);
        while store
            .as_ref()
            .is_some_and(|store| store.check_mounted().is_err())
        {
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        Placement::inspect(config)
    }

    /// Inspects the configured directories. This blocks. One call is enough, because none of the paths can change
    /// without a restart.
    pub fn inspect(config: &Config) -> Placement {
        let Some((data_device, trust)) = locate(&config.node.data_dir).filter(|_| config.has_wal())
        else {
            return Placement::default();
        };
        let is_local = |key| {
            config.store_identity(key).is_some_and(|store| {
                is_on_system_disk(&store.root)
                    || locate(&store.root).is_some_and(|(device, _)| device == data_device)
            })
        };
        let (archive, backup) = (&config.archive, &config.backup);
        Placement {
            unsafe_fs: match trust {
                FsTrust::Unsafe(name) | FsTrust::Volatile(name) => Some(name),
                FsTrust::Tested(_) | FsTrust::Unknown(_) => None,
            },
            store_mount: backup.enabled.then(|| store_mount(config)).flatten(),
            has_local_archive: archive.enabled && is_local("archive.store"),
            has_local_log: config.has_bucket_log() && is_local("backup.store"),
            has_only_local_backups: backup.enabled
                && is_local("backup.store")
                && (backup.secondary.is_none() || is_local("backup.secondary")),
        }
    }

    /// Returns each problem with the configuration key to change. A local archive is a problem only on a node with
    /// backups, which is meant to survive its host.
    pub fn problems(&self, config: &Config) -> Vec<(&'static str, Problem)> {
        let mut found = Vec::new();
        let mut add = |key, code, message: &str, place: &str| {
            found.push((
                key,
                Problem::warning(
                    code,
                    Subject::Node,
                    message,
                    format!("Move {key} to {place}. Copy its content while the node is stopped."),
                ),
            ));
        };
        if let Some(name) = self.unsafe_fs {
            let message = format!(
                "The data directory is on {name}, where a restart of the host or container can lose acknowledged hooks."
            );
            add(
                "node.data_dir",
                Code::DataDirNotDurable,
                &message,
                "a local ext4 or xfs file system",
            );
        }
        let elsewhere = "a bucket, or to a file system that survives this host";
        if self.has_local_log {
            let message = "The intake log and the backups in backup.store are on the data disk, the root file system or in memory, and would be lost with this host.";
            add("backup.store", Code::BackupsOnDataDisk, message, elsewhere);
        } else if self.has_only_local_backups {
            let message = "The backups are on the data disk, the root file system or in memory, and would be lost with this host.";
            add("backup.store", Code::BackupsOnDataDisk, message, elsewhere);
        }
        if self.has_local_archive && config.backup.enabled {
            let message = "The archive is on the data disk, the root file system or in memory, and backups do not include it. Losing this host would lose all delivered and skipped hooks.";
            add("archive.store", Code::ArchiveOnDataDisk, message, elsewhere);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_on_the_root_disk_is_local_although_the_data_is_elsewhere() {
        let config = ankusa_config::testing::for_test(
            "node: { data_dir: /dev/shm/data }\n\
             backup: { enabled: true, signing_key: a-key-of-some-length, store: { type: local, root: /not-mounted } }",
        );
        assert!(Placement::inspect(&config).has_only_local_backups);
    }

    #[test]
    fn the_innermost_visible_mount_is_named() {
        let mounts = "overlay / overlay rw\nauto /mnt/a autofs rw\nnas:/a /mnt/a nfs4 rw\n";
        for (dir, expected) in [("/mnt/a/b", "/mnt/a (nfs4)"), ("/mnt/ab", "/ (overlay)")] {
            assert_eq!(mount_in(mounts, Path::new(dir)).as_deref(), Some(expected));
        }
    }
}
