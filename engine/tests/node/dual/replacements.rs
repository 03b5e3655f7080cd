//! A second process with one node ID, the stored configuration, and the rehearsal.

use std::process::Command;

use super::bucket::BUCKET;
use super::moves::{Move, OLD_KEY};
use super::site::run;
use super::*;
use crate::commands::expect;
use crate::reload::{edit, problem};

const RECORD: &str = "backup/n-1/configuration";
const AT_ONCE: &str = "wait_for_owner: false,";
/// Waiting is the default.
const WAITS: &str = "";
const SECRET: &str = "a-secret-of-the-provider";

impl Move {
    /// Starts another host with this node's ID and store, and the named parts of its directory.
    fn start_spare(&self, copied: &[&str]) -> Dual {
        let sink = self.sink.address;
        Dual(Node::launch(sink, &[], |dir, ingest, admin| {
            let text = config(ingest, admin, sink, BUCKET).replace(AT_ONCE, WAITS);
            fs::write(dir.path().join("ankusa.yml"), text).unwrap();
            std::os::unix::fs::symlink(self.path("backup"), dir.path().join("backup")).unwrap();
            for name in copied {
                run(Command::new("cp")
                    .arg("-a")
                    .args([self.path(name), dir.path().join("data")]));
            }
        }))
    }

    /// Runs `rehearse --from`, which must leave no file behind and change none.
    fn rehearse(&self, store: &str, key: &str, code: i32, expected: &str) {
        let files = || {
            run(Command::new("find")
                .arg(self.path(""))
                .args(["-type", "f", "-printf", "%p %T@\n"]))
        };
        let before = files();
        let mut command = binary();
        command
            .args(["rehearse", "--from", store])
            .current_dir(self.path(""));
        let output = command
            .env("SIGNING_KEY", key)
            .env("TMPDIR", self.path(""))
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{text}"
        );
        assert_eq!(files(), before);
    }

    /// A node that can store its configuration.
    fn with_key_file() -> Move {
        let site = Move::with_bucket(AT_ONCE, WAITS);
        fs::write(site.path("key"), OLD_KEY).unwrap();
        edit(
            site.node(),
            OLD_KEY,
            &format!("'${{file:{}}}'", site.path("key").display()),
        );
        site
    }

    fn until_outdated(&self) -> String {
        self.node().until_some("the differences", || {
            problem(self.node(), "configuration_outdated")["message"]
                .as_str()
                .map(String::from)
        })
    }
}

#[test]
fn an_empty_or_outdated_spare_waits_and_one_command_moves_the_id_with_the_hooks_of_both() {
    for copied in [&[][..], &["snapshot"]] {
        let mut site = Move::with_bucket(AT_ONCE, WAITS);
        site.take_snapshot();
        site.ack_and_back_up();
        let mut spare = site.start_spare(copied);
        spare.0.until_logged("owner_running");
        if copied.is_empty() {
            site.node().until("the owner's warning", || {
                !problem(site.node(), "replacement_waiting").is_null()
            });
        }
        site.ack();
        expect(site.node(), "take-over", 1, &["already accepts hooks"]);

        spare.run_command(&["take-over"]);
        spare.until_ready();
        site.until_unready_with("ankusa take-over");
        let id = spare.0.post("app", &json!(site.acked));
        site.acked += 1;
        spare.0.until("a trimmed log", || {
            spare.run_command(&["backup", "now"]);
            site.log_object("backup", &id).is_none()
        });
        spare.ack(site.acked..site.acked + 3);
        site.acked += 3;
        spare.kill();

        site.dual.0.stop();
        let message = site.refused_start("intake_superseded");
        site.follow(&message, "take-over");
        site.open_sink();
        site.dual.restart();
        site.assert_nothing_is_lost();
        expect(site.node(), "backup now", 0, &[]);
    }
}

#[test]
fn a_node_that_a_copy_has_superseded_does_not_take_its_id_back_by_a_restart() {
    let mut site = Move::with_bucket(AT_ONCE, WAITS);
    site.take_snapshot();
    site.dual.run_command(&["backup", "now"]);
    fs::write(site.path("snapshot/take-over"), "").unwrap();
    let mut copy = site.start_spare(&["snapshot"]);
    site.node().until_logged("asked the other node");
    copy.0.stop();
    site.dual.0.stop();
    site.refused_start("intake_superseded");
}

#[test]
fn an_outdated_file_is_reported_and_deletes_nothing_until_the_operator_keeps_it() {
    let archive =
        "archive: { retention_days: 7, store: { type: local, root: ./archive } }\nsources:\n";
    let mut site = Move::with_bucket("sources:\n", archive);
    site.node().until_logged("recorded configuration 1");
    let outdated = fs::read(site.node().file()).unwrap();
    edit(site.node(), "retention_days: 7", "retention_days: 0");
    edit(site.node(), "X-Id", "X-Other");
    edit(
        site.node(),
        "sinks: [ ",
        "sinks: [ { name: second, type: log }, ",
    );
    site.restart();
    site.node().until_logged("recorded configuration 2");
    let record = fs::read(site.path(RECORD)).unwrap();
    site.lose_host();
    let old_object = site.path(&format!(
        "archive/date=2020-01-01/hour=00/1577836800000-1577836800000-n-1-{:064}.ndjson.zst",
        0
    ));
    fs::create_dir_all(old_object.parent().unwrap()).unwrap();
    fs::write(&old_object, "").unwrap();

    fs::write(site.node().file(), outdated).unwrap();
    expect(site.node(), "rehearse", 1, &["sink app/second is missing"]);
    site.dual.restart();
    let differences =
        "archive.retention_days is 7 instead of 0; sink app/second is missing; source app differs.";
    assert!(site.until_outdated().contains(differences));
    site.restart();
    assert!(site.until_outdated().contains(differences));
    assert!(old_object.exists() && fs::read(site.path(RECORD)).unwrap() == record);

    expect(site.node(), "config keep", 0, &[]);
    assert!(problem(site.node(), "configuration_outdated").is_null());
    site.node()
        .until("the shorter retention", || !old_object.exists());
}

#[test]
fn a_rehearsal_needs_only_the_store_and_the_key_and_names_bad_input() {
    let mut site = Move::with_bucket("", "");
    let reference = |site: &Move, name: &str, text: &str| {
        fs::write(site.path(name), text).unwrap();
        format!("'${{file:{}}}'", site.path(name).display())
    };
    site.node().until_logged("recorded configuration 1");
    expect(
        site.node(),
        "config push",
        1,
        &["nothing was changed", "backup.signing_key"],
    );
    site.dual.0.stop();
    site.rehearse("backup", OLD_KEY, 1, "ankusa config push");

    let key = reference(&site, "key", OLD_KEY);
    edit(site.node(), OLD_KEY, &key);
    let source = format!(
        "sources:\n  code: {{ provider: github, secret: {}, sinks: [{{ type: log }}] }}\n",
        reference(&site, "secret", SECRET)
    );
    edit(site.node(), "sources:\n", &source);
    site.dual.restart();
    expect(site.node(), "config push", 0, &["can unlock them"]);
    site.ack_and_back_up();
    site.dual.kill();
    fs::remove_file(site.path("secret")).unwrap();
    site.rehearse(
        "backup",
        OLD_KEY,
        0,
        "would recover 10 hooks: 5 from backup",
    );
    site.rehearse(
        "backup",
        "another-key-of-some-length",
        1,
        "the signing key is wrong",
    );
    site.rehearse("other", OLD_KEY, 1, "Check the bucket and the prefix");
    let record = fs::read_to_string(site.path(RECORD)).unwrap();
    assert!(!record.contains(SECRET));
    for (from, to, cause) in [
        ("\n\"", "\n\"A", "it was modified"),
        ("fleet 1", "fleet 2", "needs a newer release"),
    ] {
        fs::write(site.path(RECORD), record.replace(from, to)).unwrap();
        site.rehearse("backup", OLD_KEY, 1, cause);
    }

    fs::write(site.path(RECORD), &record).unwrap();
    reference(&site, "secret", SECRET);
    let new_key = reference(&site, "new-key", "another-key-of-some-length");
    edit(site.node(), &key, &format!("[{new_key}, {key}]"));
    site.dual.restart();
    site.node().until("the new key", || {
        fs::read_to_string(site.path(RECORD)).unwrap() != record
    });
    site.dual.kill();
    site.rehearse("backup", OLD_KEY, 1, "the signing key is wrong");
    site.rehearse(
        "backup",
        "another-key-of-some-length",
        1,
        "SIGNING_KEY_2 is not set",
    );
}

#[test]
fn a_rehearsal_needs_the_tls_files_of_other_directories_and_has_those_of_variables() {
    let mut site = Move::with_key_file();
    site.dual.0.stop();
    let signed = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let [cert, key] = ["certbot/cert.pem", "key.pem"].map(|name| site.path(name));
    fs::create_dir(site.path("certbot")).unwrap();
    fs::write(&cert, signed.cert.pem()).unwrap();
    fs::write(&key, signed.signing_key.serialize_pem()).unwrap();
    let pull = format!(
        "pull: {{ port: {}, tls: {{ cert: {cert:?} }} }}\nsources:\n",
        free_port().port()
    );
    edit(site.node(), "sources:\n", &pull);
    site.dual
        .0
        .start_again(&[("ANKUSA_PULL_TLS_KEY", key.to_str().unwrap())]);
    fs::write(site.path("env"), format!("ANKUSA_PULL_TLS_KEY={key:?}")).unwrap();
    let named = "certbot/cert.pem is not stored";
    expect(site.node(), "config push --env-file env", 0, &[named]);
    site.dual.0.stop();
    fs::remove_file(key).unwrap();
    site.rehearse("backup", OLD_KEY, 0, named);
    fs::remove_file(cert).unwrap();
    site.rehearse(
        "backup",
        OLD_KEY,
        1,
        "would not start on this host: pull.tls",
    );
}

#[test]
fn an_interrupted_rehearsal_leaves_no_directory() {
    let dir = tempfile::tempdir().unwrap();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let yaml = format!(
        "backup: {{ enabled: true, signing_key: {OLD_KEY}, store: {{ type: s3, s3: {{ bucket: hooks, region: r, endpoint: 'http://{}', access_key_id: a, secret_access_key: b }} }} }}",
        silent.local_addr().unwrap()
    );
    fs::write(dir.path().join("a.yml"), yaml).unwrap();
    let mut child = binary()
        .args(["rehearse", "-c", "a.yml"])
        .current_dir(&dir)
        .env("TMPDIR", dir.path())
        .spawn()
        .unwrap();
    let entries = || fs::read_dir(&dir).unwrap().count();
    while entries() == 1 {
        assert!(child.try_wait().unwrap().is_none());
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    run(Command::new("kill").args(["-INT", &child.id().to_string()]));
    assert_eq!((child.wait().unwrap().code(), entries()), (None, 1));
}

#[test]
fn a_pull_names_and_keeps_what_it_discards_and_leaves_a_reference_to_another_directory() {
    let mut site = Move::with_key_file();
    let outside = tempfile::NamedTempFile::new().unwrap();
    fs::write(&outside, SECRET).unwrap();
    let source = format!(
        "sources:\n  code: {{ provider: github, secret: '${{file:{}}}', sinks: [{{ type: log }}] }}\n",
        outside.path().display()
    );
    edit(site.node(), "sources:\n", &source);
    expect(site.node(), "config push", 0, &[]);
    let pushed = fs::read_to_string(site.node().file()).unwrap();
    site.dual.0.stop();
    fs::remove_dir_all(site.path("data")).unwrap();
    edit(site.node(), "X-Id", "X-Old");
    site.dual.restart();
    site.until_outdated();

    fs::write(site.path("env"), "STRIPE_SECRET=whsec_only-for-a-test").unwrap();
    expect(
        site.node(),
        "source add pay --provider stripe --env-file env",
        0,
        &["would discard this change"],
    );
    let edited = fs::read(site.node().file()).unwrap();
    expect(
        site.node(),
        "config pull",
        0,
        &[
            "removes sources.pay, an edit of this host",
            "removes the file pay.secret",
            "now get 404",
        ],
    );
    assert_eq!(fs::read_to_string(site.node().file()).unwrap(), pushed);
    let copy = fs::read_dir(site.path("before-pull"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    assert_eq!(fs::read(copy.join("ankusa.yml")).unwrap(), edited);
    assert!(copy.join("pay.secret").exists() && !site.path("pay.secret").exists());
    site.node().until("the end of the warning", || {
        problem(site.node(), "configuration_outdated").is_null()
    });
}

#[test]
fn a_pull_changes_the_file_of_a_node_that_cannot_finish_its_start() {
    let mut site = Move::with_key_file();
    expect(site.node(), "config push", 0, &[]);
    let pushed = fs::read_to_string(site.node().file()).unwrap();
    site.dual.0.stop();
    edit(site.node(), "X-Id", "X-Old");
    fs::rename(site.path("backup/intake=log"), site.path("unmounted")).unwrap();
    site.dual.0.child = Dual::spawn(&site.dual.0.dir);
    site.node().until_logged("is mounted");
    expect(site.node(), "config pull", 0, &["Restart the node."]);
    assert_eq!(fs::read_to_string(site.node().file()).unwrap(), pushed);
}

#[test]
fn a_late_start_after_take_over_is_told_to_repeat_it() {
    let mut site = Move::with_bucket(AT_ONCE, WAITS);
    site.ack_and_back_up();
    site.dual.0.stop();
    let mut spare = site.start_spare(&[]);
    spare.until_ready();
    // The trimming that follows this backup can overlap the command.
    spare.run_command(&["backup", "now"]);
    site.dual.run_command(&["take-over"]);
    let id = spare.0.post("app", &json!(site.acked));
    site.acked += 1;
    spare.0.until("a trimmed log", || {
        spare.run_command(&["backup", "now"]);
        site.log_object("backup", &id).is_none()
    });
    spare.kill();
    let message = site.refused_start("intake_truncated");
    site.follow(&message, "take-over");
    site.open_sink();
    site.dual.restart();
    site.assert_nothing_is_lost();
}
