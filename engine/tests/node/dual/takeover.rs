//! Two live nodes with one node id, and other uses of an id's history.
//!
//! The old node is cut off from the backup store while both ack, which makes the overlap
//! independent of timing.

use std::path::Path;
use std::process::Command;

use ankusa_runtime::FlagFile;

use super::site::{bodies, run};
use super::*;

const INTAKE: &str = "type: memory, node_id: n-1, publish_timeout_ms: 10s";

/// Where the store of the second node comes from.
#[derive(Clone, Copy, PartialEq)]
enum Second {
    Restored,
    Cloned,
    New,
}

fn copy(from: &Dual, name: &str, to: &Path) {
    let from = from.0.dir.path().join(name);
    if from.exists() {
        run(Command::new("cp").arg("-a").args([&from, to]));
    }
}

/// Starts both nodes. The old one acks hooks 0-5 and delivers none; the second acks 6-11, and is paused.
fn overlap(sink: &Sink, intake: &str, second: Second) -> (Dual, Dual) {
    let mut old = Dual::start_in(&Sink::start(503), intake, 2, |_| {});
    old.0.stop();
    let new = Dual::start_in(sink, intake, 1, |dir| {
        copy(&old, "data.intake", dir);
        if second != Second::New {
            copy(&old, "backup", dir);
        }
        if second == Second::Cloned {
            copy(&old, "data", dir);
        }
    });
    old.restart();
    old.run_command(&["backup", "now"]);
    new.run_command(&["backup", "now"]);
    new.pause(true);
    old.ack(0..6);
    new.ack(6..12);
    (old, new)
}

/// Connects the old node to the backups of the second, and checks that it steps down.
fn supersede(old: &Dual, new: &Dual, cause: &str) {
    let backup = old.0.dir.path().join("backup");
    fs::remove_dir_all(&backup).unwrap();
    std::os::unix::fs::symlink(new.0.dir.path().join("backup"), backup).unwrap();
    until_superseded(old, cause);
    assert_eq!(old.0.get("/v1/report?source=none").1["verdict"], "pending");
    assert_eq!(old.post("late").0, 503);
    old.0
        .until("a note", || old.0.log().contains("asked the other node"));
}

fn until_superseded(node: &Dual, cause: &str) {
    let reason = format!("intake_superseded: {cause}");
    node.0.until(&reason, || {
        let (status, ready) = node.0.get("/ready");
        status == 503 && ready.to_string().contains(&reason) && node.0.log().contains(&reason)
    });
    assert_eq!(node.0.metric("ankusa_intake_superseded"), 1.0);
    // No hook of this source waits. A node that was superseded at its start has no report.
    assert_ne!(
        node.0.get("/v1/report?source=none").1["verdict"],
        "delivered"
    );
}

fn delivers_both(new: &mut Dual, sink: &Sink) {
    new.0.until_metric("ankusa_intake_adopted_total", 6.0);
    assert_eq!(new.0.metric("ankusa_intake_superseded"), 0.0);
    new.drain_and_stop();
    assert_eq!(bodies(sink), Vec::from_iter(0..12));
}

/// Two processes cannot share a memory log. The second node therefore restarts on the log of the
/// old one, where the old node's hooks are below its offset.
fn take_over(second: Second, cause: &str) -> (Dual, Dual) {
    let sink = Sink::start(200);
    let (mut old, mut new) = overlap(&sink, INTAKE, second);
    new.0.until("the offset", || new.view()["offset"] == 5);
    // A progress record would take its offset beyond the end of the other log.
    new.log_does("silent", "up");
    new.pause(false);
    new.drain_and_stop();
    fs::remove_file(new.0.dir.path().join("data.intake/control")).unwrap();
    supersede(&old, &new, cause);
    old.kill();
    copy(&old, "data.intake", new.0.dir.path());
    new.restart();
    new.0.until("the note is deleted", || {
        let mut files = fs::read_dir(new.0.dir.path().join("backup/n-1")).unwrap();
        !files.any(|file| {
            file.unwrap()
                .path()
                .to_string_lossy()
                .contains("superseded-")
        })
    });
    delivers_both(&mut new, &sink);
    (old, new)
}

#[test]
fn restored_node_supersedes_the_old_one_until_that_is_recovered() {
    let (mut old, new) = take_over(Second::Restored, "a store restored");
    assert!(
        new.replay_all()
            .starts_with("records=6 applied=0 present=6 ")
    );
    old.0.child = Dual::spawn(&old.0.dir);
    until_superseded(&old, "a store restored");
    old.kill();
    old.replay_all();
    old.restart();
    old.run_command(&["backup", "now"]);
}

#[test]
fn cloned_disk_supersedes_the_original() {
    take_over(Second::Cloned, "a copy");
}

#[test]
fn of_two_new_stores_the_owner_of_the_backups_survives() {
    take_over(Second::New, "a different store");
}

#[test]
fn new_node_skips_the_log_only_while_its_id_has_no_backups() {
    let mut old = Dual::start_in(&Sink::start(503), INTAKE, 1, |_| {});
    old.ack(0..3);
    old.kill();
    let (sink, intake) = (Sink::start(200), format!("{INTAKE}, new_node: true"));
    let mut node = Dual::start_in(&sink, &intake, 1, |dir| copy(&old, "data.intake", dir));
    node.run_command(&["backup", "now"]);
    node.pause(true);
    node.ack(3..6);
    node.0.lose_disk();
    node.restart();
    node.pause(false);
    node.drain_and_stop();
    assert_eq!(bodies(&sink), [3, 4, 5]);
}

/// Leaves the flag of `init --join` in a new data directory.
fn flag_as_new(dir: &Path) {
    fs::create_dir_all(dir.join("data")).unwrap();
    FlagFile::NewNode.set(&dir.join("data")).unwrap();
}

const CHECKS_PARTITION: &str = "for hooks from before it joined";

#[test]
fn a_joining_node_starts_without_a_search_and_still_delivers_the_hooks_of_a_forgotten_id() {
    let mut old = Dual::start_in(&Sink::start(503), INTAKE, 2, |_| {});
    old.ack(0..6);
    old.kill();
    let sink = Sink::start(200);
    let mut node = Dual::start_in(&sink, INTAKE, 1, |dir| {
        copy(&old, "data.intake", dir);
        flag_as_new(dir);
    });
    node.ack(6..12);
    node.0.until_metric("ankusa_intake_adopted_total", 6.0);
    node.drain_and_stop();
    assert_eq!(bodies(&sink), Vec::from_iter(0..12));
    let log = node.0.log();
    for part in ["recovered: records=0 ", CHECKS_PARTITION] {
        assert!(log.contains(part), "{part}: {log}");
    }
}

#[test]
fn a_joining_node_leaves_nothing_that_keeps_its_replacement_from_searching() {
    let sink = Sink::start(503);
    let mut node = Dual::start_in(&sink, INTAKE, 1, flag_as_new);
    node.ack(0..3);
    node.0
        .until("the check", || node.0.log().contains(CHECKS_PARTITION));
    node.kill();
    assert!(!node.0.log().contains("another node"), "{}", node.0.log());
    let dir = node.0.dir.path().to_owned();
    assert!(!FlagFile::NewNode.is_set(&dir.join("data")));

    sink.seen.lock().unwrap().clear();
    sink.status.store(200, Ordering::SeqCst);
    fs::remove_dir_all(dir.join("data")).unwrap();
    fs::remove_dir_all(dir.join("backup")).unwrap();
    node.restart();
    node.drain_and_stop();
    assert_eq!(bodies(&sink), [0, 1, 2]);
}

#[test]
fn the_flag_of_a_joining_node_is_ignored_if_its_id_has_backups() {
    let mut old = Dual::start_in(&Sink::start(503), INTAKE, 1, |_| {});
    old.run_command(&["backup", "now"]);
    old.ack(0..3);
    old.kill();
    let sink = Sink::start(200);
    let mut node = Dual::start_in(&sink, INTAKE, 1, |dir| {
        copy(&old, "data.intake", dir);
        copy(&old, "backup", dir);
        flag_as_new(dir);
    });
    node.drain_and_stop();
    assert_eq!(bodies(&sink), [0, 1, 2]);
    assert!(!node.0.log().contains("joins with a new ID"));
}

#[test]
fn recreated_log_triggers_a_backup_that_a_replacement_can_use() {
    let sink = Sink::start(200);
    let mut node = Dual::start_in(&sink, INTAKE, 1, |dir| {
        let file = dir.join("ankusa.yml");
        let text = fs::read_to_string(&file).unwrap();
        fs::write(
            file,
            text.replace("max_age_ms:", "interval_ms: 30m, max_age_ms:"),
        )
        .unwrap();
    });
    node.pause(true);
    node.ack(0..3);
    node.run_command(&["backup", "now"]);
    let dir = node.0.dir.path().to_owned();
    let identity = || {
        fs::read_to_string(dir.join("data.intake/identity"))
            .unwrap()
            .lines()
            .nth(1)
            .unwrap()
            .to_owned()
    };
    let before = identity();
    node.log_does("recreate 1", "up");
    node.0.until("another log", || identity() != before);
    node.0.until("a backup for the new log", || {
        let files = fs::read_dir(dir.join("backup/n-1/manifests")).unwrap();
        let mut files = files
            .map(|file| file.unwrap().path())
            .filter(|path| path.extension().is_some_and(|e| e == "manifest"));
        files.any(|path| fs::read_to_string(path).is_ok_and(|text| text.contains(&identity())))
    });
    node.ack(3..6);
    node.kill();
    fs::remove_dir_all(dir.join("data")).unwrap();
    node.restart();
    node.pause(false);
    node.drain_and_stop();
    assert_eq!(bodies(&sink), Vec::from_iter(0..6));
}

mod with_nats {
    use ankusa_harness::nats::Cluster;

    use super::*;

    #[test]
    #[ignore = "needs nats-server"]
    fn survivor_delivers_the_hooks_of_the_other_node_without_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(dir.path(), 3, "max_payload: 10000000").unwrap();
        cluster.create_stream("default").unwrap();
        let url = cluster.urls().join(",");
        for (node, second, cause) in [
            ("a", Second::Restored, "a store restored"),
            ("b", Second::New, "a different store"),
        ] {
            let intake = format!(
                "type: jetstream, node_id: {node}, jetstream: {{ url: '{url}', stream: default }}"
            );
            let sink = Sink::start(200);
            let (old, mut new) = overlap(&sink, &intake, second);
            new.pause(false);
            // A restored node finds the hooks without a note from the old one.
            if second == Second::New {
                supersede(&old, &new, cause);
            }
            delivers_both(&mut new, &sink);
        }
    }
}
