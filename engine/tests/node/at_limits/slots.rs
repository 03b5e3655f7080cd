//! The disk space of a delivered backlog goes back to the file system.

use std::fs;

use ankusa_wal::Disk;
use ankusa_wal::disk::blocking::{BlockingDisk, block_on};

use super::*;

#[test]
fn a_store_with_deleted_slots_verifies_restarts_and_restores() {
    // The disk counts as nearly full, so slots are deleted at once.
    let disk = BlockingDisk::open(env!("CARGO_TARGET_TMPDIR").as_ref()).unwrap();
    let min_free = block_on(disk.space()).unwrap().free_bytes / 10 * 7;
    let mut site = Site::start(&format!(
        "wal: {{ segment_bytes: 2 MiB, min_free_bytes: {min_free} }}
backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1s, signing_key: a-key-of-some-length, store: {{ type: local, root: ./backup }} }}"
    ));
    let dir = site.node.dir.path().to_owned();
    let slots = || {
        let files =
            (0..2).flat_map(|n| fs::read_dir(dir.join(format!("data/shard-00{n}"))).unwrap());
        files
            .flatten()
            .filter(|file| file.path().extension().is_some_and(|e| e == "wal"))
            .count()
    };
    site.pause(true);
    while slots() < 16 {
        site.offer("app", 24, 300_000, "");
    }
    site.pause(false);
    site.node
        .until("five slots in each shard", || slots() <= 10);
    site.assert_as_new();

    for is_disk_lost in [false, true] {
        site.pause(true);
        site.offer("app", 24, 100, "");
        site.node.stop();
        let run = |args: &[&str]| {
            let output = binary()
                .args(args)
                .args(["--config", "ankusa.yml"])
                .current_dir(&dir)
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
        };
        if is_disk_lost {
            fs::remove_dir_all(dir.join("data")).unwrap();
        } else {
            run(&["wal", "verify"]);
        }
        site.start_again();
        site.pause(false);
        site.assert_as_new();
    }
}
