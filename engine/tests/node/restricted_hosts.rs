//! The node and its commands on hosts that refuse io_uring, locked memory or CPU pinning.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use ankusa_harness::backend::{IO_URING_CALLS, backend_of, host_backend, refuse_calls};
use ankusa_harness::process;
use serde_json::json;

use crate::harness::*;

const SINK: &str = "/v1/tenants/default/sources/app/sinks/out";
const SETTING: &str = "ANKUSA_NODE_IO_BACKEND";

fn refusing(calls: &[libc::c_long], errno: i32) -> Command {
    let mut command = binary();
    refuse_calls(&mut command, calls, errno);
    command
}

fn without_io_uring() -> Command {
    refusing(&IO_URING_CALLS, libc::EPERM)
}

fn forcing(backend: &str) -> Command {
    let mut command = binary();
    command.env(SETTING, backend);
    command
}

fn with_little_locked_memory() -> Command {
    let mut command = Command::new("sh");
    command.args([
        "-c",
        r#"ulimit -l 64 && exec "$0" "$@""#,
        env!("CARGO_BIN_EXE_ankusa"),
    ]);
    command
}

/// Kills the node, and starts it with `command` and an empty log.
fn restart(node: &mut Node, mut command: Command) {
    let _ = process::kill(&mut node.child);
    let log = fs::File::create(node.dir.path().join("log")).unwrap();
    command
        .args(["serve", "--config", "ankusa.yml"])
        .current_dir(node.dir.path());
    node.child = command.stderr(log).spawn().unwrap();
    node.until_logged("listening");
    node.until_ready();
}

/// Runs a command in the node's directory, checks its exit code, and returns all of its output.
fn run(node: &Node, command: &mut Command, args: &[&str], code: i32) -> String {
    command.args(args).args(["--config", "ankusa.yml"]);
    let output = command.current_dir(node.dir.path()).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {text}");
    text
}

fn pause(node: &Node, is_paused: bool) {
    assert_eq!(
        node.order("PATCH", SINK, &json!({ "paused": is_paused })).0,
        200
    );
}

fn until_delivered(node: &Node, sink: &Sink, ids: &BTreeSet<String>) {
    node.until("every hook is delivered", || {
        BTreeSet::from_iter(sink.ids()) == *ids
    });
}

#[test]
fn a_store_moves_between_the_back_ends_and_each_is_named() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    pause(&node, true);
    let mut ids = BTreeSet::new();
    for (command, backend) in [
        (without_io_uring(), "epoll"),
        (binary(), host_backend()),
        (refusing(&IO_URING_CALLS, libc::ENOSYS), "epoll"),
        (refusing(&[libc::SYS_io_uring_enter], libc::EACCES), "epoll"),
        (forcing(host_backend()), host_backend()),
        (
            refusing(&[libc::SYS_io_uring_register], libc::EOPNOTSUPP),
            "epoll",
        ),
        (with_little_locked_memory(), "epoll"),
        (forcing("epoll"), "epoll"),
    ] {
        restart(&mut node, command);
        assert_eq!(backend_of(&node.child), Some(backend));
        assert!(node.log().contains(&format!("I/O back end: {backend}")));
        assert_eq!(node.get("/v1/status").1["io_backend"], backend);
        assert_eq!(
            node.metric(&format!("ankusa_io_backend{{backend=\"{backend}\"}}")),
            1.0
        );
        assert_eq!(node.metric("ankusa_io_backend"), 1.0);
        for _ in 0..4 {
            ids.insert(node.post("app", &json!({ "n": ids.len() })));
        }
    }
    assert!(run(&node, &mut binary(), &["status"], 0).contains(" epoll"));
    pause(&node, false);
    until_delivered(&node, &sink, &ids);
    node.stop();
}

#[test]
fn forced_io_uring_does_not_fall_back() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    node.stop();
    for args in [&["serve"][..], &["doctor"], &["wal", "bench"]] {
        let text = run(&node, without_io_uring().env(SETTING, "io_uring"), args, 1);
        assert!(
            text.contains("kernel.io_uring_disabled") && text.contains("Set it to auto"),
            "{text}"
        );
    }
}

#[test]
fn wal_bench_has_the_io_path_of_the_node() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    for command in [binary, without_io_uring] {
        restart(&mut node, command());
        let path = match backend_of(&node.child) {
            Some("epoll") => "disk threads",
            _ if node.log().contains("uses its own io_uring") => "the core's own io_uring",
            _ => "glommio's io_uring",
        };
        node.stop();
        let text = run(
            &node,
            &mut command(),
            &["wal", "bench", "--seconds", "1"],
            0,
        );
        assert!(text.contains(&format!("I/O path: {path}\n")), "{text}");
    }
}

#[test]
fn the_offline_commands_recover_a_lost_host_without_io_uring() {
    let settings = "wal: { type: dual, segment_bytes: 16MiB }
intake: { type: bucket, node_id: lost }
backup: { enabled: true, max_age_ms: 1h, store: { type: local, root: ./bucket }, signing_key: 0123456789abcdef0123456789abcdef }
";
    let sink = Sink::start(200);
    let mut node = Node::start_as(sink.address, &[], settings, "");
    pause(&node, true);
    // A clean stop takes a backup. The hooks are then only in the log.
    node.stop();
    restart(&mut node, without_io_uring());
    let ids = (0..10)
        .map(|n| node.post("app", &json!({ "n": n })))
        .collect();
    node.lose_disk();

    run(&node, &mut without_io_uring(), &["restore"], 0);
    run(&node, &mut without_io_uring(), &["recover"], 0);
    for args in [&["doctor"][..], &["wal", "bench", "--seconds", "1"]] {
        let text = run(&node, &mut without_io_uring(), args, 0);
        assert!(text.contains("I/O back end: epoll"), "{text}");
    }
    restart(&mut node, without_io_uring());
    pause(&node, false);
    until_delivered(&node, &sink, &ids);
}

#[test]
fn refused_pinning_is_one_warning() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let mut ids = BTreeSet::new();
    let unpinned = || refusing(&[libc::SYS_sched_setaffinity], libc::EPERM);
    for backend in ["auto", "epoll"] {
        let mut command = unpinned();
        command.env(SETTING, backend);
        restart(&mut node, command);
        ids.insert(node.post("app", &json!({ "n": ids.len() })));
        until_delivered(&node, &sink, &ids);
        assert_eq!(
            node.log()
                .lines()
                .filter(|line| line.contains("to CPUs"))
                .count(),
            1
        );
    }
    assert!(run(&node, &mut unpinned(), &["doctor"], 0).contains("not pinned"));
}

#[test]
fn a_host_without_either_back_end_gets_a_message() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    node.stop();
    for call in [
        libc::SYS_epoll_create1,
        libc::SYS_timerfd_settime,
        libc::SYS_eventfd2,
    ] {
        let mut command = refusing(&[libc::SYS_io_uring_setup, call], libc::EPERM);
        let text = run(&node, &mut command, &["serve"], 1);
        assert!(text.contains("cannot start the executor"), "{text}");
    }
}
