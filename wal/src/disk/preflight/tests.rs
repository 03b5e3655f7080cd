//! Tests the preflight checks with constructed findings, and once on the real machine.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::PathBuf;

use super::*;

fn sound() -> Found {
    Found {
        dir: PathBuf::from("/data"),
        magic: 0xEF53,
        direct_io: None,
    }
}

fn check(found: Found, fatal: &[bool], needle: &str) {
    let findings = judge(&found);
    let got: Vec<bool> = findings.iter().map(|f| f.fatal).collect();
    assert_eq!(got, fatal, "{findings:?}");
    assert!(
        needle.is_empty() || findings[0].message.contains(needle),
        "{findings:?}"
    );
}

#[test]
fn a_sound_machine_has_no_findings() {
    check(sound(), &[], "");
}

#[test]
fn network_overlay_and_user_space_file_systems_are_refused_unless_allowed() {
    for (magic, name) in [
        (0x6573_5546, "fuse"),
        (0x6969, "nfs"),
        (0x794C_7630, "overlay"),
        (0x0102_1997, "9p"),
    ] {
        assert!(matches!(judge_fs(magic), FsTrust::Unsafe(_)));
        check(Found { magic, ..sound() }, &[false], name);
    }
}

#[test]
fn tmpfs_without_direct_io_is_one_finding_that_may_be_allowed() {
    let found = Found {
        magic: 0x0102_1994,
        direct_io: Some(libc::EINVAL),
        ..sound()
    };
    check(found, &[false], "tmpfs");
}

#[test]
fn a_missing_io_uring_or_too_little_locked_memory_names_its_remedy() {
    for (errno, memlock_bytes, needle) in [
        (Some(libc::EPERM), u64::MAX, "ankusa-seccomp.json"),
        (Some(libc::ENOSYS), u64::MAX, "ankusa-seccomp.json"),
        (Some(libc::EPERM), u64::MAX, "io_uring_disabled"),
        (Some(libc::ENOSYS), u64::MAX, "5.8"),
        (None, 64 << 10, "needs 512 KiB"),
    ] {
        let problems = Vec::from_iter(executor_problems(errno, memlock_bytes));
        assert!(
            matches!(&problems[..], [only] if only.contains(needle)),
            "{problems:?}"
        );
    }
}

#[test]
fn missing_direct_io_is_fatal() {
    let found = Found {
        direct_io: Some(libc::EINVAL),
        ..sound()
    };
    check(found, &[true], "O_DIRECT");
}

#[test]
fn a_device_without_the_entries_the_executor_reads_is_told() {
    let root = tempfile::tempdir().unwrap();
    let dev = libc::makedev(259, 3);
    assert_eq!(
        block_device_fault(root.path(), dev),
        None,
        "no such device: defaults"
    );
    let device = root.path().join("259:0");
    fs::create_dir_all(device.join("queue")).unwrap();
    assert!(
        block_device_fault(root.path(), dev)
            .unwrap()
            .contains("rotational")
    );
    for name in [
        "rotational",
        "minimum_io_size",
        "optimal_io_size",
        "logical_block_size",
        "physical_block_size",
        "max_sectors_kb",
        "max_segment_size",
    ] {
        fs::write(device.join("queue").join(name), "512\n").unwrap();
    }
    assert!(
        block_device_fault(root.path(), dev)
            .unwrap()
            .contains("write_cache")
    );
    fs::write(device.join("queue/write_cache"), "write back\n").unwrap();
    assert!(
        block_device_fault(root.path(), dev)
            .unwrap()
            .contains("slaves")
    );
    fs::create_dir(device.join("slaves")).unwrap();
    assert_eq!(block_device_fault(root.path(), dev), None);
}

#[test]
fn a_look_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let found = inspect(dir.path()).unwrap();
    assert_ne!(found.magic, 0);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    assert!(inspect(&dir.path().join("absent")).is_err());
}

#[test]
fn a_full_disk_says_nothing_about_direct_io() {
    assert!(is_full(libc::ENOSPC) && is_full(libc::EDQUOT));
    assert!(!is_full(libc::EINVAL) && !is_full(libc::EROFS));
}

#[test]
fn the_common_memlock_limit_is_enough() {
    assert_eq!(executor_problems(None, 8 << 20).count(), 0);
}

#[test]
fn a_partition_at_minor_zero_is_reported_with_a_workaround() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("259:0")).unwrap();
    fs::write(root.path().join("259:0/partition"), "16").unwrap();
    let text = block_device_fault(root.path(), libc::makedev(259, 3)).unwrap();
    assert!(text.contains("259:0, which on this host is a partition"));
    assert!(text.contains("LVM"));
}

#[test]
fn a_partition_at_minor_zero_is_an_obstacle_only_without_a_ring() {
    let root = tempfile::tempdir().unwrap();
    let nvme = libc::makedev(259, 3);
    let no_ring = || Some("an old kernel".to_owned());
    assert_eq!(device_obstacle(root.path(), nvme, no_ring), None);
    fs::create_dir(root.path().join("259:0")).unwrap();
    fs::write(root.path().join("259:0/partition"), "16").unwrap();
    assert_eq!(device_obstacle(root.path(), nvme, || None), None);
    let text = device_obstacle(root.path(), nvme, no_ring).unwrap();
    assert!(text.contains("an old kernel") && text.contains("259:0"));
}

#[test]
fn a_kernel_that_ignores_o_tmpfile_gets_a_named_file() {
    let opened = OpenOptions::new().write(true).open(std::env::temp_dir());
    assert!(opened.is_err_and(|error| lacks_unnamed_files(&error)));
    assert!(!lacks_unnamed_files(&io::Error::from_raw_os_error(
        libc::EINVAL
    )));
}
