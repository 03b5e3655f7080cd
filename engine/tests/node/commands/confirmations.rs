//! A command that counts and then asks acts on the hooks that it has counted.

use std::io::{Read, Write};
use std::process::Stdio;
use std::sync::atomic::Ordering::SeqCst;

use serde_json::json;

use super::*;

/// Runs a command on a terminal, calls `meanwhile` when it first asks, and confirms each question.
pub(super) fn confirm(node: &Node, line: &str, meanwhile: impl FnOnce()) -> String {
    let program = binary().get_program().to_string_lossy().into_owned();
    let mut child = std::process::Command::new("script")
        .args(["-qec", &format!("'{program}' {line}"), "/dev/null"])
        .current_dir(node.dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let (mut text, mut meanwhile) = (Vec::new(), Some(meanwhile));
    for byte in std::io::BufReader::new(output).bytes() {
        text.push(byte.unwrap());
        if text.ends_with(b"[y/N] ") {
            meanwhile.take().into_iter().for_each(|change| change());
            input.write_all(b"y\n").unwrap();
        }
    }
    let text = String::from_utf8(text).unwrap();
    assert!(child.wait().unwrap().success(), "{text}");
    assert!(meanwhile.is_none(), "the command did not ask: {text}");
    text
}

fn pause(node: &Node, is_paused: bool) {
    let verb = if is_paused { "pause" } else { "resume" };
    expect(
        node,
        &format!("sink {verb} --source app --sink out"),
        0,
        &[],
    );
}

fn until_dead(node: &Node, count: u64) {
    node.until_is("/v1/status", "/queue/dead", count);
}

#[test]
fn a_purge_and_a_replay_leave_the_dead_letters_that_came_during_the_question() {
    for (line, question) in [
        ("dlq purge --all", "Permanently delete 1 dead letter"),
        ("replay start --wait", "Resend 1 dead letter"),
    ] {
        let sink = Sink::start(422);
        let node = Node::start(sink.address);
        node.post("app", &json!(1));
        until_dead(&node, 1);
        pause(&node, true);
        // This hook is older than the question, and its dead letter is newer.
        node.post("app", &json!(2));
        let text = confirm(&node, line, || {
            pause(&node, false);
            node.post("app", &json!(3));
            until_dead(&node, 3);
            sink.status.store(200, SeqCst);
        });
        assert!(text.contains(question), "{text}");
        assert_eq!(node.get("/v1/dlq").1["total"], 2, "{text}");
    }
}

#[test]
fn a_resend_asks_again_if_more_hooks_match() {
    let sink = Sink::start(200);
    let node = Node::start_as(sink.address, &[], super::events::SETTINGS, "");
    until_state(&node, &node.post("app", &json!(1)), "delivered");
    pause(&node, true);
    let waiting = node.post("app", &json!(2));
    let text = confirm(&node, "hook resend --source app --wait", || {
        pause(&node, false);
        until_state(&node, &waiting, "delivered");
        until_state(&node, &node.post("app", &json!(3)), "delivered");
    });
    for question in ["Resend 1 hook", "Resend 2 hooks"] {
        assert!(text.contains(question), "{text}");
    }
    assert_eq!(node.get("/v1/replays").1["items"][0]["moved"], 2);
}
