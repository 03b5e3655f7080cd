//! The system calls of a core per hook, counted by strace, on its own ring and without it.
//!
//! This is the best case: hooks follow each other without a pause, the ring's clock is slowed to make up for
//! strace and the debug build, and the best of eight rounds counts. A hook on an idle core takes more calls.

use std::io::Write;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use ankusa_harness::http::{Connection, Server};

use crate::harness::*;

/// Per hook: alone, and on 128 connections.
const CALLS_MAX: [f64; 2] = [10.0, 0.5];
const TIMEOUT: Duration = Duration::from_secs(60);

fn calls_per_hook(env: (&str, &str), logged: &str) -> [f64; 2] {
    let (delivered, deliveries) = mpsc::channel();
    let consumer = Server::start(Connection::KeepAlive, move |_| {
        delivered.send(()).map_or(500, |()| 200)
    });
    let consumer = consumer.unwrap().address();
    let sink = format!("{{ type: http, url: 'http://{consumer}/', allow_unsigned: true }}");
    let source =
        format!("  pay: {{ verify: none, dedupe: {{ body: sha256 }}, sinks: [{sink}] }}\n");
    let settings = "node: { data_dir: ./data, cores: 1 }\nwal: { segment_bytes: 16 MiB }\n";
    let node = Node::start_as(consumer, &[env], settings, &source);
    node.until_logged(logged);
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.child.id()))
        .unwrap()
        .flatten();
    // The threads that the core starts inherit its name, and are listed after it.
    let core = { threads }
        .find(|thread| read(thread.path().join("comm")).starts_with("core-0"))
        .unwrap();
    let mut number = 0;
    [(1, 100), (128, 4)].map(|(connections, rounds)| {
        let mut streams = Vec::from_iter((0..connections).map(|_| connect(node.ingest)));
        let mut round = || {
            for stream in &mut streams {
                number += 1;
                let request = format!("POST /webhooks/pay HTTP/1.1\r\nhost: node\r\ncontent-length: 1000\r\n\r\n{number:01000}");
                stream.write_all(request.as_bytes()).unwrap();
            }
            for stream in &mut streams {
                assert_eq!(read_answer(stream).unwrap().0, 201);
                deliveries.recv_timeout(TIMEOUT).unwrap();
            }
        };
        round();
        let (trace, mut strace) = (node.dir.path().join("trace"), Command::new("strace"));
        let mut strace = strace.args(["-q", "-o"]).arg(&trace).arg("-p").arg(core.file_name()).spawn().unwrap();
        node.until("strace", || !read(core.path().join("status")).contains("TracerPid:\t0\n"));
        // How many events share a call depends on the host's load, so the best round counts.
        let counts = (0..8).map(|_| {
            let before = read(trace.clone()).lines().count();
            (0..rounds / 4).for_each(|_| round());
            read(trace.clone()).lines().count() - before
        });
        let calls = counts.min().unwrap();
        ankusa_harness::process::stop(&mut strace, TIMEOUT).unwrap();
        calls as f64 / f64::from(connections * rounds / 4)
    })
}

#[test]
fn a_hook_needs_few_system_calls() {
    let ring = calls_per_hook(("ANKUSA_IO_RING", "slow_clock"), "uses its own io_uring");
    let glommio = calls_per_hook(("ANKUSA_IO_RING", "off"), "uses glommio for its I/O");
    println!("{ring:?} on the ring, {glommio:?} without it");
    for (at, limit) in CALLS_MAX.into_iter().enumerate() {
        assert!(0.0 < ring[at] && ring[at] <= limit && limit < glommio[at]);
    }
}
