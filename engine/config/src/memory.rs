//! Reads the memory limit of the process, and its usage. Blocks briefly.

use std::fs;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    pub bytes: u64,
    /// What sets the limit, for messages.
    pub origin: &'static str,
}

/// The lowest of the host's memory and the limits of the cgroup and its ancestors. `None` without `/proc`.
pub fn limit() -> Option<MemoryLimit> {
    limit_from(|file| fs::read_to_string(file).unwrap_or_default())
}

/// `read` returns an empty text for a missing file.
fn limit_from(read: impl Fn(&Path) -> String) -> Option<MemoryLimit> {
    let host = kib_field(&read("/proc/meminfo".as_ref()), "MemTotal:");
    let host = host.map(|bytes| MemoryLimit {
        bytes,
        origin: "the host",
    });
    let groups = read("/proc/self/cgroup".as_ref());
    let mounts = read("/proc/self/mountinfo".as_ref());
    let files = mounts
        .lines()
        .filter_map(|mount| limit_files(mount, &groups));
    // An unlimited cgroup has `max` in version 2, and a huge number in version 1.
    let cgroups = files
        .flatten()
        .filter_map(|file| parse_limit(&read(&file)))
        .map(|bytes| MemoryLimit {
            bytes,
            origin: "the cgroup",
        });
    host.into_iter()
        .chain(cgroups)
        .min_by_key(|limit| limit.bytes)
}

/// In version 1, `memory.stat` also has the limit of ancestors that a container cannot see, such as an ECS task.
fn parse_limit(text: &str) -> Option<u64> {
    let inherited = text
        .lines()
        .find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// The files that can limit the process, if `mount` is a cgroup hierarchy with the memory controller.
fn limit_files(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let (place, file_system) = mount.split_once(" - ")?;
    let (controller, names): (_, &[&str]) = match Vec::from_iter(file_system.split(' '))[..] {
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"]),
        ["cgroup", _, options] if has(options, "memory") => {
            ("memory", &["memory.limit_in_bytes", "memory.stat"])
        }
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(Path::new(path))
    })?;
    let mut fields = place.split(' ').skip(3);
    // A container may see only a subtree of the hierarchy.
    let below = group.strip_prefix(fields.next()?).ok()?;
    let mount_point = Path::new(fields.next()?);
    let dirs = below.ancestors().map(|dir| mount_point.join(dir));
    Some(
        dirs.flat_map(|dir| names.iter().map(move |name| dir.join(name)))
            .collect(),
    )
}

/// The resident memory that the kernel cannot reclaim without swap.
pub fn anonymous_bytes() -> Option<u64> {
    status_field("RssAnon:")
}

pub fn resident_bytes() -> Option<u64> {
    status_field("VmRSS:")
}

fn status_field(name: &str) -> Option<u64> {
    kib_field(&fs::read_to_string("/proc/self/status").ok()?, name)
}

fn kib_field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// Returns freed memory to the kernel. glibc otherwise keeps it, and it counts as used.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "std cannot trim the heap")]
pub fn release_freed() {
    // SAFETY: the function takes no pointer, and is thread-safe.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(target_env = "gnu"))]
pub fn release_freed() {}

/// With little memory, makes glibc return each large buffer to the kernel when it is freed. By default it
/// keeps them after the first, which saves CPU time and can take hundreds of megabytes.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "std cannot configure the allocator")]
pub fn fit_allocator(limit: MemoryLimit) {
    const SMALL_LIMIT_BYTES: u64 = 1 << 30;
    const LARGE_BUFFER_BYTES: libc::c_int = 128 << 10;
    if limit.bytes <= SMALL_LIMIT_BYTES {
        // SAFETY: the function takes no pointer. It sets a number that `free` also changes on any thread.
        unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BUFFER_BYTES) };
    }
}

#[cfg(not(target_env = "gnu"))]
pub fn fit_allocator(_: MemoryLimit) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_host_and_all_ancestors_applies() {
        let v2 = "30 25 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw";
        let v1 = "40 36 0:36 /pods/a /cg rw - cgroup cgroup rw,cpu,memory";
        let in_v1 = "5:pids:/\n4:cpu,memory:/pods/a\n0::/";
        for (mount, groups, file, value, expected) in [
            (v2, "0::/", "/cg/memory.max", "500\n", 500),
            (v2, "0::/", "/cg/memory.max", "max\n", 2048),
            (v2, "0::/a/b", "/cg/a/memory.max", "600\n", 600),
            (v2, "0::/a/b", "/cg/a/b/memory.high", "700\n", 700),
            (v2, "0::/a/b", "/cg/a/c/memory.max", "700\n", 2048),
            (v1, in_v1, "/cg/memory.limit_in_bytes", "800\n", 800),
            (
                v1,
                in_v1,
                "/cg/memory.stat",
                "rss 1\nhierarchical_memory_limit 512\nhierarchical_memsw_limit 9\n",
                512,
            ),
            (
                v1,
                in_v1,
                "/cg/memory.limit_in_bytes",
                "9223372036854771712\n",
                2048,
            ),
        ] {
            let limit = limit_from(|path| match path.to_str().unwrap_or_default() {
                "/proc/meminfo" => "MemTotal:    2 kB\n".into(),
                "/proc/self/cgroup" => groups.into(),
                "/proc/self/mountinfo" => mount.into(),
                path if path == file => value.into(),
                _ => String::new(),
            });
            assert_eq!(limit.map(|limit| limit.bytes), Some(expected), "{file}");
        }
        assert_eq!(limit_from(|_| String::new()), None);
    }
}
