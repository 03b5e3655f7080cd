//! Commands that are given no configuration file.

use std::fs::{self, File};
use std::process::Command;

use serde_json::json;

use crate::harness::*;

/// A command in the node's directory. The variables keep the try-out on the node's ports.
fn unnamed(node: &Node, name: &str) -> Command {
    let mut command = binary();
    command
        .arg(name)
        .current_dir(node.dir.path())
        .env_remove("ANKUSA_CONFIG");
    command.env("ANKUSA_HTTP_PORT", node.ingest.port().to_string());
    command.env("ANKUSA_ADMIN_PORT", node.admin.port().to_string());
    command
}

/// Runs `ankusa serve`. Returns true if the node became ready, and false if it refused the store.
fn serves(node: &mut Node) -> bool {
    let log = File::create(node.dir.path().join("log")).unwrap();
    node.child = unnamed(node, "serve").stderr(log).spawn().unwrap();
    let is_refused = || {
        node.log()
            .contains("the try-out configuration did not create")
    };
    node.until("ready or refused", || {
        is_refused() || node.get("/ready").0 == 200
    });
    if is_refused() {
        assert_eq!(node.child.wait().unwrap().code(), Some(1));
        return false;
    }
    true
}

#[test]
fn the_file_in_the_working_directory_is_read_unless_another_is_named() {
    let mut node = Node::start(Sink::start(200).address);
    node.stop();
    assert!(serves(&mut node));
    node.post("app", &json!({}));
    let mut print = unnamed(&node, "print-config");
    let printed = String::from_utf8(print.output().unwrap().stdout).unwrap();
    assert!(printed.contains("tested"), "{printed}");
    let named = print.env("ANKUSA_CONFIG", "missing.yml").output().unwrap();
    assert_eq!(named.status.code(), Some(78));
}

#[test]
fn the_tryout_opens_only_a_store_that_no_file_has_been_used_with() {
    let installed = std::path::Path::new(ankusa_config::DEFAULT_FILE);
    assert!(!installed.exists(), "this test would start {installed:?}");
    let mut node = Node::start(Sink::start(200).address);
    node.stop();
    let (file, elsewhere) = (node.file(), node.dir.path().join("other.yml"));
    fs::rename(&file, &elsewhere).unwrap();
    assert!(!serves(&mut node));
    for command in ["restore", "recover"] {
        let error = String::from_utf8(unnamed(&node, command).output().unwrap().stderr).unwrap();
        assert!(error.contains("did not create"), "{error}");
    }

    fs::remove_dir_all(node.dir.path().join("data")).unwrap();
    for _ in 0..2 {
        assert!(serves(&mut node));
        node.post("demo", &json!({}));
        node.stop();
    }

    fs::copy(&elsewhere, &file).unwrap();
    assert!(serves(&mut node));
    node.stop();
    fs::remove_file(&file).unwrap();
    assert!(!serves(&mut node));
}
