//! The ingest port during startup and drain, with TLS, and behind proxies.

mod connects;

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::harness::*;

pub(crate) const HOOK: &str = "POST /webhooks/app";

/// Sends a request without a body. Returns the status, the lowercase head and the body.
pub(crate) fn exchange(stream: &mut TcpStream, request: &str) -> (u16, String, String) {
    let text = format!("{request} HTTP/1.1\r\nhost: a\r\n\r\n");
    stream.write_all(text.as_bytes()).unwrap();
    read_whole(stream).unwrap()
}

/// Runs a command whose arguments contain no spaces. Returns its output if it succeeds.
fn run(dir: &Path, line: &str) -> Option<String> {
    let mut words = line.split_whitespace();
    let done = Command::new(words.next().unwrap())
        .args(words)
        .current_dir(dir)
        .output()
        .expect(line);
    done.status
        .success()
        .then(|| String::from_utf8(done.stdout).unwrap())
}

fn stored_client(node: &Node, response: &str) -> String {
    let response: Value = serde_json::from_str(response).unwrap();
    let (_, hook) = node.get(&format!("/v1/hooks/{}", response["id"].as_str().unwrap()));
    hook["client"].as_str().unwrap().to_owned()
}

#[test]
fn the_port_answers_before_the_data_directory_is_open_and_resets_no_connection() {
    let mut node = Node::start(Sink::start(200).address);
    node.stop();
    // A FIFO in place of store.json blocks the main thread until the test writes to it.
    let data = node.dir.path().join("data");
    let (file, saved) = (data.join("store.json"), node.dir.path().join("saved"));
    fs::rename(&file, &saved).unwrap();
    run(&data, "mkfifo store.json").unwrap();
    node.child = node.run_again();
    node.until("alive", || {
        node.call(node.ingest, "GET", "/health", None).0 == 200
    });
    for (request, word) in [("GET /ready", "recovering"), (HOOK, "starting")] {
        let (status, head, body) = exchange(&mut connect(node.ingest), request);
        assert_eq!(status, 503);
        assert!(head.contains("retry-after: 1") && head.contains("connection: close"));
        assert!(body.contains(word), "{body}");
    }

    let mut fifo = fs::File::create(&file).unwrap();
    fs::rename(&saved, &file).unwrap();
    fifo.write_all(&fs::read(&file).unwrap()).unwrap();
    drop(fifo);
    // One connection is always open and unused, so one spans the hand-over.
    let next = std::cell::RefCell::new(connect(node.ingest));
    node.until("a hook is accepted", || {
        let status = exchange(&mut next.replace(connect(node.ingest)), HOOK).0;
        assert!(matches!(status, 201 | 503), "{status}");
        status == 201
    });
    // Two segments of 2 MiB for each of two shards.
    node.until("the threshold is exported", || {
        node.metric("ankusa_store_min_free_bytes") == f64::from(8 << 20)
    });
}

#[test]
fn a_draining_node_is_unready_and_accepts_hooks_until_the_second_signal() {
    let mut node = Node::start_with(
        Sink::start(200).address,
        &[("ANKUSA_NODE_DRAIN_MS", "600000")],
    );
    let mut kept = connect(node.ingest);
    assert!(!exchange(&mut kept, HOOK).1.contains("connection: close"));
    node.signal("-TERM");
    for port in [node.ingest, node.admin] {
        node.until("draining", || {
            let (status, body) = node.call(port, "GET", "/ready", None);
            status == 503 && body.contains(r#""draining":true"#)
        });
    }
    for stream in [kept, connect(node.ingest)] {
        node.until("connection: close", || {
            let (status, head, _) = exchange(&mut stream.try_clone().unwrap(), HOOK);
            assert_eq!(status, 201);
            head.contains("connection: close")
        });
    }
    node.stop();
}

#[test]
fn tls_serves_both_protocols_and_reloads_only_a_valid_certificate() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    for (name, days) in [("old", 2), ("new", 90)] {
        let line = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days {days} \
             -subj /CN={name} -addext subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.pem"
        );
        run(dir, &line).unwrap();
    }
    let (cert, key) = (dir.join("cert"), dir.join("key"));
    fs::copy(dir.join("old.pem"), &cert).unwrap();
    fs::copy(dir.join("old.key"), &key).unwrap();
    let env = [
        ("ANKUSA_HTTP_TLS_CERT", cert.to_str().unwrap()),
        ("ANKUSA_HTTP_TLS_KEY", key.to_str().unwrap()),
        ("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.0/8"),
        ("ANKUSA_NODE_DRAIN_MS", "1"),
    ];
    let mut node = Node::start_with(Sink::start(503).address, &env);
    let post = |ca: &str, version: &str| {
        let line = format!(
            "curl -s --noproxy * --http{version} --cacert {ca}.pem -d x -w |%{{http_version}} \
             -H x-forwarded-for:192.0.2.66,192.0.2.1 https://{}/webhooks/app",
            node.ingest
        );
        run(dir, &line)
    };
    for version in ["1.1", "2"] {
        let output = post("old", version).unwrap();
        let (response, used) = output.split_once('|').unwrap();
        assert_eq!(used, version);
        assert_eq!(stored_client(&node, response), "192.0.2.1:0");
    }

    // The client must see a refusal that is decided before its upload has ended.
    fs::write(dir.join("large"), vec![0; 8_000_001]).unwrap();
    let upload = "curl -s --noproxy * --http2 --cacert old.pem --data-binary @large";
    let refused = run(
        dir,
        &format!("{upload} https://{}/webhooks/app", node.ingest),
    );
    assert!(refused.unwrap().contains("payload_too_large"));

    fs::copy(dir.join("new.pem"), &cert).unwrap();
    node.until_logged("keeping the previous certificate");
    assert!(post("old", "2").is_some());
    let expiry = || node.metric("ankusa_ingest_certificate_end_timestamp_seconds");
    let old_expiry = expiry();
    fs::copy(dir.join("new.key"), &key).unwrap();
    node.until("the new certificate", || {
        post("new", "2").is_some() && expiry() > old_expiry
    });
    assert_eq!(post("old", "2"), None);
    node.stop();
}

#[test]
fn only_a_trusted_proxy_can_state_the_client_address() {
    let env = [
        ("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.1"),
        ("ANKUSA_HTTP_PROXY_PROTOCOL", "true"),
    ];
    let node = Node::start_with(Sink::start(503).address, &env);
    for header in [
        "PROXY TCP4 10.0.0.2 10.0.0.1 258 80\r\n",
        "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\0\0\x02\x0a\0\0\x01\x01\x02\0\x50",
    ] {
        let (_, _, response) = exchange(&mut connect(node.ingest), &format!("{header}{HOOK}"));
        assert_eq!(stored_client(&node, &response), "10.0.0.2:258");
    }
    let post = |options: &str| {
        let line = format!(
            "curl -s --noproxy * -d x {options} http://{}/webhooks/app",
            node.ingest
        );
        run(node.dir.path(), &line)
    };
    let direct = post("--interface 127.0.0.2 -H x-forwarded-for:192.0.2.66").unwrap();
    assert!(stored_client(&node, &direct).starts_with("127.0.0.2:"));
    let untrusted = post("--interface 127.0.0.2 --haproxy-protocol").unwrap();
    assert!(untrusted.contains("malformed_request"), "{untrusted}");
    assert_eq!(post(""), None, "a trusted proxy must send the header");
    for cause in [
        "unexpected PROXY protocol header",
        "does not start with a PROXY",
    ] {
        node.until(cause, || node.log().contains(cause));
    }
}
