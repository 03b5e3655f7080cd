//! Finds a mount point that is declared in `/etc/fstab` or in a mount unit of systemd, but is not mounted. Blocking.

use std::fs;
use std::path::{Path, PathBuf};

const FSTAB: &str = "/etc/fstab";
const UNITS: &str = "/etc/systemd/system";

/// A mount point, and the file that declares it.
#[derive(Debug)]
pub(super) struct Declared {
    pub(super) point: PathBuf,
    pub(super) file: PathBuf,
}

/// A line of `/proc/self/mountinfo`.
struct Mount<'a> {
    device: &'a str,
    /// The directory of the file system that appears at `point`.
    root: PathBuf,
    point: PathBuf,
}

/// The declared mount point at or above `dir` on which nothing is mounted. A file that cannot be read declares nothing.
pub(super) fn missing_above(dir: &Path) -> Option<Declared> {
    let dir = std::path::absolute(dir).ok()?;
    let real_dir = dir.ancestors().find_map(|own| own.canonicalize().ok())?;
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    declared()
        // Other mount points are not resolved, because their servers may not answer.
        .filter(|own| dir.starts_with(&own.point) || real_dir.starts_with(&own.point))
        .find(|own| {
            let real_point = own.point.canonicalize();
            !is_mounted(&mounts, real_point.as_ref().unwrap_or(&own.point))
        })
}

fn declared() -> impl Iterator<Item = Declared> {
    let entries = fs::read_dir(UNITS).into_iter().flatten().flatten();
    let units = entries
        .map(|entry| entry.path())
        .filter(|file| file.extension().is_some_and(|kind| kind == "mount"));
    let fstab = points_in(FSTAB.into(), point_in_fstab);
    fstab
        .into_iter()
        .chain(units.flat_map(|file| points_in(file, point_in_unit)))
}

fn points_in(file: PathBuf, point_of_line: fn(&str) -> Option<PathBuf>) -> Vec<Declared> {
    let text = fs::read_to_string(&file).unwrap_or_default();
    // Swap space has the mount point `none`.
    let points = text.lines().filter_map(point_of_line);
    Vec::from_iter(points.filter(|point| point.is_absolute()).map(|point| {
        let file = file.clone();
        Declared { point, file }
    }))
}

fn point_in_fstab(line: &str) -> Option<PathBuf> {
    let mut fields = line.split_whitespace();
    fields.next().filter(|device| !device.starts_with('#'))?;
    fields.next().map(unescape)
}

fn point_in_unit(line: &str) -> Option<PathBuf> {
    let (key, value) = line.split_once('=')?;
    (key.trim() == "Where").then(|| value.trim().into())
}

fn unescape(field: &str) -> PathBuf {
    let text = field.replace("\\040", " ").replace("\\011", "\t");
    text.replace("\\134", "\\").into()
}

/// Whether `mountinfo` has a mount on `point`.
///
/// A directory that is bound onto itself does not count. systemd does that with each of `ReadWritePaths=`, whether or
/// not its file system is mounted.
fn is_mounted(mountinfo: &str, point: &Path) -> bool {
    let mounts = Vec::from_iter(mountinfo.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        Some(Mount {
            device: fields.next()?,
            root: unescape(fields.next()?),
            point: unescape(fields.next()?),
        })
    }));
    // Of two mounts on one point, the later is visible.
    let parent = mounts
        .iter()
        .filter(|own| own.point != point)
        .filter_map(|own| Some((own, point.strip_prefix(&own.point).ok()?)))
        .max_by_key(|(own, _)| own.point.as_os_str().len());
    // This is `/`, or the process is in a chroot, where it cannot see on which file system it runs.
    let Some((parent, below)) = parent else {
        return true;
    };
    let is_self_bind =
        |own: &Mount<'_>| own.device == parent.device && own.root == parent.root.join(below);
    mounts
        .iter()
        .any(|own| own.point == point && !is_self_bind(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_directory_on_the_point_counts_as_a_mount() {
        const SELF_BIND: &str = "2 1 8:1 /@/mnt/a\\040b /mnt/a\\040b rw - btrfs /dev/sda1 rw\n";
        const SHARE: &str = "3 1 0:50 / /mnt/a\\040b rw - nfs4 nas:/a rw\n";
        for (mounts, expected) in [
            ("", false),
            ("2 1 8:2 / /mnt/a rw - ext4 /dev/sda2 rw\n", false),
            (SELF_BIND, false),
            (SHARE, true),
            (&format!("{SELF_BIND}{SHARE}"), true),
            ("2 1 8:1 /@b /mnt/a\\040b rw - btrfs /dev/sda1 rw\n", true),
            ("2 1 0:40 / /mnt/a\\040b rw - autofs systemd-1 rw\n", true),
        ] {
            let mounts = format!("1 0 8:1 /@ / rw - btrfs /dev/sda1 rw\n{mounts}");
            assert_eq!(
                is_mounted(&mounts, "/mnt/a b/".as_ref()),
                expected,
                "{mounts}"
            );
            assert!(is_mounted(&mounts, "/".as_ref()));
        }
    }

    #[test]
    fn a_comment_declares_nothing() {
        let point = Some(PathBuf::from("/mnt/a b"));
        assert_eq!(point_in_fstab(" nas:/a\t/mnt/a\\040b nfs nofail"), point);
        assert_eq!(point_in_unit("Where = /mnt/a b"), point);
        assert_eq!(point_in_fstab("#nas:/a /mnt/a nfs nofail"), None);
        assert_eq!(point_in_unit("#Where=/mnt/a"), None);
    }
}
