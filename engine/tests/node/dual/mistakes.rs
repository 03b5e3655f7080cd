//! An operator's mistakes. Each test reaches a state, follows the node's advice, and checks that every
//! acknowledged hook arrives.

use std::process::Command;

use super::bucket::{BUCKET, assert_says};
use super::moves::Move;
use super::site::{bodies, run};
use super::*;
use crate::commands::expect;
use crate::reload::{edit, problem};

const MOVE_AWAY: &str = "move the data directory away";

impl Move {
    /// A node with the file of `init --dual`, its ports, and the source of these tests.
    fn from_init() -> Move {
        let sink = Sink::start(503);
        let dual = Dual::start_in(&sink, BUCKET, 1, |dir| {
            let path = dir.join("ankusa.yml");
            let own = fs::read_to_string(&path).unwrap();
            fs::remove_file(&path).unwrap();
            fs::create_dir(dir.join("store")).unwrap();
            let line = format!(
                "init --provider stripe --dual store --node-id n-1 --to http://{}/",
                sink.address
            );
            run(binary().args(line.split(' ')).current_dir(dir));
            // Each lost host would take 15 seconds. The tests of the stores keep that wait.
            let written = fs::read_to_string(&path).unwrap().replace(
                "  enabled: true\n",
                "  enabled: true\n  wait_for_owner: false\n",
            );
            let is_port = |line: &&str| line.starts_with("http:") || line.starts_with("admin:");
            let is_setting = |line: &&str| !line.starts_with("sources:");
            let settings = written
                .lines()
                .take_while(is_setting)
                .filter(|line| !is_port(line));
            let lines = settings
                .chain(own.lines().filter(is_port))
                .chain(own.lines().skip_while(is_setting));
            fs::write(path, Vec::from_iter(lines).join("\n") + "\n").unwrap();
        });
        dual.run_command(&["backup", "now"]);
        Move {
            dual,
            sink,
            acked: 0,
        }
    }

    fn in_disk_mode() -> Move {
        let mut site = Move::with_bucket("type: dual", "type: disk");
        site.ack_and_back_up();
        site
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    /// The message of a start that fails.
    fn failed_start(&self) -> String {
        expect(self.node(), "serve", 1, &[])
    }

    /// Starts a node that stays unready, stops it, and returns its message.
    pub(super) fn refused_start(&mut self, code: &str) -> String {
        self.dual.0.child = Dual::spawn(&self.dual.0.dir);
        self.until_unready_with(code);
        let message = self.node().get("/ready").1["intake_reason"].to_string();
        self.dual.0.stop();
        message
    }

    /// Runs the first command in `message` that starts with these words.
    pub(super) fn follow(&self, message: &str, words: &str) -> String {
        let mut commands = message
            .split('`')
            .filter_map(|text| text.strip_prefix("ankusa "));
        let command = commands.find(|command| command.starts_with(words));
        let command = command.unwrap_or_else(|| panic!("no `{words}` in {message}"));
        run(binary().args(command.split(' ')).current_dir(self.path("")))
    }

    /// Lets the sink confirm. Call it while no node runs.
    pub(super) fn open_sink(&self) {
        self.sink.seen.lock().unwrap().clear();
        self.sink.status.store(200, Ordering::SeqCst);
    }

    fn drain(&self) {
        self.node().until("an empty queue", || {
            self.node()
                .order("PATCH", SINK, &json!({ "retry_now": true }));
            self.node().get("/v1/status").1["queue"]["waiting"] == 0
        });
    }

    /// Starts the node with the variables that `message` names.
    fn start_as_advised(&mut self, message: &str) {
        let variables = message
            .split(' ')
            .filter(|word| word.starts_with("ANKUSA_"));
        let variables = Vec::from_iter(variables.filter_map(|word| word.split_once('=')));
        assert!(!variables.is_empty(), "{message}");
        self.dual.0.child = self.node().run_again_with(&variables);
        self.dual.until_ready();
    }

    fn drain_and_restore(&mut self, message: &str) {
        assert_says(message, MOVE_AWAY);
        self.drain();
        self.dual.0.stop();
        self.rename("data", "moved");
        self.dual.restart();
    }

    #[track_caller]
    pub(super) fn assert_nothing_is_lost(&self) {
        self.drain();
        let mut delivered = bodies(&self.sink);
        delivered.dedup();
        assert_eq!(delivered, Vec::from_iter(0..self.acked));
    }

    pub(super) fn take_snapshot(&mut self) {
        self.dual.0.stop();
        run(Command::new("cp")
            .arg("-a")
            .args(["data", "snapshot"].map(|name| self.path(name))));
        self.dual.restart();
    }

    /// Takes backups until the log in `store` no longer has the hook.
    fn trim_past(&self, store: &str, id: &str) {
        self.node().until("a trimmed log", || {
            self.dual.run_command(&["backup", "now"]);
            self.log_object(store, id).is_none()
        });
    }

    pub(super) fn log_object(&self, store: &str, id: &str) -> Option<std::path::PathBuf> {
        let files = fs::read_dir(self.path(store).join("intake=log/n-1/records")).unwrap();
        let mut paths = files.flatten().map(|file| file.path());
        paths.find(|path| find_hook(&fs::read(path).unwrap_or_default(), id).is_some())
    }

    fn enable_quarantine(&self) {
        let source = "  signed: { verify: { type: github, secret: sixteen-byte-key }, on_verify_failure: quarantine, sinks: [{ type: log }] }\n";
        edit(self.node(), "sources:\n", &format!("sources:\n{source}"));
        self.node().reload();
    }

    fn ack_one(&mut self) -> String {
        self.acked += 1;
        self.node().post("app", &json!(self.acked - 1))
    }

    /// Damages a hook in the WAL, and returns its shard.
    fn damage(&self, id: &str) -> u16 {
        let has_hook = |shard: &u16| {
            let path = self.path(&format!("data/shard-00{shard}/slot-0000.wal"));
            let mut bytes = fs::read(&path).unwrap();
            let Some(at) = find_hook(&bytes, id) else {
                return false;
            };
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            true
        };
        (0..2).find(has_hook).unwrap()
    }
}

fn find_hook(bytes: &[u8], id: &str) -> Option<usize> {
    let id = ankusa_wal::HookId::parse(id).unwrap().0;
    bytes.windows(id.len()).position(|window| window == id)
}

#[test]
#[ignore = "slow: second tier"]
fn a_replacement_with_another_id_names_the_hooks_in_a_backup_or_only_in_a_log() {
    for known_from in ["backup", "bucket", "broker"] {
        let mut site = Move::from_init();
        if known_from != "backup" {
            site.lose_host();
            site.rename("store/backups/n-1", "old-backups");
            site.rename("store/backups/intake=log/n-1", "old-log");
            // The prefix looks empty, and cannot be created.
            std::os::unix::fs::symlink("missing/missing", site.path("store/backups/n-1")).unwrap();
            if known_from == "broker" {
                edit(site.node(), "type: bucket", "type: memory");
                site.refused_start("cannot register the new node ID");
                site.rename("store/backups/n-1", "link");
                fs::create_dir(site.path("store/backups/n-1")).unwrap();
                site.rename("link", "store/backups/n-1/manifests");
            }
            site.dual.restart();
        }
        site.ack();
        site.lose_host();
        edit(site.node(), "\"n-1\"", "\"n-2\"");
        site.open_sink();
        site.dual.restart();
        let message = site.node().until_some("the problem", || {
            let found = problem(site.node(), "peer_hooks_stranded");
            found["next_step"].as_str().map(String::from)
        });
        expect(site.node(), "report", 0, &["ankusa node rescue n-1"]);
        expect(site.node(), "report --check", 75, &[]);
        site.follow(&message, "node rescue");
        site.assert_nothing_is_lost();
        site.restart();
        expect(site.node(), "report --check", 0, &["Every accepted hook"]);
        // The report of a fleet also needs the counts of the rescued node.
        edit(
            site.node(),
            "\nsources:",
            "\nfleet: { shared: true }\nsources:",
        );
        site.restart();
        site.node()
            .until_is("/v1/report?scope=fleet", "/verdict", "delivered");
    }
}

#[test]
#[ignore = "slow: second tier"]
fn a_changed_id_is_refused_with_steps_that_keep_the_hooks() {
    let mut site = Move::with_bucket("", "");
    site.ack_and_back_up();
    site.dual.kill();
    edit(site.node(), "n-1", "n-2");
    let message = site.failed_start();
    assert_says(&message, MOVE_AWAY);
    site.rename("data", "moved");
    site.open_sink();
    site.dual.restart();
    site.follow(&message, "node rescue");
    site.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow: second tier"]
fn a_replacement_that_ran_before_the_mount_keeps_the_hooks_of_both_stores() {
    let mut site = Move::with_bucket("", "");
    site.ack_and_back_up();
    site.lose_host();
    site.rename("backup", "volume");
    site.dual.restart();
    site.ack_and_back_up();
    site.dual.0.stop();
    site.rename("backup", "below-the-mount");
    site.rename("volume", "backup");
    let message = site.refused_start("intake_superseded");
    site.open_sink();
    site.start_as_advised(&message);
    site.drain_and_restore(&message);
    site.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow: second tier"]
fn an_outdated_copy_loses_nothing_whether_it_is_superseded_or_behind_the_log() {
    for code in ["intake_superseded", "intake_truncated"] {
        let mut site = Move::with_bucket("", "");
        site.ack();
        site.take_snapshot();
        if code == "intake_superseded" {
            site.replace_host();
        }
        let id = site.ack_one();
        site.trim_past("backup", &id);
        site.ack();
        site.lose_host();
        site.rename("snapshot", "data");
        let message = site.refused_start(code);
        if code == "intake_truncated" {
            assert_says(&message, "data directory away and");
            site.rename("data", "moved");
            site.follow(&message, "restore");
        } else {
            site.follow(&message, "take-over");
        }
        site.open_sink();
        site.dual.restart();
        site.assert_nothing_is_lost();
    }
}

#[test]
#[ignore = "slow: second tier"]
fn recover_takes_damaged_hooks_from_the_backup_and_waits_for_it() {
    for (loses_file, quarantined) in [(false, 8), (true, 8), (true, 0)] {
        let mut site = Move::from_init();
        site.enable_quarantine();
        for _ in 0..quarantined {
            let response = site.node().call(
                site.node().ingest,
                "POST",
                "/webhooks/signed",
                Some(&json!({})),
            );
            assert_eq!(response.0, 202);
        }
        let id = site.ack_one();
        site.trim_past("store/backups", &id);
        site.ack();
        site.dual.kill();
        let shard = site.damage(&id);
        if loses_file {
            site.rename(&format!("data/shard-00{shard}/slot-0000.wal"), "lost");
        }
        let message = expect(site.node(), "wal verify", 1, &[]);
        site.rename("store/backups/n-1", "unavailable");
        fs::write(site.path("store/backups/n-1"), "").unwrap();
        expect(site.node(), "recover", 1, &["The backups may hold"]);
        fs::remove_file(site.path("store/backups/n-1")).unwrap();
        site.rename("unavailable", "store/backups/n-1");
        let output = site.follow(&message, "recover");
        assert!(
            output.contains("recovered from backup") && !output.contains("LOST"),
            "{output}"
        );
        site.open_sink();
        site.dual.restart();
        site.assert_nothing_is_lost();
        assert_eq!(site.node().get("/v1/quarantine").1["total"], quarantined);
        assert!(problem(site.node(), "hooks_may_be_lost").is_null());
        if quarantined == 0 {
            let report = site.node().ask(&["report", "--check"]);
            assert_eq!(report["requests"]["accepted"], site.acked);
        }
    }
}

#[test]
#[ignore = "slow: second tier"]
fn a_repair_with_a_gap_in_the_log_fails_the_report() {
    let mut site = Move::from_init();
    let id = site.ack_one();
    site.ack();
    site.dual.kill();
    site.rename(
        &format!("data/shard-00{}/slot-0000.wal", site.damage(&id)),
        "lost",
    );
    fs::remove_file(site.log_object("store/backups", &id).unwrap()).unwrap();
    expect(site.node(), "recover", 0, &[]);
    site.dual.restart();
    expect(
        site.node(),
        "report --check",
        1,
        &["of any age may be lost"],
    );
}

#[test]
#[ignore = "slow: second tier"]
fn a_repair_in_disk_mode_is_followed_by_a_restore() {
    let mut site = Move::in_disk_mode();
    let id = site.ack_one();
    site.dual.0.stop();
    let shard = site.damage(&id);
    site.rename(&format!("data/shard-00{shard}/slot-0000.wal"), "lost");
    let command = format!("wal repair --shard {shard}");
    assert_says(site.failed_start(), &command);
    let message = expect(
        site.node(),
        &format!("{command} --yes-give-up-what-is-damaged"),
        0,
        &[],
    );
    site.open_sink();
    site.start_as_advised(&message);
    site.drain_and_restore(&message);
    site.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow: second tier"]
fn a_store_that_lacks_the_hooks_of_its_backups_fails_the_report_until_both_are_delivered() {
    for mistake in ["rollback", "lost shard", "other store"] {
        let mut site = Move::in_disk_mode();
        site.take_snapshot();
        (0..8).for_each(|_| site.ack());
        site.dual.0.stop();
        match mistake {
            "rollback" => {
                site.remove_data();
                site.rename("snapshot", "data");
            }
            "lost shard" => {
                site.rename("data/shard-001", "lost");
                let message = site.failed_start();
                let command = message
                    .split('`')
                    .find(|text| text.starts_with("mkdir"))
                    .unwrap();
                run(Command::new("sh")
                    .args(["-c", command])
                    .current_dir(site.path("")));
            }
            _ => {
                site.remove_data();
                site.start_as_advised("ANKUSA_BACKUP_ENABLED=false");
                site.ack();
                site.dual.0.stop();
            }
        }
        site.open_sink();
        site.dual.restart();
        expect(site.node(), "backup now", 1, &[]);
        site.ack();
        let message = expect(
            site.node(),
            "report --check",
            1,
            &["To keep the hooks of both"],
        );
        site.drain_and_restore(&message);
        site.assert_nothing_is_lost();
    }
}

#[test]
#[ignore = "slow: second tier"]
fn a_node_whose_prefix_a_mistaken_replacement_took_keeps_the_hooks_of_both() {
    let mut site = Move::in_disk_mode();
    site.dual.kill();
    site.rename("data", "first");
    site.dual.restart();
    site.ack();
    site.dual.0.stop();
    site.remove_data();
    site.rename("first", "data");
    site.open_sink();
    site.dual.restart();
    site.ack();
    site.drain_and_restore(&expect(site.node(), "backup now", 1, &["prefix_shared"]));
    site.assert_nothing_is_lost();
    expect(site.node(), "backup now", 0, &[]);
}

#[test]
#[ignore = "slow: second tier"]
fn an_extra_shard_is_kept_unless_it_belongs_to_another_store() {
    let mut site = Move::with_bucket("cores: 2", "cores: 1");
    edit(site.node(), "cores: 1", "cores: 2");
    edit(site.node(), "type: dual", "type: disk");
    site.take_snapshot();
    (0..4).for_each(|_| site.ack());
    site.dual.kill();
    site.rename("snapshot/store.json", "data/store.json");
    assert_says(
        site.failed_start(),
        "If store.json.copy lists more, copy it",
    );
    fs::copy(
        site.path("data/store.json.copy"),
        site.path("data/store.json"),
    )
    .unwrap();
    site.rename("snapshot/shard-000", "data/shard-002");
    assert_says(site.failed_start(), "shard-002: this shard holds data");
    site.rename("data/shard-002", "moved");
    site.open_sink();
    site.dual.restart();
    site.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow: second tier"]
fn a_wal_is_delivered_before_the_node_runs_without_one() {
    let mut site = Move::in_disk_mode();
    site.dual.kill();
    edit(site.node(), "enabled: true", "enabled: false");
    edit(site.node(), "type: disk", "type: none");
    assert_says(
        site.failed_start(),
        "Deliver them under the previous wal.type, then set node.data_dir",
    );
    site.open_sink();
    site.start_as_advised("ANKUSA_WAL_TYPE=disk");
    site.drain();
    edit(site.node(), "./data", "./empty");
    site.restart();
    site.ack();
    assert_eq!(bodies(&site.sink), Vec::from_iter(0..site.acked));
}

#[test]
#[ignore = "slow: second tier"]
fn a_clean_stop_raises_no_alarm_unless_disk_mode_without_a_backup_follows() {
    let mut site = Move::with_bucket("", "");
    site.enable_quarantine();
    site.ack();
    site.dual.0.stop();
    site.remove_data();
    site.dual.restart();
    assert!(problem(site.node(), "quarantine_may_be_lost").is_null());
    site.dual.0.stop();
    std::os::unix::fs::symlink("missing/missing", site.path("backup/tested")).unwrap();
    site.start_as_advised("ANKUSA_WAL_TYPE=disk");
    site.ack();
    expect(site.node(), "backup now", 1, &[]);
    site.replace_host();
    expect(site.node(), "report --check", 1, &["resend all events"]);
}

#[test]
#[ignore = "slow: second tier"]
fn a_missing_store_file_is_restored_from_its_copy() {
    let mut site = Move::in_disk_mode();
    site.dual.kill();
    site.rename("data/store.json", "lost");
    let message = site.failed_start();
    let (_, paths) = message.split_once(": cp ").unwrap();
    run(Command::new("cp")
        .args(paths.split([' ', '"', '\n']).take(2))
        .current_dir(site.path("")));
    site.open_sink();
    site.dual.restart();
    site.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow: second tier"]
fn a_restore_over_a_store_asks_to_deliver_its_hooks_first() {
    let mut site = Move::in_disk_mode();
    site.dual.kill();
    expect(
        site.node(),
        "restore",
        1,
        &["Let the node deliver them, stop it, move"],
    );
    site.open_sink();
    site.dual.restart();
    site.drain();
    site.dual.0.stop();
    site.rename("data", "moved");
    expect(site.node(), "restore", 0, &[]);
    site.dual.restart();
    site.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow: second tier"]
fn only_the_loss_of_a_host_in_disk_mode_is_an_alarm_also_if_it_was_once_dual() {
    let mut site = Move::from_init();
    site.ack_and_back_up();
    expect(site.node(), "report --check", 75, &["10 waiting"]);
    site.lose_host();
    site.open_sink();
    site.dual.restart();
    site.assert_nothing_is_lost();
    assert_eq!(
        site.node().ask(&["report", "--check"])["requests"]["accepted"],
        10
    );

    edit(site.node(), "type: dual", "type: disk");
    site.restart();
    site.dual.0.stop();
    site.remove_data();
    site.dual.restart();
    assert_eq!(
        site.node().ask(&["report", "--check"])["findings"][0]["verdict"],
        "delivered"
    );
    assert!(problem(site.node(), "hooks_may_be_lost").is_null());

    site.ack_and_back_up();
    edit(site.node(), "type: disk", "type: dual");
    site.replace_host();
    assert!(problem(site.node(), "hooks_may_be_lost").is_object());
    expect(
        site.node(),
        "report --check",
        1,
        &["resend all events since"],
    );
    expect(site.node(), "report --check --since 3d --until 2d", 0, &[]);
}

#[test]
#[ignore = "slow: second tier"]
fn the_backups_from_before_a_change_of_mode_are_not_stranded_but_a_mismatch_fails_the_report() {
    let mut site = Move::in_disk_mode();
    site.dual.0.stop();
    edit(site.node(), "type: disk", "type: dual");
    site.open_sink();
    site.dual.restart();
    site.assert_nothing_is_lost();
    expect(site.node(), "report --check", 0, &[]);
    for body in ["100", "101"] {
        assert!(post(site.node().ingest, "same", body).0 < 300);
    }
    expect(site.node(), "report --check", 1, &["Not delivered: 1 dead"]);
}
