//! The operator commands, run against a real node.

mod cancel;
mod config_text;
mod confirmations;
mod decisions;
mod events;
mod history;
pub(crate) mod init;
mod problems;
mod replays;
mod searches;
mod send;
mod source_edits;
mod sources;
mod sync_mode;
pub(crate) mod tenants;
mod tryout;

use std::process::Output;

use serde_json::Value;

use crate::harness::*;

/// Runs a command line, split at spaces, in the node's directory.
pub(crate) fn run(node: &Node, line: &str) -> Output {
    binary()
        .current_dir(node.dir.path())
        .args(line.split(' '))
        .args(["--config", "ankusa.yml"])
        .output()
        .unwrap()
}

/// The JSON output of a command, whatever its exit code; null if there is none.
pub(crate) fn json_of(node: &Node, line: &str) -> Value {
    serde_json::from_slice(&run(node, &format!("{line} --json")).stdout).unwrap_or_default()
}

/// Runs a command and checks its exit code and that its output contains `parts`.
#[track_caller]
pub(crate) fn expect(node: &Node, line: &str, code: i32, parts: &[&str]) -> String {
    let output = run(node, line);
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}\n{text}");
    for part in parts {
        assert!(text.contains(part), "{line}: no {part:?} in\n{text}");
    }
    text
}

fn until_state(node: &Node, id: &str, state: &str) {
    node.until(state, || {
        node.get(&format!("/v1/hooks/{id}/history")).1["state"] == state
    });
}

fn restart(node: &mut Node) {
    node.stop();
    node.start_again(&[]);
}
