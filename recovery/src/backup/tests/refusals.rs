//! Tests each reason to refuse a backup or a restore, and its error code.

use std::time::Duration;

use ankusa_wal::StoreConfig;
use ankusa_wal::data_dir::{HexBytes, StoreFacts};

use super::folder::{Cut, MemFolder};
use super::rig::{Free, Rig, config, facts, key, me, prefix, restored};
use crate::backup::layout::MANIFEST_BYTES_MAX;
use crate::backup::manifest::Part;
use crate::backup::{Folder, Manifest, Prefix, SendError, SigningKey, catalog};
use crate::restore::RestoreError;

fn backed_up(seed: u64) -> (Rig, MemFolder) {
    let (rig, folder) = (Rig::open(seed, None), MemFolder::default());
    rig.put(0..80);
    rig.back_up(&mut prefix(&folder, "00")).unwrap();
    (rig, folder)
}

fn plan_word(folder: &MemFolder, key: &SigningKey, node: &str, asked: Option<u64>) -> &'static str {
    match super::rig::checked(folder, key, node, asked) {
        Ok(_) => "ok",
        Err(RestoreError::Backup(error)) => error.word(),
        Err(RestoreError::Newer { .. }) => "newer_format",
        Err(error) => panic!("{error}"),
    }
}

const MANIFEST: &str = "manifests/0000000001.manifest";

#[test]
fn every_byte_of_a_manifest_and_every_object_is_guarded() {
    let (_, folder) = backed_up(1);
    assert_eq!(plan_word(&folder, &key(), "node-a", None), "ok");
    let other = SigningKey::new(b"another key");
    assert_eq!(plan_word(&folder, &other, "node-a", None), "bad_signature");
    assert_eq!(plan_word(&folder, &key(), "node-b", None), "foreign_backup");
    assert_eq!(plan_word(&folder, &key(), "node-a", Some(9)), "io");

    let whole = folder.get(MANIFEST).unwrap();
    for at in 0..whole.len() {
        folder.flip(MANIFEST, at);
        let word = plan_word(&folder, &key(), "node-a", None);
        assert!(
            ["bad_signature", "bad_manifest", "newer_format"].contains(&word),
            "byte {at}: {word}"
        );
        folder.put(MANIFEST, &whole);
    }
    folder.put(MANIFEST, &whole[..whole.len() / 2]);
    assert_eq!(plan_word(&folder, &key(), "node-a", None), "bad_signature");
    folder.put(MANIFEST, &whole);
    // An old backup under a new name.
    folder.put("manifests/0000000007.manifest", &whole);
    assert_eq!(plan_word(&folder, &key(), "node-a", None), "bad_manifest");
    folder.delete("manifests/0000000007.manifest");

    let objects: Vec<String> = folder
        .paths()
        .into_iter()
        .filter(|p| p.starts_with("shard-"))
        .collect();
    assert!(objects.len() > 2);
    for object in objects {
        let whole = folder.get(&object).unwrap();
        folder.flip(&object, whole.len() / 2);
        assert_eq!(
            plan_word(&folder, &key(), "node-a", None),
            "damaged_backup",
            "{object}"
        );
        folder.put(&object, &whole[..whole.len() - 1]);
        assert_eq!(
            plan_word(&folder, &key(), "node-a", None),
            "damaged_backup",
            "{object}"
        );
        folder.delete(&object);
        assert_eq!(
            plan_word(&folder, &key(), "node-a", None),
            "damaged_backup",
            "{object}"
        );
        folder.put(&object, &whole);
    }
    restored(&folder, None);
}

/// The first line is not signed, so variants such as uppercase digits, a plus sign or format 0 must
/// be rejected.
#[test]
fn first_line_of_a_manifest_has_one_spelling() {
    let (_, folder) = backed_up(1);
    let whole = folder.get(MANIFEST).unwrap();
    let line = whole.iter().position(|b| *b == b'\n').unwrap();
    for bit in 0..8 * (line + 1) {
        let mut changed = whole.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(Manifest::verify(&changed, &key()).is_err(), "bit {bit}");
    }
    for format in ["+1", "01"] {
        let text = String::from_utf8(whole.clone()).unwrap();
        let changed = text.replacen(" 1 ", &format!(" {format} "), 1);
        assert!(
            Manifest::verify(changed.as_bytes(), &key()).is_err(),
            "{format}"
        );
    }
}

#[test]
fn manifest_that_names_files_outside_is_refused_though_it_is_signed() {
    let (_, folder) = backed_up(2);
    let manifest = super::rig::manifest(&folder, &key(), None).unwrap();
    let refuse = |change: fn(&mut Manifest)| {
        let mut odd = manifest.clone();
        change(&mut odd);
        folder.put(MANIFEST, &odd.sign(&key()).unwrap());
        plan_word(&folder, &key(), "node-a", None)
    };
    assert_eq!(
        refuse(|m| m.shards[0].files[0].file = "../../x.wal".into()),
        "bad_manifest"
    );
    assert_eq!(
        refuse(|m| m.shards[0].files[0].parts[0].object = "../owner.json".into()),
        "bad_manifest"
    );
    assert_eq!(refuse(|m| m.shards[0].files[0].bytes += 1), "bad_manifest");
    assert_eq!(refuse(|m| m.shards.clear()), "bad_manifest");
    // The sizes add up only through a 64-bit overflow.
    let wrap = |m: &mut Manifest| {
        let parts = &mut m.shards[0].files[0].parts;
        let mut more = parts[0].clone();
        more.bytes = u64::MAX;
        parts.extend([more.clone(), Part { bytes: 1, ..more }]);
    };
    assert_eq!(refuse(wrap), "bad_manifest");
    assert_eq!(refuse(|m| m.format = 99), "newer_format");
    assert_eq!(refuse(|m| m.wal_format = 99), "newer_format");
    assert_eq!(refuse(|_| {}), "ok");
}

fn word(result: Result<impl Sized, SendError>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(error) => error.word(),
    }
}

#[test]
fn prefix_of_another_node_or_another_store_is_left_alone() {
    let (rig, folder) = backed_up(3);
    let paths = folder.paths();
    let with = |change: &dyn Fn(&mut crate::backup::Owner)| {
        let mut owner = me("33");
        change(&mut owner);
        let mut prefix = Prefix::new(Box::new(folder.clone()), key(), owner, 2);
        word(rig.back_up(&mut prefix))
    };
    assert_eq!(with(&|o| o.node = "node-b".into()), "foreign_backup");
    assert_eq!(with(&|o| o.store = HexBytes([9; 16])), "foreign_backup");
    assert_eq!(folder.paths(), paths);
    // The prefix is also protected without its owner file.
    let row = folder.get("owner.json").unwrap();
    folder.delete("owner.json");
    assert_eq!(with(&|o| o.store = HexBytes([9; 16])), "foreign_backup");
    // It is also protected if the manifests are signed with another key.
    let other_key = || SigningKey::new(b"another key");
    let mut owner = me("33");
    owner.store = HexBytes([9; 16]);
    let mut prefix = Prefix::new(Box::new(folder.clone()), other_key(), owner, 2);
    assert_eq!(word(rig.back_up(&mut prefix)), "foreign_backup");
    folder.put("owner.json", b"{}");
    assert_eq!(with(&|_| {}), "foreign_backup");
    folder.put("owner.json", &row);
    assert_eq!(with(&|_| {}), "ok");
}

#[test]
fn of_two_live_copies_the_one_that_came_first_stops_and_stays_stopped() {
    let (rig, folder) = (Rig::open(4, None), MemFolder::default());
    rig.put(0..20);
    let (mut first, mut second) = (prefix(&folder, "00"), prefix(&folder, "11"));
    rig.back_up(&mut first).unwrap();
    let mut run = first.begin(5).unwrap();
    rig.put(20..30);
    rig.back_up(&mut second).unwrap();
    // The first copy notices the takeover during a run, before its next write.
    let source = rig.source();
    assert_eq!(
        word(run.shard(&rig.files(), &source, &mut Free)),
        "prefix_shared"
    );
    drop(run);
    let paths = folder.paths();
    assert_eq!(word(rig.back_up(&mut first)), "prefix_shared");
    assert_eq!(folder.paths(), paths);
    rig.back_up(&mut second).unwrap();
    assert_eq!(word(rig.back_up(&mut first)), "prefix_shared");
    restored(&folder, None);
}

#[test]
fn older_incarnation_stops_once_a_restored_store_writes() {
    let (rig, folder) = backed_up(5);
    let mut old = prefix(&folder, "00");
    rig.back_up(&mut old).unwrap();
    let mut owner = me("44");
    owner.incarnation = 2;
    let mut new = Prefix::new(Box::new(folder.clone()), key(), owner, 2);
    rig.back_up(&mut new).unwrap();
    assert_eq!(word(rig.back_up(&mut old)), "prefix_shared");
    // The older incarnation is still refused after a restart.
    assert_eq!(
        word(rig.back_up(&mut prefix(&folder, "55"))),
        "prefix_shared"
    );
    rig.back_up(&mut new).unwrap();
}

/// The startup of a restored store can raise its incarnation after the backup thread has started.
#[test]
fn incarnation_of_the_running_store_is_in_the_owner_row() {
    for is_claimed in [false, true] {
        let (rig, folder) = backed_up(5);
        let mut new = prefix(&folder, "44");
        if is_claimed {
            rig.back_up(&mut new).unwrap();
        }
        new.set_facts(&StoreFacts {
            incarnation: 2,
            ..facts()
        });
        rig.back_up(&mut new).unwrap();
        let older = rig.back_up(&mut prefix(&folder, "55"));
        assert_eq!(word(older), "prefix_shared", "{is_claimed}");
        rig.back_up(&mut new).unwrap();
    }
}

/// Returns a store rolled back to a snapshot with `old` hooks, and a backup of it with all `hooks`.
fn rolled_back(config: StoreConfig, old: u64, hooks: u64) -> (Rig, MemFolder) {
    let (rig, folder) = (
        Rig::open_with(6, None, config.clone()),
        MemFolder::default(),
    );
    rig.put(0..old);
    // Let the store preallocate its slots.
    rig.world.run_for(Duration::from_secs(2));
    let copy = rig.disk.snapshot().as_seen();
    rig.put(old..hooks);
    rig.back_up(&mut prefix(&folder, "00")).unwrap();
    (Rig::open_with(7, Some(&copy), config), folder)
}

#[test]
fn older_copy_of_a_store_does_not_push_its_newer_backup_out() {
    let (rolled_back, folder) = rolled_back(config(), 20, 60);
    let mut again = prefix(&folder, "11");
    assert_eq!(word(rolled_back.back_up(&mut again)), "backup_ahead");
    let newest = super::rig::manifest(&folder, &key(), None).unwrap();
    assert_eq!(newest.number, 1);
    restored(&folder, None);
}

/// The error tells the operator to set the backups aside. That must work without a restart.
#[test]
fn what_is_ahead_can_be_moved_away_under_a_running_node() {
    let (rolled_back, folder) = rolled_back(config(), 20, 60);
    let mut again = prefix(&folder, "11");
    assert_eq!(word(rolled_back.back_up(&mut again)), "backup_ahead");
    let clear = || {
        for path in folder.paths() {
            Folder::remove(&folder, &path).unwrap();
        }
    };
    clear();
    rolled_back.back_up(&mut again).unwrap();
    restored(&folder, None);
    clear();
    assert_eq!(word(rolled_back.back_up(&mut again)), "prefix_gone");
}

/// With no room for another slot, the older copy continues a segment that the newer backup also
/// has.
#[test]
fn older_copy_that_has_outgrown_the_newer_backup_has_its_own_hooks_in_the_next() {
    let two_slots = StoreConfig {
        slots_max: 2,
        ..config()
    };
    let (rolled_back, folder) = rolled_back(two_slots, 4, 12);
    let hooks = rolled_back.put(100..116);
    let source = rolled_back.source();
    assert!(source.segments.iter().any(|segment| segment.move_id != 0));
    rolled_back.back_up(&mut prefix(&folder, "11")).unwrap();
    let (restored, _) = restored(&folder, None);
    restored.check(&hooks);
}

#[test]
fn damaged_segment_does_not_pass_for_a_backup() {
    let (rig, folder) = (Rig::open(8, None), MemFolder::default());
    rig.put(0..80);
    let mut prefix = prefix(&folder, "00");
    rig.back_up(&mut prefix).unwrap();
    rig.put(80..160);
    let source = rig.source();
    let segment = source.segments.last().unwrap();
    for pos in [segment.end - 100, segment.end - 4096] {
        let mut files = rig.files();
        assert!(files.0.flip(&segment.file, pos, 0xff));
        let mut run = prefix.begin(1).unwrap();
        let got = run.shard(&files, &source, &mut Free);
        // Frame padding is not checksummed, so damage there is harmless.
        let is_padding = pos == segment.end - 100 && got.is_ok();
        assert!(is_padding || word(got) == "source_damaged");
    }
    assert_eq!(
        super::rig::manifest(&folder, &key(), None).unwrap().number,
        1
    );
    rig.back_up(&mut prefix).unwrap();
}

#[test]
fn damaged_manifest_keeps_every_object_until_it_has_aged_out() {
    let (rig, folder) = backed_up(9);
    folder.flip(MANIFEST, 150);
    let mut prefix = prefix(&folder, "00");
    let before: Vec<String> = folder.paths();
    rig.put(80..100);
    rig.back_up(&mut prefix).unwrap();
    for path in before {
        assert!(folder.get(&path).is_some(), "{path}");
    }
    rig.back_up(&mut prefix).unwrap();
    let numbers = catalog::list(&folder, &key()).unwrap();
    assert_eq!(numbers.iter().map(|l| l.number).collect::<Vec<_>>(), [3, 2]);
}

#[test]
fn manifest_that_the_medium_never_gives_back_holds_up_no_backup_and_ages_out() {
    let (rig, folder) = backed_up(9);
    folder.lose(MANIFEST);
    let before: Vec<String> = folder.paths();
    // The first round claims the prefix as a restarted process. The second already owns it.
    let mut prefix = prefix(&folder, "00");
    for round in 0..2 {
        for path in &before {
            assert!(folder.get(path).is_some(), "{path} in round {round}");
        }
        rig.put(80 + round * 20..100 + round * 20);
        rig.back_up(&mut prefix).unwrap();
    }
    let numbers = catalog::list(&folder, &key()).unwrap();
    assert_eq!(numbers.iter().map(|l| l.number).collect::<Vec<_>>(), [3, 2]);
    restored(&folder, None);
}

#[test]
fn manifest_larger_than_a_reader_takes_is_not_written() {
    let (rig, folder) = backed_up(11);
    let mut prefix = prefix(&folder, "00");
    prefix.release = "9".repeat(MANIFEST_BYTES_MAX);
    assert_eq!(word(rig.back_up(&mut prefix)), "manifest_too_large");
    assert_eq!(
        super::rig::manifest(&folder, &key(), None).unwrap().number,
        1
    );
}

#[test]
fn folder_that_is_not_mounted_for_a_while_is_said_and_not_begun_anew() {
    let (rig, folder) = (Rig::open(10, None), MemFolder::default());
    rig.put(0..20);
    let mut prefix = prefix(&folder, "00");
    rig.back_up(&mut prefix).unwrap();
    let row = folder.get("owner.json").unwrap();
    folder.delete("owner.json");
    assert_eq!(word(rig.back_up(&mut prefix)), "prefix_gone");
    folder.put("owner.json", &row);
    rig.back_up(&mut prefix).unwrap();
    let _ = facts();
}

/// If the node starts before the directory is mounted, its backups must not go to the local disk.
#[test]
fn folder_that_is_not_mounted_at_a_start_is_not_begun_anew() {
    let (rig, folder) = backed_up(10);
    let there = folder.after(Cut::All);
    let mut prefix = Prefix::new(Box::new(folder.clone()), key(), me("11"), 2);
    prefix.set_facts(&StoreFacts {
        backed_up_to: Some(prefix.describe()),
        ..facts()
    });
    for path in folder.paths() {
        folder.delete(&path);
    }
    assert_eq!(word(rig.back_up(&mut prefix)), "prefix_gone");
    assert_eq!(folder.paths(), [""; 0]);
    for path in there.paths() {
        folder.put(&path, &there.get(&path).unwrap());
    }
    rig.back_up(&mut prefix).unwrap();
    // The operator's marker allows a new start.
    for path in folder.paths() {
        folder.delete(&path);
    }
    folder.put("start-anew", b"");
    let mut again = Prefix::new(Box::new(folder.clone()), key(), me("22"), 2);
    again.set_facts(&StoreFacts {
        backed_up_to: Some(again.describe()),
        ..facts()
    });
    rig.back_up(&mut again).unwrap();
    assert_eq!(folder.get("start-anew"), None);
}

/// Reporting damage here would lead an operator to delete objects of an intact backup.
#[test]
fn a_backup_that_the_node_removes_while_it_is_read_is_not_called_damaged() {
    let (rig, folder) = backed_up(5);
    let manifest = super::rig::manifest(&folder, &key(), None).unwrap();
    let mut node = prefix(&folder, "00");
    for n in 1..20 {
        rig.put(n * 100..n * 100 + 5);
        rig.back_up(&mut node).unwrap();
    }
    let error = crate::backup::check_objects(&folder, &manifest, &mut |_, _| {}).unwrap_err();
    assert_eq!(error.word(), "backup_superseded");
}
