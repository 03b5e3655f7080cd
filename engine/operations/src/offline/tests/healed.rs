//! Tests that repair damaged acknowledged data from the intake log.

use ankusa_host_loss::recovery::heal::heal;
use ankusa_wal::disk::blocking::{BlockingDisk, block_on};
use ankusa_wal::offline::{self, DumpItem, DumpOptions};

use super::*;

/// Corrupts one kilobyte of this hook's body in the files of shard 0.
fn damage(rig: &Rig, seq: u64) {
    let marker = [seq as u8; 2000];
    let files = std::fs::read_dir(rig.data().join("shard-000")).unwrap();
    let hit = files.into_iter().find_map(|entry| {
        let path = entry.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        let at = bytes.windows(marker.len()).position(|w| w == marker)?;
        Some((path, bytes, at))
    });
    let (path, mut bytes, at) = hit.unwrap();
    bytes[at..at + 1000].fill(0);
    std::fs::write(&path, &bytes).unwrap();
}

/// Removes the checkpoints, so that the open must rebuild the index from the WAL.
fn remove_checkpoints(rig: &Rig) {
    for file in std::fs::read_dir(rig.data().join("shard-000")).unwrap() {
        let file = file.unwrap().path();
        if file.extension().is_some_and(|e| e == "ckpt") {
            std::fs::remove_file(file).unwrap();
        }
    }
}

/// A store with 250 hooks, one of them damaged in a frame that the open must read.
fn hurt() -> Rig {
    let rig = Rig::new();
    rig.publish(1..251);
    rig.recover(Request::default());
    damage(&rig, 200);
    remove_checkpoints(&rig);
    rig
}

fn count(out: &str, name: &str) -> u64 {
    let summary = out.lines().last().unwrap();
    let word = summary.split(' ').find_map(|w| w.strip_prefix(name));
    word.map_or(0, |n| n.parse().unwrap())
}

/// Asserts that every log record is in the store and readable, and that nothing is left to repair.
fn is_whole(rig: &Rig, hooks: u64) {
    let (exit, out) = rig.recover(Request {
        start: Start::Earliest,
        ..Request::default()
    });
    assert_eq!(exit, Exit::Ok);
    assert_eq!(out.lines().count(), 1, "{out}");
    assert_eq!(
        (count(&out, "records="), count(&out, "present=")),
        (hooks, hooks),
        "{out}"
    );
    assert!(Home::peek(&rig.data()).unwrap().gave_up.is_empty());
}

#[test]
fn damaged_acked_frames_are_healed_from_the_log_and_named() {
    let rig = hurt();
    let dry = rig.recover(Request {
        dry_run: true,
        ..Request::default()
    });
    assert_eq!(dry.0, Exit::Failure);
    let (exit, out) = rig.recover(Request::default());
    assert_eq!(exit, Exit::Ok, "{out}");
    assert!(out.contains("shard 0: was damaged: "), "{out}");
    assert!(
        out.contains("shard 0: recovered from the log: seq"),
        "{out}"
    );
    assert!(!out.contains("LOST"), "{out}");
    let back = count(&out, "applied=");
    assert!(back > 0 && count(&out, "present=") == 250 - back, "{out}");
    is_whole(&rig, 250);
}

/// The repaired shard opens, and its offset says that the log has been read. Without a record of the
/// discarded data, the next run would start after the damage and silently lose the hooks.
#[test]
fn run_interrupted_after_the_repair_is_completed_by_the_next() {
    let rig = hurt();
    {
        let mut home = Home::open(&rig.data(), 2, |_| {}).unwrap();
        let (dir, uuid) = (home.shard_dir(ShardId(0)), home.facts().uuid.0);
        let disk = BlockingDisk::open_read_only(&dir).unwrap();
        let config = ankusa_cores::shard::store_config(&rig.config(), home.facts(), ShardId(0), 1);
        let host = SimWorld::new(1).host() as std::rc::Rc<dyn Host>;
        let refused = block_on(read_only(&disk, &host, &config));
        let Err(ankusa_wal::OpenError::Damaged(damage)) = refused else {
            panic!("it opens");
        };
        let mut note = |gave_up| {
            let noted = home.change(|facts| facts.note_gave_up(gave_up));
            noted.map_err(|e| e.to_string())
        };
        heal(&dir, ShardId(0), uuid, &damage, &mut note).unwrap();
    }
    let (exit, out) = rig.recover(Request::default());
    assert_eq!(exit, Exit::Ok, "{out}");
    assert!(
        out.contains("shard 0: recovered from the log: seq"),
        "{out}"
    );
    assert!(count(&out, "applied=") > 0, "{out}");
    is_whole(&rig, 250);
}

/// The open does not read frames below its checkpoint, so it does not notice this damage.
#[test]
fn live_hook_with_unreadable_bytes_is_recovered() {
    let rig = Rig::new();
    // Use enough hooks that none is relocated to a newer segment.
    rig.publish(1..2001);
    rig.recover(Request::default());
    // Each further run adds its own segment and checkpoint.
    rig.recover(Request::default());
    rig.recover(Request::default());
    damage(&rig, 77);
    let (exit, out) = rig.recover(Request::default());
    assert_eq!(exit, Exit::Ok, "{out}");
    assert!(out.contains("and it is undelivered"), "{out}");
    assert!(out.contains("recovered from the log: seq 77"), "{out}");
    assert_eq!(
        (count(&out, "restored="), count(&out, "present=")),
        (1, 1999)
    );
    is_whole(&rig, 2000);
}

#[test]
fn shard_without_wal_files_is_refused_until_recreated_and_then_recovers_from_the_log() {
    let rig = Rig::new();
    rig.publish(1..251);
    rig.recover(Request::default());
    let dir = rig.data().join("shard-000");
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::create_dir(&dir).unwrap();
    for dry_run in [true, false] {
        let request = Request {
            dry_run,
            ..Request::default()
        };
        assert_eq!(rig.recover(request).0, Exit::Failure, "dry: {dry_run}");
    }
    std::fs::write(dir.join("start-anew"), b"").unwrap();
    let (exit, out) = rig.recover(Request::default());
    assert_eq!(exit, Exit::Ok, "{out}");
    let back = "shard 0: recovered from the log: seqs 1 to 250\n";
    assert!(out.contains(back), "{out}");
    assert_eq!(count(&out, "applied="), 250, "{out}");
    // The store records which incarnation these seqs belong to, so that delivered hooks are not replayed.
    let mut rows = Vec::new();
    let disk = BlockingDisk::open_read_only(&dir).unwrap();
    let options = DumpOptions {
        records: true,
        ..DumpOptions::default()
    };
    let mut note = |item: DumpItem<'_>| {
        let text = item.to_json().to_string();
        if text.contains("Incarnation(") {
            rows.push(text);
        }
    };
    block_on(offline::dump(&disk, &options, &mut note)).unwrap();
    let of_the_first = "incarnation: 1, first_seq: Seq(1)";
    assert!(
        rows.iter().any(|row| row.contains(of_the_first)),
        "{rows:?}"
    );
    is_whole(&rig, 250);
}
