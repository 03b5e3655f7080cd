//! Hooks that a replacement or a rescuer reads from the intake log, with another file than the lost node.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::*;
use crate::commands::expect;
use crate::reload::problem;

const OUT: &str = "{ name: out, ";
const QUARANTINING: &str = "  signed: { verify: { type: github, secret: sixteen-byte-key }, \
                            on_verify_failure: quarantine, sinks: [ { type: log } ] }\n";

pub(super) fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    let mut cp = std::process::Command::new("cp");
    assert!(cp.arg("-aT").args([from, to]).status().unwrap().success());
}

/// Node n-1 has a second sink. After its last backup it accepts three hooks, erases one of them, and is
/// lost. Then `successor` starts with a file that lacks that sink, and whose first sink matches no hook.
fn lose_host(sink: &Sink, successor: &str) -> (Dual, Vec<String>) {
    let mut dual = Dual::start(sink.address, MEMORY);
    let (text, dir) = (
        fs::read_to_string(dual.0.file()).unwrap(),
        dual.0.dir.path().to_owned(),
    );
    let audit = format!(
        "{{ name: audit, type: http, url: \"http://{}/\", allow_unsigned: true }}, {OUT}",
        sink.address
    );
    fs::write(dual.0.file(), text.replace(OUT, &audit)).unwrap();
    dual.0.reload();
    dual.0.ask(&["backup", "now"]);
    dual.kill();
    copy_dir(&dir.join("backup"), &dir.join("saved"));
    dual.restart();
    let mut ids: Vec<_> = ["a", "b", "c"].map(|key| dual.accepted(key)).into();
    dual.0.ask(&["hook", "erase", &ids.remove(1), "--yes"]);
    dual.kill();

    // The backups since then are discarded.
    copy_dir(
        &dir.join("backup/n-1/erasures"),
        &dir.join("saved/n-1/erasures"),
    );
    for lost in ["data", "backup"] {
        fs::remove_dir_all(dir.join(lost)).unwrap();
    }
    fs::rename(dir.join("saved"), dir.join("backup")).unwrap();
    let text = text.replace(OUT, &format!("{OUT}when: body.n == 7, "));
    let text = text + "    on_no_match: discard\n" + QUARANTINING;
    fs::write(dual.0.file(), text.replace("n-1", successor)).unwrap();
    sink.status.store(200, Ordering::SeqCst);
    sink.seen.lock().unwrap().clear();
    dual.restart();
    (dual, ids)
}

fn assert_each_sink_has(dual: &Dual, sink: &Sink, ids: &[String]) {
    let queue = || dual.0.get("/v1/status").1["queue"].clone();
    dual.0.until("the dead letters", || {
        queue()["dead"] == 2 && queue()["waiting"] == 0
    });
    let page = dual.0.get("/v1/dlq").1;
    let describe = |row: &Value| json!([row["id"], row["sink"], row["reason"]]).to_string();
    let dead: BTreeSet<_> = page["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(describe)
        .collect();
    let expected = ids
        .iter()
        .map(|id| json!([id, "audit", "sink_gone"]).to_string());
    assert_eq!(dead, expected.collect());
    let delivered: BTreeSet<_> = sink.ids().collect();
    assert_eq!(delivered, ids.iter().cloned().collect());
}

#[test]
fn a_replacement_serves_the_sinks_that_wanted_a_hook_unless_it_was_erased() {
    let sink = Sink::start(503);
    let (dual, ids) = lose_host(&sink, "n-1");
    assert_each_sink_has(&dual, &sink, &ids);
    expect(
        &dual.0,
        "check-config",
        0,
        &["no other node notices the loss"],
    );
}

#[test]
fn a_rescuer_serves_the_sinks_that_wanted_a_hook() {
    let sink = Sink::start(503);
    let (dual, ids) = lose_host(&sink, "n-2");
    expect(&dual.0, "node rescue n-1", 0, &[]);
    assert_each_sink_has(&dual, &sink, &ids);
    assert!(problem(&dual.0, "peer_rescue_warning").is_null());
}

#[test]
fn quarantined_requests_survive_a_host_loss_and_are_encrypted_in_the_log() {
    let mut dual = Dual::start(free_port(), MEMORY);
    let text = fs::read_to_string(dual.0.file()).unwrap() + QUARANTINING;
    fs::write(dual.0.file(), &text).unwrap();
    dual.0.reload();
    for (round, successor) in ["n-1", "n-1", "n-2"].into_iter().enumerate() {
        // Without a backup, a rescuer cannot know that the lost node's release logs such requests.
        if successor != "n-1" {
            expect(&dual.0, "backup now", 0, &[]);
        }
        for _ in 0..3 {
            let (path, body) = ("/webhooks/signed?token=a-credential", json!({}));
            assert_eq!(dual.0.call(dual.0.ingest, "POST", path, Some(&body)).0, 202);
        }
        dual.0.lose_disk();
        fs::write(dual.0.file(), text.replace("n-1", successor)).unwrap();
        dual.restart();
        if successor != "n-1" {
            expect(&dual.0, "node rescue n-1", 0, &[]);
        }
        dual.0.until("the quarantined requests", || {
            dual.0.get("/v1/status").1["queue"]["quarantined"] == 3 * (round + 1)
        });
        for code in [
            "quarantine_may_be_lost",
            "peer_quarantine_may_be_lost",
            "peer_rescue_warning",
        ] {
            assert_eq!(problem(&dual.0, code), Value::Null);
        }
    }
    dual.kill();
    let records = dual.in_the_log();
    assert_eq!(records.len(), 9);
    for (_, value) in records {
        assert!(!String::from_utf8_lossy(&value).contains("a-credential"));
    }
}

#[test]
fn a_request_that_the_log_refuses_gets_503_and_stays_in_quarantine() {
    let dual = Dual::start(free_port(), MEMORY);
    let text = fs::read_to_string(dual.0.file()).unwrap() + QUARANTINING;
    fs::write(dual.0.file(), &text).unwrap();
    dual.0.reload();
    dual.log_does("down", "no broker answers");
    let response = (dual.0).call(dual.0.ingest, "POST", "/webhooks/signed", Some(&json!({})));
    assert_eq!(response, (503, r#"{"error":"intake_unavailable"}"#.into()));
    dual.0.until_is("/v1/status", "/queue/quarantined", 1);
}
