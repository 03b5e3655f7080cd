//! Restarts under traffic. The tests hold the socket in place of systemd.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::Command;
use std::thread;
use std::time::Duration;

use ankusa_harness::http::Message;
use ankusa_harness::process;

use crate::commands::expect;
use crate::harness::*;
use crate::port::{HOOK, exchange};

fn start_on(node: &mut Node, socket: &TcpListener, cores: &str) {
    let script = "LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=ingest exec \"$0\" serve 3<&0 <&2";
    let mut command = Command::new("sh");
    command
        .args(["-c", script, env!("CARGO_BIN_EXE_ankusa")])
        .current_dir(node.dir.path())
        .env("ANKUSA_NODE_CORES", cores);
    process::log_to(&mut command, &node.dir.path().join("log")).unwrap();
    command.stdin(OwnedFd::from(socket.try_clone().unwrap()));
    node.child = command.spawn().unwrap();
    node.until_ready();
}

/// Restarts the node on a socket that outlasts it.
fn keep_socket(node: &mut Node) -> TcpListener {
    node.stop();
    let socket = node.until_some("a free port", || TcpListener::bind(node.ingest).ok());
    start_on(node, &socket, "2");
    socket
}

#[test]
fn restarts_with_changing_cores_refuse_no_hook_on_new_or_reused_connections() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let address = node.ingest;
    let socket = keep_socket(&mut node);
    let restarts = thread::spawn(move || {
        for cores in ["1", "2", "2"] {
            node.stop();
            start_on(&mut node, &socket, cores);
        }
        node
    });
    let send = |reuses: bool| {
        let mut stream = connect(address);
        let mut sent = 0_usize;
        while !restarts.is_finished() {
            // A stop nearly always finds the connection open and idle.
            thread::sleep(Duration::from_millis(20));
            let (status, head, body) = exchange(&mut stream, HOOK);
            assert_eq!(status, 201, "{body}");
            sent += 1;
            if !reuses || head.contains("connection: close") {
                stream = connect(address);
            }
        }
        sent
    };
    let sent = thread::scope(|scope| {
        let reused = scope.spawn(|| send(true));
        send(false) + reused.join().unwrap()
    });
    let node = restarts.join().unwrap();
    node.until("all deliveries", || sink.seen.lock().unwrap().len() == sent);
    expect(&node, "report", 0, &["restarted, and requests waited"]);
}

#[test]
fn with_a_kept_socket_a_stopping_node_waits_while_a_pool_uses_its_connections() {
    let mut node = Node::start(Sink::start(200).address);
    let _socket = keep_socket(&mut node);
    let mut pool = [(); 20].map(|()| connect(node.ingest));
    for stream in &mut pool {
        assert_eq!(exchange(stream, HOOK).0, 201);
    }
    node.signal("-TERM");
    for mut stream in pool {
        thread::sleep(Duration::from_millis(250));
        assert_eq!(exchange(&mut stream, HOOK).0, 201);
    }
}

#[test]
fn with_a_kept_socket_a_lone_node_is_ready_until_its_last_response() {
    let mut node = Node::start(Sink::start(200).address);
    let _socket = keep_socket(&mut node);
    // The node waits for these before it stops accepting.
    let mut pool = [(); 4].map(|()| connect(node.ingest));
    for stream in &mut pool {
        assert_eq!(exchange(stream, "GET /ready").0, 200);
    }
    node.signal("-TERM");
    node.until("the stop", || {
        let (_, head, _) = exchange(&mut connect(node.ingest), "GET /ready");
        head.contains("connection: close")
    });
    thread::sleep(Duration::from_millis(100));
    let probes = [(); 6].map(|()| connect(node.ingest));
    thread::sleep(Duration::from_millis(50));
    drop(pool);
    for mut probe in probes {
        thread::sleep(Duration::from_millis(50));
        assert_eq!(exchange(&mut probe, "GET /ready").0, 200);
    }
}

#[test]
fn a_socket_with_another_address_is_closed() {
    let mut node = Node::start(Sink::start(200).address);
    node.stop();
    let old = free_port();
    start_on(&mut node, &TcpListener::bind(old).unwrap(), "2");
    assert_eq!(exchange(&mut connect(node.ingest), HOOK).0, 201);
    node.until("a refusal", || TcpStream::connect(old).is_err());
}

#[test]
fn with_a_kept_socket_a_stopping_node_accepts_hooks_and_starts_no_attempt() {
    let consumer = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut node = Node::start(consumer.local_addr().unwrap());
    let socket = keep_socket(&mut node);
    assert_eq!(exchange(&mut connect(node.ingest), HOOK).0, 201);
    let attempt = consumer.accept().unwrap();
    // Connections that are open together are on different cores.
    let mut streams = [(); 4].map(|()| connect(node.ingest));
    node.signal("-TERM");
    for stream in &mut streams {
        node.until_some("the stop", || {
            exchange(stream, "GET /ready")
                .1
                .contains("connection: close")
                .then_some(())
        });
    }
    for mut stream in [(); 4].map(|()| connect(node.ingest)) {
        assert_eq!(exchange(&mut stream, HOOK).0, 201);
    }
    // No other node would take the requests.
    assert_eq!(exchange(&mut connect(node.ingest), "GET /ready").0, 200);
    drop((attempt, streams, socket));
    assert!(node.child.wait().unwrap().success());
    consumer.set_nonblocking(true).unwrap();
    assert!(consumer.accept().is_err(), "an attempt has started");

    node.child = node.run_again();
    node.until_is("/v1/report", "/deliveries/waiting", 5);
    assert!(
        !node.get("/v1/report").1["missed"]
            .to_string()
            .contains("unready")
    );
    let file = node.dir.path().join("data/uptime.json");
    node.until("a saved start", || {
        std::fs::read_to_string(&file).unwrap().contains("crash")
    });
    node.kill();
    node.child = node.run_again();
    node.until("three periods", || {
        node.get("/v1/report").1["down"][2].is_object()
    });
    expect(
        &node,
        "report",
        0,
        &["node was stopped.", "node crashed.\n"],
    );
}

#[test]
fn without_a_kept_socket_a_stopping_node_delivers_what_it_accepts() {
    let consumer = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut node = Node::start(consumer.local_addr().unwrap());
    consumer.set_nonblocking(true).unwrap();
    let send = || {
        assert_eq!(exchange(&mut connect(node.ingest), HOOK).0, 201);
        let (mut attempt, _) = node.until_some("an attempt", || consumer.accept().ok());
        Message::read(&mut attempt).unwrap();
        attempt
    };
    let confirm = |mut attempt: TcpStream| {
        attempt
            .write_all(b"HTTP/1.1 204 X\r\nconnection: close\r\n\r\n")
            .unwrap();
    };
    let first = send();
    let mut pool = [(); 4].map(|()| connect(node.ingest));
    node.signal("-TERM");
    for stream in &mut pool {
        node.until_some("the shutdown on every core", || {
            let (_, head, _) = exchange(stream, "GET /health");
            head.contains("connection: close").then_some(())
        });
    }
    let _idle = connect(node.ingest);
    confirm(send());
    let last = send();
    confirm(first);
    node.until("a closed port", || TcpStream::connect(node.ingest).is_err());
    confirm(last);
    assert!(node.child.wait().unwrap().success());
    assert!(node.log().contains("no undelivered hooks remain"));
}

#[test]
fn a_stop_under_traffic_leaves_no_acknowledged_hook() {
    let sink = Sink::start(200);
    let mut node = Node::start(sink.address);
    let address = node.ingest;
    let _idle = connect(address);
    let post = move || {
        ankusa_harness::http::request(address, "POST", "/webhooks/app", "", WAIT_TIMEOUT).ok()
    };
    let sender = thread::spawn(move || {
        std::iter::from_fn(post)
            .filter(|(status, _)| *status == 201)
            .count()
    });
    node.until("some deliveries", || sink.ids().len() >= 20);
    node.stop();
    assert_eq!(sender.join().unwrap(), sink.ids().len());
}

/// An exit handler of a C library can make a thread that is still running abort the process.
#[test]
fn a_stop_runs_no_exit_handlers() {
    let mut node = Node::start(Sink::start(200).address);
    node.stop();
    node.start_again(&[("LD_DEBUG", "libs")]);
    node.stop();
    let log = node.log();
    assert!(log.contains("calling init:"), "{log}");
    assert!(!log.contains("calling fini:"), "{log}");
}

#[test]
fn another_working_directory_gets_no_store_while_one_is_beside_the_file() {
    let sink = Sink::start(503);
    let mut node = Node::start(sink.address);
    let id = node.post("app", &serde_json::json!({}));
    node.stop();
    let (home, file) = (node.dir.path().to_owned(), node.file());
    let other = home.join("other");
    std::fs::create_dir(&other).unwrap();
    let run_in_other = |line: &str| {
        let mut command = binary();
        command.args([line, "--config"]).arg(&file);
        command.current_dir(&other);
        command
    };
    for line in ["serve", "restore", "recover"] {
        let mut command = run_in_other(line);
        process::log_to(&mut command, &home.join(line)).unwrap();
        node.child = command.spawn().unwrap();
        let status = ankusa_harness::poll(WAIT_TIMEOUT, || node.child.try_wait().unwrap());
        let said = std::fs::read_to_string(home.join(line)).unwrap();
        assert_eq!(status.and_then(|own| own.code()), Some(1), "{said}");
        for dir in [&home, &other] {
            assert!(said.contains(dir.join("data").to_str().unwrap()), "{said}");
        }
        assert!(!other.join("data").exists());
    }
    node.start_again(&[]);
    assert_eq!(node.get(&format!("/v1/hooks/{id}")).0, 200);
    node.stop();

    // An absolute path creates a second store, and a store that exists opens by its relative path too.
    for dir in [other.join("data"), "./data".into()] {
        let mut command = run_in_other("serve");
        process::log_to(&mut command, &home.join("log")).unwrap();
        node.child = command.env("ANKUSA_NODE_DATA_DIR", dir).spawn().unwrap();
        node.until_ready();
        assert_eq!(node.get(&format!("/v1/hooks/{id}")).0, 404);
        node.stop();
    }
}
