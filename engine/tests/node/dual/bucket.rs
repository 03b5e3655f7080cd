//! `intake.type: bucket`, in a directory and on MinIO.

use std::path::PathBuf;
use std::process::Command;

use super::moves::{Move, OLD_KEY, OLD_STORE, doctor};
use super::site::run;
use super::*;
use crate::backups::minio::{Fault, Minio, Proxy, SECRET, s3};
use crate::reload::{edit, problem};

pub(super) const BUCKET: &str = "type: bucket, node_id: n-1, publish_timeout_ms: 10s";

#[track_caller]
pub(super) fn assert_says(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

impl Move {
    /// Starts a node after one replacement in its file.
    pub(super) fn with_bucket(from: &str, to: &str) -> Move {
        let sink = Sink::start(503);
        let dual = Dual::start_in(&sink, BUCKET, 2, |dir| {
            let file = dir.join("ankusa.yml");
            fs::write(&file, fs::read_to_string(&file).unwrap().replace(from, to)).unwrap();
        });
        Move {
            dual,
            sink,
            acked: 0,
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.node().dir.path().join(name)
    }

    pub(super) fn until_unready_with(&self, cause: &str) {
        self.node().until(cause, || {
            self.node().get("/ready").1["intake_reason"]
                .to_string()
                .contains(cause)
        });
    }

    fn assert_start_waits_with(&mut self, cause: &str) {
        self.dual.0.child = Dual::spawn(&self.dual.0.dir);
        self.until_unready_with(cause);
        self.dual.kill();
    }

    /// The next hook gets 503, and its retry after the repair is acknowledged.
    fn assert_refuses_until(&mut self, cause: &str, repair: impl FnOnce()) {
        let number = self.acked.to_string();
        assert_eq!(post(self.node().ingest, &number, &number).0, 503);
        self.until_unready_with(cause);
        repair();
        self.node().until("an ack", || {
            post(self.node().ingest, &number, &number).0 < 300
        });
        self.acked += 1;
    }
}

#[test]
fn a_node_moves_from_disk_mode_to_a_directory_and_survives_its_faults() {
    let mut site = Move::with_bucket("type: dual", "type: disk");
    site.ack_and_back_up();
    edit(site.node(), "type: disk", "type: dual");
    site.restart();
    assert_says(
        problem(site.node(), "backups_on_data_disk"),
        "The intake log and",
    );
    assert_says(
        &site.node().get("/v1/status").1["promise"],
        "intake log in backup.store",
    );
    assert_says(
        doctor(site.node(), "intake log"),
        "supports conditional writes",
    );
    site.dual.run_command(&["backup", "now"]);

    let (log, away) = (site.path("backup/intake=log"), site.path("unmounted"));
    fs::rename(&log, &away).unwrap();
    site.assert_refuses_until("is mounted", || fs::rename(&away, &log).unwrap());
    site.dual.kill();
    fs::rename(&log, &away).unwrap();
    site.assert_start_waits_with("is mounted");
    fs::rename(&away, &log).unwrap();

    edit(site.node(), OLD_KEY, "another-key-of-some-length");
    site.assert_start_waits_with("not in backup.signing_key");
    edit(
        site.node(),
        "another-key-of-some-length",
        &format!("[another-key-of-some-length, {OLD_KEY}]"),
    );
    site.remove_data();
    site.dual.restart();
    site.assert_all_delivered();
}

#[test]
fn a_refusal_fails_the_strict_check_also_after_a_host_loss() {
    use crate::commands::expect;
    use crate::missed::STRICT;
    let mut site = Move::with_bucket("", "");
    site.sink
        .status
        .store(200, std::sync::atomic::Ordering::SeqCst);
    site.dual.run_command(&["backup", "now"]);
    expect(site.node(), STRICT, 0, &[]);
    let log = site.path("backup/intake=log");
    let away = site.path("unmounted");
    fs::rename(&log, &away).unwrap();
    site.assert_refuses_until("is mounted", || fs::rename(&away, &log).unwrap());
    site.node().until_is("/v1/report", "/verdict", "delivered");
    expect(
        site.node(),
        STRICT,
        1,
        &[
            "had passed verification",
            "Verified requests that it refused",
        ],
    );

    site.dual.kill();
    site.remove_data();
    site.dual.restart();
    let text = expect(site.node(), STRICT, 1, &["No record from"]);
    assert!(!text.contains("Down from"), "{text}");
}

/// The fixture is a store with an empty backup, and a trimmed log that has the hooks 0 to 2.
#[test]
fn a_stored_log_of_format_1_is_replayed_and_a_gap_in_it_needs_consent() {
    let (sink, fixture) = (
        Sink::start(503),
        concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/fixtures/bucket-log-1.tar.gz"
        ),
    );
    let dual = Dual::start_in(&sink, BUCKET, 1, |dir| {
        drop(run(Command::new("tar")
            .args(["xzf", fixture])
            .current_dir(dir)))
    });
    let mut site = Move {
        dual,
        sink,
        acked: 3,
    };
    site.dual.run_command(&["backup", "now"]);
    site.dual.ack(99..100);
    let newest = fs::read_dir(site.path("backup/intake=log/n-1/records"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .max();
    site.ack();
    site.lose_host();
    fs::write(newest.unwrap(), "damaged").unwrap();
    site.assert_start_waits_with("intake_truncated");
    assert_says(site.node().log(), "damaged or was modified");
    assert_says(
        site.dual.run_command(&["recover", "--allow-gap"]),
        "positions_lost=1",
    );
    site.dual.restart();
    site.assert_all_delivered();
}

#[test]
#[ignore = "needs minio"]
fn with_minio_each_fault_of_the_store_is_named_and_loses_nothing() {
    let minio = Minio::start();
    let proxy = Proxy::start(minio.address, Fault::None);
    let mut site = Move::with_bucket(OLD_STORE, &format!("store: {}", s3(proxy.address, "one")));
    site.ack_and_back_up();
    assert_says(
        &site.node().get("/v1/status").1["at_risk"],
        "Nothing, unless backup.store",
    );
    for fault in [Fault::LoseResponse, Fault::Reset] {
        proxy.set(fault);
        site.ack();
    }
    proxy.set(Fault::Throttle);
    site.assert_refuses_until("throttling", || proxy.set(Fault::None));
    site.dual.kill();

    proxy.set(Fault::Ignore("if-none-match"));
    site.assert_start_waits_with("ignores If-None-Match");
    assert_says(doctor(site.node(), "intake log"), "ignores If-None-Match");
    proxy.set(Fault::None);

    edit(site.node(), SECRET, "a-wrong-secret");
    site.assert_start_waits_with("rejected the credentials");
    edit(site.node(), "a-wrong-secret", SECRET);
    site.remove_data();
    site.dual.restart();
    site.assert_all_delivered();
}

#[test]
#[ignore = "needs the brokers of drills/kafka"]
fn with_kafka_a_node_moves_from_the_bucket_and_back() {
    let (script, topic) = (
        std::env::var("ANKUSA_KAFKA").unwrap(),
        format!("moves-{}", std::process::id()),
    );
    run(Command::new(&script).args(["topic", "create", &topic, "4"]));
    let kafka = format!("type: kafka, topic: {topic}, kafka: {{ brokers: ['127.0.0.1:19091'] }}");
    let mut site = Move::with_bucket("", "");
    site.ack_and_back_up();
    for (from, to) in [
        ("type: bucket", kafka.as_str()),
        (kafka.as_str(), "type: bucket"),
    ] {
        edit(site.node(), from, to);
        site.restart();
        site.ack_and_back_up();
        site.replace_host();
    }
    site.assert_all_delivered();
    run(Command::new(&script).args(["topic", "delete", &topic]));
}

#[test]
fn a_large_push_to_a_hand_written_source_survives_the_host() {
    use super::senders::{SECRET, send_signed};
    let sink = Sink::start(503);
    let settings = format!(
        "node: {{ data_dir: ./data, cores: 1 }}
wal: {{ type: dual, segment_bytes: 32 MiB }}
intake: {{ {BUCKET} }}
backup: {{ enabled: true, wait_for_owner: false, interval_ms: 1h, max_age_ms: 2h, signing_key: a-key-of-some-length, store: {{ type: local, root: ./backup }} }}\n"
    );
    let source = format!(
        "  code: {{ provider: github, secret: {SECRET}, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        sink.address
    );
    let mut node = Node::start_as(sink.address, &[], &settings, &source);
    node.ask(&["backup", "now"]);
    let push = json!({ "commits": "x".repeat(12_000_000) }).to_string();
    assert_eq!(send_signed(node.ingest, "code", 1, &push), 201);

    node.lose_disk();
    let sink_again = Sink::start(200);
    let [old, new] = [&sink, &sink_again].map(|sink| sink.address.to_string());
    edit(&node, &old, &new);
    node.start_again(&[]);
    let (_, body) = node.until_some("the push", || sink_again.seen.lock().unwrap().pop());
    assert!(body == push.as_bytes());
}
