//! Checks the machine and the data directory before a store is opened. Each failure gets a clear message,
//! whereas the executor would end the process without one.
//!
//! Collecting the facts blocks. The checks themselves are pure functions. They run at startup and
//! in the `check` commands.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::{BLOCK_BYTES, sys};

/// The lowest memlock limit at which glommio starts an executor. Each executor compares the process
/// limit with this value, so the requirement does not grow with the number of cores.
pub const MEMLOCK_PER_CORE_BYTES: u64 = 512 << 10;

/// The block devices in sysfs, by number.
pub(super) const BLOCK_DEVICES: &str = "/sys/dev/block";

/// Whether a file system is safe for the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsTrust {
    /// A local disk file system that is tested with ankusa.
    Tested(&'static str),
    /// An untested file system with no known problem, identified by its magic number.
    Unknown(u64),
    /// A network, FUSE or overlay file system, whose syncs do not guarantee durability.
    Unsafe(&'static str),
    /// A memory file system, which loses everything in a power cut.
    Volatile(&'static str),
}

/// Classifies a file system by its magic number.
pub fn judge_fs(magic: u64) -> FsTrust {
    match magic {
        0xEF53 => FsTrust::Tested("ext4"),
        sys::XFS_MAGIC => FsTrust::Tested("xfs"),
        0x9123_683E => FsTrust::Unknown(magic),
        0x6573_5546 => FsTrust::Unsafe("fuse (or virtiofs)"),
        0x6969 => FsTrust::Unsafe("nfs"),
        0x794C_7630 => FsTrust::Unsafe("overlay"),
        0x0102_1997 => FsTrust::Unsafe("9p"),
        0xFF53_4D42 | 0xFE53_4D42 | 0x517B => FsTrust::Unsafe("smb"),
        0x00C3_6400 => FsTrust::Unsafe("ceph"),
        0x0102_1994 => FsTrust::Volatile("tmpfs"),
        0x8584_58F6 => FsTrust::Volatile("ramfs"),
        other => FsTrust::Unknown(other),
    }
}

/// The facts that [`inspect`] collected.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Found {
    /// The data directory.
    pub dir: PathBuf,
    /// Magic number of its file system.
    pub magic: u64,
    /// The errno of a failed direct write and read in the directory. `None` if they succeeded or the disk is
    /// full.
    pub direct_io: Option<i32>,
}

/// One failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The problem and its fix.
    pub message: String,
    /// True if the node cannot run. False if `wal.allow_unsafe_filesystem` overrides the check.
    pub fatal: bool,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Returns the problems in `found`.
fn judge(found: &Found) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |fatal, message| findings.push(Finding { message, fatal });
    let dir = found.dir.display();
    match judge_fs(found.magic) {
        FsTrust::Tested(_) | FsTrust::Unknown(_) => {}
        FsTrust::Unsafe(name) => add(
            false,
            format!(
                "{dir} is on {name}, where a completed sync does not mean that the data is on a \
                 disk; use a local ext4 or xfs, or set wal.allow_unsafe_filesystem: true"
            ),
        ),
        FsTrust::Volatile(name) => add(
            false,
            format!(
                "{dir} is on {name}: everything is lost when the machine stops; use a local ext4 \
                 or xfs, or set wal.allow_unsafe_filesystem: true"
            ),
        ),
    }
    match (found.direct_io, judge_fs(found.magic)) {
        // On a memory file system the executor falls back to buffered I/O.
        (None, _) | (Some(_), FsTrust::Volatile(_)) => {}
        (Some(errno), _) => add(
            true,
            format!(
                "{dir}: no direct I/O ({}); the log needs a file system with O_DIRECT, such as \
                 ext4 or xfs, and a writable directory",
                io::Error::from_raw_os_error(errno)
            ),
        ),
    }
    findings
}

/// Raises the soft memlock limit, then checks that this process can start an executor. Needs no
/// data directory. Every finding is fatal.
pub fn prepare_process() -> Vec<Finding> {
    let memlock_bytes = sys::raise_memlock().unwrap_or(u64::MAX);
    executor_problems(errno(ankusa_ring::probe_io_uring()), memlock_bytes)
        .map(|message| Finding {
            message,
            fatal: true,
        })
        .collect()
}

/// Raises the soft memlock limit, and returns why a core cannot use io_uring here, or for the files in `dir`. The
/// directory need not exist yet. `ring_obstacle` says why a core would have no ring of its own.
pub fn io_uring_obstacle(
    dir: Option<&Path>,
    ring_obstacle: impl FnOnce() -> Option<String>,
) -> Option<String> {
    if let Some(finding) = prepare_process().into_iter().next() {
        return Some(finding.message);
    }
    let dir = std::path::absolute(dir?).ok()?;
    let existing = dir.ancestors().find_map(|path| path.metadata().ok())?;
    device_obstacle(Path::new(BLOCK_DEVICES), existing.dev(), ring_obstacle)
}

/// A core with its own ring can use any device. Without one, glommio opens the files.
fn device_obstacle(
    sysfs: &Path,
    dev: u64,
    ring_obstacle: impl FnOnce() -> Option<String>,
) -> Option<String> {
    let fault = block_device_fault(sysfs, dev)?;
    let why = ring_obstacle()?;
    Some(format!(
        "a core has no io_uring of its own ({why}), and so needs the limits of the block device: {fault}"
    ))
}

fn executor_problems(io_uring: Option<i32>, memlock_bytes: u64) -> impl Iterator<Item = String> {
    let memlock = (memlock_bytes < MEMLOCK_PER_CORE_BYTES).then(|| {
        format!(
            "locked memory is limited to {} KiB, but io_uring needs {} KiB; set \
             LimitMEMLOCK=infinity in the systemd unit, or run ulimit -l unlimited",
            memlock_bytes >> 10,
            MEMLOCK_PER_CORE_BYTES >> 10
        )
    });
    io_uring.map(io_uring_message).into_iter().chain(memlock)
}

fn errno(result: io::Result<()>) -> Option<i32> {
    result.err().map(|e| e.raw_os_error().unwrap_or(libc::EIO))
}

fn io_uring_message(errno: i32) -> String {
    let why = match errno {
        libc::EPERM => {
            "a seccomp profile or sysctl kernel.io_uring_disabled blocks it. To allow it, set that \
             sysctl to 0, and give a container the profile ankusa-seccomp.json"
        }
        libc::ENOSYS => {
            "a seccomp profile blocks it, or the kernel was built without it or is older than \
             Linux 5.8. To allow it in a container, use the profile ankusa-seccomp.json"
        }
        libc::ENOMEM => "the memlock limit is too low; raise LimitMEMLOCK",
        libc::EMFILE => "the limit on open files is too low; raise LimitNOFILE",
        _ => "a sandbox or a security policy such as SELinux blocks it",
    };
    format!(
        "io_uring is not available ({}): {why}",
        io::Error::from_raw_os_error(errno)
    )
}

/// The problems of a data directory, which must exist, that affect both I/O back ends.
pub fn directory_findings(dir: &Path) -> io::Result<Vec<Finding>> {
    Ok(judge(&inspect(dir)?))
}

fn inspect(dir: &Path) -> io::Result<Found> {
    let dir = dir.canonicalize()?;
    Ok(Found {
        magic: sys::fs_magic(&dir)?,
        direct_io: errno(try_direct_io(&dir)).filter(|errno| !is_full(*errno)),
        dir,
    })
}

/// Whether an errno means that the disk is full. That says nothing about direct I/O, and must not prevent
/// startup, because delivering the stored hooks is what frees space.
fn is_full(errno: i32) -> bool {
    matches!(errno, libc::ENOSPC | libc::EDQUOT)
}

/// Whether an open failed because `O_TMPFILE` is unsupported. gVisor's overlay ignores the flag, and so tries to
/// open the directory for writing.
pub(super) fn lacks_unnamed_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EISDIR))
}

/// Writes one block to a temporary file with direct I/O and reads it back.
fn try_direct_io(dir: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    // Use an unnamed file or, without `O_TMPFILE` support, a named one that is unlinked at once.
    let file = match options
        .custom_flags(libc::O_TMPFILE | libc::O_DIRECT)
        .open(dir)
    {
        Ok(file) => file,
        Err(error) if lacks_unnamed_files(&error) => {
            let path = dir.join(format!(".ankusa-probe-{}", std::process::id()));
            options.custom_flags(libc::O_DIRECT | libc::O_NOFOLLOW);
            let file = options.create_new(true).open(&path)?;
            std::fs::remove_file(&path)?;
            file
        }
        Err(error) => return Err(error),
    };
    // An aligned block inside a larger buffer.
    let mut space = vec![0u8; 2 * BLOCK_BYTES];
    let at = space.as_ptr().align_offset(BLOCK_BYTES);
    let block = &mut space[at..at + BLOCK_BYTES];
    block.fill(0x5a);
    file.write_all_at(block, 0)?;
    block.fill(0);
    file.read_exact_at(block, 0)?;
    if block.iter().any(|b| *b != 0x5a) {
        return Err(io::Error::from_raw_os_error(libc::EIO));
    }
    Ok(())
}

/// Checks the sysfs entries that the executor reads at its first open, because it panics on a missing or
/// invalid one. Returns `None` if they are usable or there is no block device.
pub(super) fn block_device_fault(sysfs: &Path, dev: u64) -> Option<String> {
    // NOTE: the executor always looks up minor number 0 of the device's major number.
    let device = sysfs.join(format!("{}:0", libc::major(dev)));
    match device.canonicalize() {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => return Some(format!("{}: {error}", device.display())),
    }
    if device.join("partition").exists() {
        return Some(format!(
            "the I/O library (glommio) reads them from device {major}:0, which on this host is a \
             partition and has none. This affects every disk with major number {major}. To use io_uring, put \
             node.data_dir on an LVM or other device-mapper volume, which can be on the same disk",
            major = libc::major(dev)
        ));
    }
    let queue = device.join("queue");
    for name in [
        "rotational",
        "minimum_io_size",
        "optimal_io_size",
        "logical_block_size",
        "physical_block_size",
        "max_sectors_kb",
        "max_segment_size",
    ] {
        let path = queue.join(name);
        let number = std::fs::read_to_string(&path).ok();
        if number
            .and_then(|n| n.trim_matches('\n').parse::<i64>().ok())
            .is_none()
        {
            return Some(format!("{} is missing or not a number", path.display()));
        }
    }
    let path = queue.join("write_cache");
    let cache = std::fs::read_to_string(&path).unwrap_or_default();
    if !matches!(cache.trim_matches('\n'), "write back" | "write through") {
        return Some(format!(
            "{} is missing or has an unknown value",
            path.display()
        ));
    }
    let path = device.join("slaves");
    std::fs::read_dir(&path)
        .is_err()
        .then(|| format!("{} is missing", path.display()))
}

#[cfg(test)]
mod tests;
