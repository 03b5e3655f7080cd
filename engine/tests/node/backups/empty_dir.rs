//! `serve` and `recover` on an empty data directory, with backups in a directory.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::Backed;
use super::site::{DISK, DUAL, FOLDER, flip_a_bit};

#[test]
fn serve_restores_the_newest_backup_in_either_mode_and_across_a_mode_switch() {
    let mut site = Backed::with(DUAL, FOLDER);
    let mut ids = Vec::new();
    for (restores, mode) in (1..).zip([DISK, DUAL, DUAL]) {
        ids.push(site.post_and_back_up());
        site.lose_host();
        site.set(mode, FOLDER);
        site.serve();
        site.until_backed_up();
        assert!(ids.iter().all(|id| site.has(id)), "restore {restores}");
        let record = site.restore_record();
        assert_eq!(record["actor"], "ankusa serve");
        assert_eq!(record["detail"]["hooks"], restores);
    }
}

#[test]
fn doctor_names_the_backup_to_restore_and_notices_a_wrong_key_or_node_id() {
    let mut site = Backed::with(DUAL, FOLDER);
    site.lose_host();
    let config = fs::read_to_string(site.node.file()).unwrap();
    for (from, to, result, detail) in [
        ("", "", "ok", "restored from backup"),
        ("a-key-of", "another-key-of", "failed", "bad_signature"),
        ("n-1", "n-2", "warning", "Other nodes in the store: n-1"),
    ] {
        fs::write(site.node.file(), config.replace(from, to)).unwrap();
        let report: Value =
            serde_json::from_slice(&site.run(&["doctor", "--json"]).stdout).unwrap();
        let mut checks = report["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == "restore").unwrap();
        assert!(
            check["result"] == result && check.to_string().contains(detail),
            "{check}"
        );
    }
    assert!(!site.path("data/store.json").exists());
}

#[test]
fn recover_restores_a_disk_mode_backup_beside_unrelated_files() {
    let mut site = Backed::with(DISK, FOLDER);
    let id = site.post_and_back_up();
    site.lose_host();
    fs::create_dir_all(site.path("data/.snapshot")).unwrap();
    site.set(DUAL, FOLDER);
    let listed = site.output(&["backup", "list"]);
    assert!(
        listed.contains("TAKEN AT") && listed.contains(" KiB"),
        "{listed}"
    );
    site.output(&["recover", "--dry-run"]);
    site.refused(&["recover", "--node", "another"]);
    assert!(!site.path("data/store.json").exists());
    assert!(site.output(&["recover"]).contains("republished=1"));
    site.serve();
    site.until_backed_up();
    assert!(site.has(&id) && site.path("data/.snapshot").exists());
    assert_eq!(site.restore_record()["actor"], "ankusa recover");
}

#[test]
fn damaged_backup_is_skipped_and_the_node_refuses_to_start_when_none_is_valid() {
    let mut site = Backed::with(DISK, FOLDER);
    let (kept, lost) = (site.post_and_back_up(), site.post_and_back_up());
    site.lose_host();
    flip_a_bit(&site.path("backups/tested/manifests/0000000003.manifest"));
    site.serve();
    site.until_backed_up();
    assert!(site.has(&kept) && !site.has(&lost));
    let skipped = site.restore_record()["detail"]["skipped"].to_string();
    assert!(skipped.contains("bad_signature"), "{skipped}");
    site.until_logged("may not be the newest");

    site.lose_host();
    for object in fs::read_dir(site.path("backups/tested/shard-001")).unwrap() {
        flip_a_bit(&object.unwrap().path());
    }
    let error = site.refused(&["serve"]);
    for part in [
        "no_valid_backup",
        "damaged_backup",
        "ankusa backup set-aside",
    ] {
        assert!(error.contains(part), "{error}");
    }
    let moved = site.output(&["backup", "set-aside"]);
    let target = moved.trim().rsplit(' ').next().unwrap();
    assert!(
        site.path(target)
            .join("manifests/0000000002.manifest")
            .exists()
    );
    site.serve();
    site.until_backed_up();
    assert!(!site.has(&kept));
}

#[test]
fn serve_waits_for_an_unreadable_store_and_repeats_an_interrupted_restore() {
    let mut site = Backed::with(DISK, FOLDER);
    let id = site.post_and_back_up();
    site.lose_host();
    // Opening a FIFO blocks, so the restore hangs after it has written the first shard.
    let (shard, saved) = (site.path("backups/tested/shard-001"), site.path("saved"));
    fs::rename(&shard, &saved).unwrap();
    fs::create_dir(&shard).unwrap();
    for object in fs::read_dir(&saved).unwrap() {
        let fifo = shard.join(object.unwrap().file_name());
        assert!(Command::new("mkfifo").arg(fifo).status().unwrap().success());
    }
    site.serve();
    site.node.until("half restored", || {
        fs::read_dir(site.path("data/shard-001")).is_ok_and(|files| files.count() > 1)
    });
    site.kill();
    site.serve();
    site.node.until("the directory is locked", || {
        let pid = fs::read_to_string(site.path("data/lock")).unwrap();
        pid.trim() == site.node.child.id().to_string()
    });
    site.node.stop();

    fs::remove_dir_all(&shard).unwrap();
    fs::write(&shard, "not a directory").unwrap();
    site.serve();
    site.until_logged("backup_store_unavailable");
    for (method, path, status) in [
        ("GET", "/health", 200),
        ("GET", "/ready", 503),
        ("POST", "/webhooks/app", 503),
    ] {
        assert_eq!(
            site.node.call(site.node.ingest, method, path, None).0,
            status
        );
    }
    assert!(!site.path("data/store.json").exists());
    // One atomic step: a restore that finds the directory absent reports damage.
    std::os::unix::fs::symlink(&saved, site.path("link")).unwrap();
    fs::rename(site.path("link"), &shard).unwrap();
    site.until_backed_up();
    assert!(site.has(&id));
    assert_eq!(site.restore_record()["detail"]["skipped"], json!([]));
}

#[test]
fn host_lost_during_its_first_backup_is_replaced_by_a_node_that_takes_backups() {
    let mut site = Backed::with(DISK, FOLDER);
    site.lose_host();
    fs::remove_file(site.path("backups/tested/manifests/0000000001.manifest")).unwrap();
    site.serve();
    site.until_backed_up();
    let id = site.post_and_back_up();
    site.lose_host();
    let restored = site.output(&["restore"]);
    assert!(
        restored.contains("taken at 2") && restored.contains("1 hooks"),
        "{restored}"
    );
    site.serve();
    site.until_ready();
    assert!(site.has(&id));
}

#[test]
fn rolled_back_store_never_replaces_its_newer_backup_and_an_emptied_one_restores_it() {
    let mut site = Backed::with(DISK, FOLDER);
    site.node.stop();
    let (data, snapshot) = (site.path("data"), site.path("snapshot"));
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&data, &snapshot])
            .status()
            .unwrap()
            .success()
    );
    site.serve();
    site.until_ready();
    (0..10).for_each(|_| drop(site.node.post("app", &json!({}))));
    let id = site.post_and_back_up();
    site.lose_host();
    fs::rename(snapshot, data).unwrap();
    site.serve();
    site.until_logged("backup_ahead");
    // Raises the LSN of both shards past the backup.
    (0..120).for_each(|_| drop(site.node.post("app", &json!({}))));
    site.node.stop();
    site.serve();
    site.until_ready();
    site.refused(&["backup", "now"]);
    site.lose_host();
    site.serve();
    site.until_backed_up();
    assert!(site.has(&id));
}
