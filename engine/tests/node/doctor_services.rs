//! The checks of `doctor` that write to stores, compare the log with the backup, and look up streams.

mod with_minio;
mod with_nats;

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::harness::*;
use crate::reload::edit;

const BACKUP: &str =
    "enabled: true, interval_ms: 1h, max_age_ms: 2h, signing_key: a-key-of-some-length";

/// Runs `doctor` and compares the result and a part of the detail of some checks.
#[track_caller]
fn expect_checks(node: &Node, expected: &[(&str, &str, &str)]) {
    let mut doctor = binary();
    doctor.args(["doctor", "--json", "--config", "ankusa.yml"]);
    let output = doctor.current_dir(node.dir.path()).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for (name, result, detail) in expected {
        let mut checks = report["checks"].as_array().unwrap().iter();
        let check = checks.find(|check| check["name"] == *name);
        let check = check.unwrap_or_else(|| panic!("no check {name} in {report}"));
        let has_detail = check["detail"].as_str().unwrap().contains(detail);
        assert!(check["result"] == *result && has_detail, "{check}");
    }
}

fn has_test_file(dir: &Path) -> bool {
    let mut names = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    names.any(|name| name.to_string_lossy().starts_with(".doctor"))
}

#[test]
fn directories_are_tested_without_creating_one_or_leaving_a_file() {
    let settings = format!(
        "wal: {{ segment_bytes: 2 MiB }}\narchive: {{ store: {{ type: local, root: archive }} }}\n\
         backup: {{ {BACKUP}, store: {{ type: local, root: one }}, secondary: {{ type: local, root: two }} }}\n"
    );
    let node = Node::start_as(free_port(), &[], &settings, "");
    node.ask(&["backup", "now"]);
    let dir = node.dir.path();
    fs::write(dir.join("a-file"), "").unwrap();
    edit(&node, "root: two", "root: a-file");
    expect_checks(
        &node,
        &[
            ("backup.store writes", "ok", "one accepts writes"),
            ("backup.secondary writes", "failed", "cannot write"),
            ("archive.store writes", "ok", "not in use yet"),
        ],
    );
    assert!(!has_test_file(dir) && !has_test_file(&dir.join("one/tested")));
    assert!(!dir.join("archive").exists());
    node.post("app", &json!({}));
    node.ask(&["backup", "now"]);
}
