//! Tests of the resources that clients and sinks can hold by connecting and then staying silent.

use std::cell::Cell;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;

use super::harness::*;

const QUIET: &str = "/v1/tenants/default/sources/quiet/sinks/out";

/// A sink that accepts every connection and never answers.
struct SilentSink {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
}

impl SilentSink {
    fn start() -> SilentSink {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let sink = SilentSink {
            address: listener.local_addr().unwrap(),
            connections: Arc::default(),
        };
        let connections = Arc::clone(&sink.connections);
        std::thread::spawn(move || {
            let mut held = Vec::new();
            for stream in listener.incoming() {
                held.push(stream.unwrap());
                connections.store(held.len(), Ordering::SeqCst);
            }
        });
        sink
    }

    /// The configuration of a source `quiet` that delivers to this sink.
    fn source(&self) -> String {
        format!(
            "\x20 quiet:\n\x20   verify: {{ type: none }}\n\x20   sinks: [ {{ name: out, type: http, url: \
             \"http://{}/\", allow_unsigned: true }} ]\n",
            self.address
        )
    }
}

/// Regression test: connections to one host were limited to 256 per core, below the configured limit. Further
/// hooks were read and postponed by a second, over and over, which kept the core busy.
#[test]
fn sink_that_never_answers_holds_what_it_may_and_the_others_get_theirs() {
    const ATTEMPTS: usize = 300;
    let (sink, silent) = (Sink::start(200), SilentSink::start());
    let env = [
        ("ANKUSA_NODE_CORES", "1"),
        ("ANKUSA_DISPATCH_CONCURRENCY", "300"),
        ("ANKUSA_DISPATCH_ATTEMPT_TIMEOUT_MS", "600000"),
    ];
    let node = Node::start_as(sink.address, &env, "", &silent.source());
    for _ in 0..ATTEMPTS + 10 {
        node.post("quiet", &json!({}));
    }
    node.until("as many attempts as it may have", || {
        silent.connections.load(Ordering::SeqCst) == ATTEMPTS
    });
    node.until("the others wait", || {
        let (_, view) = node.get(QUIET);
        view["in_flight"] == ATTEMPTS && view["waiting"] == 10
    });
    for _ in 0..20 {
        node.post("app", &json!({}));
    }
    node.until("the other sink has its hooks", || {
        sink.hits.load(Ordering::SeqCst) == 20
    });
}

/// Regression test: each shard has its own scheduler, so four shards on one core made four times the
/// permitted attempts.
#[test]
fn shards_of_one_core_share_what_one_sink_may_have() {
    const HOOKS: u64 = 64;
    let (sink, silent) = (Sink::start(200), SilentSink::start());
    let env = |cores| {
        [
            ("ANKUSA_NODE_CORES", cores),
            ("ANKUSA_DISPATCH_CONCURRENCY", "4"),
            ("ANKUSA_DISPATCH_ATTEMPT_TIMEOUT_MS", "600000"),
        ]
    };
    let mut node = Node::start_as(sink.address, &env("4"), "", &silent.source());
    for _ in 0..HOOKS {
        node.post("quiet", &json!({}));
    }
    // Kill the node, because a clean shutdown would wait for the attempts in flight.
    node.kill();
    node.child = node.run_again_with(&env("1"));
    let in_flight = Cell::new(0);
    node.until("all taken up", || {
        let (_, view) = node.get(QUIET);
        let count = |key: &str| view[key].as_u64().unwrap_or(0);
        in_flight.set(count("in_flight"));
        in_flight.get() >= 4 && count("waiting") + in_flight.get() == HOOKS
    });
    assert_eq!(in_flight.get(), 4);
}

/// A command for the node that runs under `ulimit` with these arguments.
fn under(ulimit: &str, command: &str, node: &Node) -> Command {
    let run = format!("ulimit {ulimit} && exec \"$0\" {command} --config \"$1\"");
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &run, env!("CARGO_BIN_EXE_ankusa")])
        .arg(node.file())
        .current_dir(node.dir.path());
    shell
}

/// Starts a node under `ulimit`, configured not to close silent connections.
fn node_under(sink: &Sink, ulimit: &str) -> Node {
    let mut node = Node::start(sink.address);
    node.stop();
    let log = std::fs::OpenOptions::new()
        .append(true)
        .open(node.dir.path().join("log"));
    node.child = under(ulimit, "serve", &node)
        .env("ANKUSA_HTTP_LIMITS_FIRST_BYTE_TIMEOUT_MS", "600000")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log.unwrap())
        .spawn()
        .unwrap();
    node.until_ready();
    node
}

fn silent_clients(node: &Node, count: usize) -> Vec<TcpStream> {
    // The test process may have a low limit too.
    ankusa_config::descriptors::raise();
    (0..count).map(|_| connect(node.ingest)).collect()
}

/// Many shells default to 1,024 open files, a tenth of the node's default connection limit.
#[test]
fn low_limit_on_files_that_may_be_raised_is_raised() {
    let sink = Sink::start(200);
    let mut node = node_under(&sink, "-S -n 200");
    let mut held = silent_clients(&node, 300);
    node.until("all are held", || {
        node.metric("ankusa_process_open_fds") > 300.0
    });
    node.post("app", &json!({}));
    assert_eq!(node.metric("ankusa_ingest_accept_failures_total"), 0.0);
    let half =
        "POST /webhooks/app HTTP/1.1\r\nhost: x\r\ncontent-length: 100000\r\n\r\n".to_string();
    held[0]
        .write_all((half + &"x".repeat(50_000)).as_bytes())
        .unwrap();
    node.until("half a body is held", || {
        node.metric("ankusa_ingest_body_bytes") >= 50_000.0
    });
    drop(held);
    node.stop();
}

/// Regression test: the WAL could not open a segment, so hooks got `store_full` although the disk had space.
#[test]
fn silent_clients_leave_the_log_and_the_sinks_the_files_they_need() {
    let sink = Sink::start(200);
    let mut node = node_under(&sink, "-n 500");
    const SAID: &str = "the open file limit is 500";
    node.until("the log line", || node.log().contains(SAID));
    let checked = under("-n 500", "check-config", &node).output().unwrap();
    assert!(String::from_utf8(checked.stdout).unwrap().contains(SAID));
    let held = silent_clients(&node, 600);
    for n in 0..20 {
        node.post("app", &json!({ "n": n }));
    }
    node.until("delivered", || sink.hits.load(Ordering::SeqCst) == 20);
    node.until("it is told", || {
        node.metric("ankusa_ingest_connections_evicted_total") > 0.0
    });
    drop(held);
    node.stop();
}
