//! Moving a node to another signing key, backup store or topic, with a host loss at each step.

use super::*;
use crate::commands::expect;
use crate::reload::{edit, problem};

pub(super) const OLD_KEY: &str = "a-key-of-some-length";
pub(super) const OLD_STORE: &str = "store: { type: local, root: ./backup }";
const OLD_TOPIC: &str = "topic: old-topic, memory: { dir: ./old-topic }";
const NEW_TOPIC: &str = "topic: new-topic, memory: { dir: ./new-topic }";

/// A node whose sink is down, and the number of hooks that it has acknowledged.
pub(super) struct Move {
    pub(super) dual: Dual,
    pub(super) sink: Sink,
    pub(super) acked: u32,
}

impl Move {
    fn start() -> Move {
        let sink = Sink::start(503);
        let dual = Dual::start_in(&sink, &format!("{MEMORY}, {OLD_TOPIC}"), 2, |_| {});
        let mut site = Move {
            dual,
            sink,
            acked: 0,
        };
        site.ack_and_back_up();
        site
    }

    pub(super) fn node(&self) -> &Node {
        &self.dual.0
    }

    pub(super) fn ack(&mut self) {
        self.dual.ack(self.acked..self.acked + 5);
        self.acked += 5;
    }

    /// Leaves some hooks in a backup, and some only in the log.
    pub(super) fn ack_and_back_up(&mut self) {
        self.ack();
        self.dual.run_command(&["backup", "now"]);
        self.ack();
    }

    pub(super) fn restart(&mut self) {
        self.dual.0.stop();
        self.dual.restart();
    }

    pub(super) fn remove_data(&self) {
        fs::remove_dir_all(self.node().dir.path().join("data")).unwrap();
    }

    pub(super) fn lose_host(&mut self) {
        self.dual.kill();
        self.remove_data();
    }

    pub(super) fn replace_host(&mut self) {
        self.lose_host();
        self.dual.restart();
    }

    /// Opens a log of the stopped node. A new one gets this many partitions.
    fn log(&self, dir: &str, partitions: u32) -> MemoryLog {
        let options = MemoryOptions {
            dir: self.node().dir.path().join(dir),
            partitions,
            sync: true,
            retention_bytes: None,
        };
        MemoryLog::open(options).unwrap()
    }

    /// Starts the node, and returns the reason for which it stays unready.
    fn refusal(&mut self) -> String {
        self.dual.0.child = Dual::spawn(&self.dual.0.dir);
        let reason = self.node().until_some("a refusal", || {
            let ready = self.node().get("/ready").1;
            let reason = ready["intake_reason"].as_str()?;
            reason.starts_with("intake_").then(|| reason.to_owned())
        });
        let risk = self.node().get("/v1/status").1["at_risk"].to_string();
        assert!(risk.contains("gap") && !risk.contains("Nothing"), "{risk}");
        self.dual.0.stop();
        let log = self.node().log();
        assert!(log.lines().last().unwrap().contains("may be too low"));
        reason
    }

    pub(super) fn assert_all_delivered(self) {
        // The node is retrying. The lock keeps a successful attempt from being cleared with the failed ones.
        let mut seen = self.sink.seen.lock().unwrap();
        self.sink.status.store(200, Ordering::SeqCst);
        seen.clear();
        drop(seen);
        self.assert_nothing_is_lost();
    }
}

/// The result and detail of the doctor's checks with this name.
pub(super) fn doctor(node: &Node, name: &str) -> String {
    let report = crate::commands::json_of(node, "doctor");
    let checks = report["checks"].as_array().unwrap().iter();
    let named = checks.filter(|check| check["name"] == name);
    named.map(Value::to_string).collect()
}

#[test]
fn a_new_signing_key_survives_a_host_loss_at_each_step() {
    let mut site = Move::start();
    let both = format!("[a-new-key-of-some-length, {OLD_KEY}]");
    edit(site.node(), OLD_KEY, &both);
    site.node().reload();
    assert_eq!(
        problem(site.node(), "restart_needed")["severity"],
        "warning"
    );
    site.ack_and_back_up();
    site.replace_host();
    site.node().until_logged("restored backup");
    assert!(doctor(site.node(), "backup.signing_key").contains("key 2 is still needed"));
    site.dual.run_command(&["backup", "verify"]);

    site.ack_and_back_up();
    site.replace_host();
    for _ in 0..3 {
        site.ack_and_back_up();
    }
    assert!(doctor(site.node(), "backup.signing_key").contains("key 2 is unused"));
    edit(site.node(), &both, "a-new-key-of-some-length");
    site.replace_host();
    assert!(!site.node().log().contains("invalid backup manifest"));
    site.assert_all_delivered();
}

#[test]
fn a_new_backup_store_survives_a_host_loss_at_each_step() {
    let mut site = Move::start();
    let new_store = OLD_STORE.replace("./backup", "./new");
    let both = format!("{new_store}, {}", OLD_STORE.replace("store", "secondary"));
    // The log is emptied up to each backup, so that only a backup has the earlier hooks.
    let lose_host_and_old_records = |site: &mut Move| {
        site.dual.0.stop();
        let (log, partition) = (site.log("old-topic", 8), partition_of("n-1", 8));
        let head = wait_for(log.bounds(partition)).unwrap().head;
        wait_for(log.drop_below(partition, head)).unwrap();
        drop(log);
        site.remove_data();
        site.dual.restart();
    };
    edit(site.node(), OLD_STORE, &both);
    site.node().reload();
    assert_eq!(
        problem(site.node(), "restart_needed")["severity"],
        "warning"
    );
    lose_host_and_old_records(&mut site);
    site.ack_and_back_up();
    site.replace_host();
    site.ack_and_back_up();
    edit(site.node(), &both, &new_store);
    site.node().reload();
    assert_eq!(
        problem(site.node(), "restart_needed")["severity"],
        "warning"
    );
    site.replace_host();
    fs::remove_dir_all(site.node().dir.path().join("backup")).unwrap();
    lose_host_and_old_records(&mut site);
    site.assert_all_delivered();
}

#[test]
fn a_host_lost_before_it_moved_to_a_new_topic_is_sent_to_the_old_one() {
    let mut site = Move::start();
    edit(site.node(), OLD_TOPIC, NEW_TOPIC);
    site.node().reload();
    expect(
        site.node(),
        "status",
        1,
        &["would miss hooks", "intake.topic"],
    );
    site.lose_host();
    let parts = [
        "`old-topic`",
        "`new-topic`",
        "configure that topic again",
        "another environment",
    ];
    let reason = site.refusal();
    assert!(parts.iter().all(|part| reason.contains(part)), "{reason}");
    expect(site.node(), "recover", 1, &parts);
    edit(site.node(), NEW_TOPIC, OLD_TOPIC);
    site.dual.restart();
    site.assert_all_delivered();
}

#[test]
fn a_new_topic_with_fewer_partitions_survives_a_host_loss_before_and_after_its_first_backup() {
    assert_ne!(partition_of("n-1", 8), 0);
    let mut site = Move::start();
    site.dual.0.stop();
    let [backups, copy] = ["backup", "at-the-stop"].map(|dir| site.node().dir.path().join(dir));
    site::run(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&backups, &copy]),
    );
    drop(site.log("new-topic", 1));
    edit(site.node(), OLD_TOPIC, NEW_TOPIC);
    site.dual.restart();
    site.ack();

    site.lose_host();
    fs::remove_dir_all(&backups).unwrap();
    fs::rename(&copy, &backups).unwrap();
    let reason = site.refusal();
    assert!(
        reason.contains("clean stop") && reason.contains("moving to `new-topic`"),
        "{reason}"
    );
    site.dual.run_command(&["recover", "--allow-gap"]);
    site.dual.restart();

    site.ack_and_back_up();
    site.replace_host();
    site.restart();
    site.assert_all_delivered();
}

#[test]
fn a_gap_after_a_clean_stop_is_told_apart_from_one_after_a_crash() {
    let mut site = Move::start();
    // Records of other nodes follow, and the retention removes them.
    let expire = |site: &Move| {
        let (log, partition) = (site.log("old-topic", 8), partition_of("n-1", 8));
        for _ in 0..3 {
            wait_for(log.append_raw(partition, Vec::new(), "other".into())).unwrap();
        }
        let head = wait_for(log.bounds(partition)).unwrap().head;
        wait_for(log.drop_below(partition, head)).unwrap();
    };
    site.dual.0.stop();
    site.remove_data();
    expire(&site);
    assert!(!doctor(site.node(), "restore").contains("another host"));
    let reason = site.refusal();
    assert!(
        reason.starts_with("intake_truncated") && reason.contains("clean stop"),
        "{reason}"
    );
    site.dual.run_command(&["recover", "--allow-gap"]);
    site.dual.restart();

    site.ack_and_back_up();
    site.lose_host();
    expire(&site);
    assert!(doctor(site.node(), "restore").contains("another host (node.name tested) made backup"));
    let reason = site.refusal();
    assert!(
        reason.starts_with("intake_truncated") && !reason.contains("clean stop"),
        "{reason}"
    );
}

#[test]
fn a_replacement_with_a_renamed_source_delivers_the_hooks_of_the_backup_and_of_the_log() {
    let mut site = Move::start();
    edit(site.node(), "  app:", "  renamed:");
    site.replace_host();
    site.node()
        .until_logged("source app is not in the configuration");
    site.node().until_is("/v1/status", "/queue/dead", 10);
    let replay = "replay start --source app --to-source renamed --wait";
    expect(
        site.node(),
        &format!("{replay} --json"),
        0,
        &[r#""moved": 10,"#],
    );
    site.dual.run_command(&["backup", "now"]);
    site.replace_host();
    edit(site.node(), "  renamed:", "  app:");
    site.node().reload();
    site.node().until_is("/v1/status", "/queue/dead", 10);
    let back = "replay start --source renamed --to-source app --wait";
    expect(
        site.node(),
        &format!("{back} --json"),
        0,
        &[r#""moved": 10,"#],
    );
    site.assert_all_delivered();
}
