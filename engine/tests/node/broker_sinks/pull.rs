//! Pull sinks, `ankusa listen` and its script.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use ankusa_harness::http::Message;
use aws_lc_rs::hmac;

use super::*;

pub(crate) const SECRET: &str = "whsec_dGhlLXNlY3JldC1vZi1hLXB1bGwtc2luaw==";
pub(crate) const OTHER_SECRET: &str = "whsec_YW5vdGhlci1zZWNyZXQtb2YtYS1zaW5r";

pub(crate) fn source(name: &str, more: &str) -> String {
    super::source(name, &[format!("type: pull, secret: '{SECRET}'{more}")])
}

/// Returns a node and its pull port. `more` has further keys of `pull`.
pub(super) fn start(more: &str, sources: &str) -> (Node, SocketAddr) {
    let port = free_port();
    let settings = format!(
        "{SETTINGS}source_store: {{ type: persistent }}\npull: {{ port: {}{more} }}\n",
        port.port()
    );
    (Node::start_as(free_port(), &[], &settings, sources), port)
}

/// The headers that do not depend on the client or the time.
fn stable_headers(head: &str) -> BTreeMap<&str, &str> {
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    headers
        .filter(|(name, _)| name.starts_with("x-") || ["content-type", "webhook-id"].contains(name))
        .collect()
}

#[test]
fn listen_and_its_script_send_what_an_http_sink_sends_and_wait_for_their_target() {
    let pushed = Sink::start(200);
    let sinks = [
        format!("type: pull, secret: '{SECRET}'"),
        format!(
            "type: http, url: 'http://{}/', secret: '{SECRET}'",
            pushed.address
        ),
    ];
    let (node, port) = start(
        "",
        &super::source("s", &sinks).replace("verify:", "event_type: { json: type }, verify:"),
    );
    let queue = ["--queue".into(), format!("http://{port}/default/s/out0")];
    let (mut command, mut script) = (binary(), Command::new("python3"));
    command.arg("listen").arg("--config").arg(node.file());
    script
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../docs/examples/listen.py"
        ))
        .args(&queue);
    for (n, mut command) in [command, script].into_iter().enumerate() {
        let (id, target) = (
            node.post("s?a=1", &json!({ "id": n, "type": "paid" })),
            free_port(),
        );
        let listen = Daemon::spawn(
            command
                .args(["--forward-to", &format!("http://{target}/in?b")])
                .env("PULL_SECRET", SECRET),
        );
        listen.until_logged("accepts no connections");
        let expected = node.until_some("the push", || pushed.seen.lock().unwrap().pop());
        let target = TcpListener::bind(target).unwrap();
        target.set_nonblocking(true).unwrap();
        for (attempt, status) in [("1", 500), ("2", 204)] {
            let request = node.until_some("a request", || {
                let (mut stream, _) = target.accept().ok()?;
                let request = Message::read(&mut stream).ok()?;
                write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").unwrap();
                Some(request)
            });
            let mut headers = stable_headers(&expected.0);
            headers.insert("x-ankusa-attempt", attempt);
            assert!(request.head.starts_with("POST /in?b "));
            assert_eq!(
                (stable_headers(&request.head), &request.body),
                (headers, &expected.1)
            );
            let key = hmac::Key::new(hmac::HMAC_SHA256, b"the-secret-of-a-pull-sink");
            let prefix = format!("{id}.{}.", request.header("webhook-timestamp").unwrap());
            let tag = BASE64_STANDARD.encode(hmac::sign(
                &key,
                &[prefix.as_bytes(), &request.body].concat(),
            ));
            assert_eq!(
                request.header("webhook-signature").unwrap(),
                format!("v1,{tag}")
            );
            listen.until_logged(&format!("{id}  paid  {status}"));
        }
        wait_delivered(&node, &id);
        drop(listen);
        let refused = Daemon::spawn(
            command
                .args(queue.iter().filter(|_| n == 0))
                .env("PULL_SECRET", OTHER_SECRET),
        );
        refused.until_logged("is not a secret of this pull sink");
    }
}

#[test]
fn an_idle_queue_holds_no_slot_and_discards_only_its_own_hooks_after_a_warning() {
    let sinks =
        [", discard_after_ms: 3s", ""].map(|more| format!("type: pull, secret: '{SECRET}'{more}"));
    let (mut node, port) = start(", max_connections: 1", &super::source("s", &sinks));
    (0..3).for_each(|n| drop(node.post("s", &json!(n))));

    let (first, mut second) = (connect(port), connect(port));
    write!(
        second,
        "POST / HTTP/1.1\r\ncontent-length: 16385\r\n\r\n{}",
        " ".repeat(16385)
    )
    .unwrap();
    second
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    assert_eq!(read_answer(&mut second), None);
    drop(first);
    second.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    assert_eq!(read_answer(&mut second).unwrap().0, 413);
    assert!(
        node.call(port, "POST", "/", None)
            .1
            .contains("only the JSON protocol")
    );

    node.until_logged("They will be discarded");
    node.until("the discard", || {
        let queue = &node.get("/v1/status").1["queue"];
        assert!(queue["in_flight"] == 0 && queue["dead"] == 0, "{queue}");
        queue["waiting"] == 3
    });
    node.until_logged("sink_discarding");
    node.until("the problem", || {
        crate::reload::problem(&node, "sink_discarding").is_object()
    });
    expect(&node, "status", 0, &["No consumer polled the sink s/out0"]);
    node.stop();
    node.start_again(&[]);
    let sinks = list(node.get("/v1/status").1["sinks"].take());
    let waiting = |name| sinks.iter().find(|sink| sink["sink"] == name).unwrap()["waiting"].clone();
    assert_eq!(["out0", "out1"].map(waiting), [0, 3]);
    let problem = crate::reload::problem(&node, "sink_discarding");
    assert_eq!(
        [&problem["subject"]["sink"], &problem["loss"]["node"]],
        ["out0", "tested"]
    );
}

#[test]
fn old_hooks_that_enter_an_idle_queue_are_discarded_only_after_a_warning() {
    let rejecting = Sink::start(422);
    let sinks = [format!(
        "type: http, url: 'http://{}/', allow_unsigned: true",
        rejecting.address
    )];
    let sources = super::source("old", &sinks)
        + &source("s", ", discard_after_ms: 3s")
        + &source("clock", ", discard_after_ms: 3s");
    let (node, _) = start("", &sources);
    node.post("old", &json!({}));
    node.post("clock", &json!({}));
    node.until_logged("discarded hooks");
    let replayed = std::time::Instant::now();
    let job = json!({ "kind": "dlq", "source": "old", "to_source": "s" });
    assert!(node.order("POST", "/v1/replays", &job).1["id"].is_string());
    node.until("the discard", || node.get("/v1/wal").1["wal"]["hooks"] == 0);
    assert!(replayed.elapsed() >= Duration::from_secs(2));
}

#[test]
fn a_replay_starts_the_idle_time_again_and_a_poll_does_not_hide_a_discard() {
    let consumer = Sink::start(422);
    let url = format!("http://{}/", consumer.address);
    let sinks = [format!("type: http, url: '{url}', allow_unsigned: true")];
    let (node, port) = start(
        "",
        &(super::source("old", &sinks) + &source("s", ", discard_after_ms: 3s")),
    );
    let old = node.post("old", &json!({}));
    let has_discarded = || crate::reload::problem(&node, "sink_discarding").is_object();
    node.until("a discard from a queue that stays filled", || {
        node.post("s", &json!({}));
        std::thread::sleep(Duration::from_millis(200));
        has_discarded()
    });
    let replayed = std::time::Instant::now();
    node.order(
        "POST",
        "/v1/replays",
        &json!({ "kind": "dlq", "source": "old", "to_source": "s" }),
    );
    let is_waiting = || node.get("/v1/hooks").1.to_string().contains(&old);
    node.until("the replay", is_waiting);
    node.until("its discard", || !is_waiting());
    assert!(replayed.elapsed() >= Duration::from_secs(3));

    consumer
        .status
        .store(200, std::sync::atomic::Ordering::SeqCst);
    let args = [
        "listen",
        "--queue",
        &format!("http://{port}/default/s/out0"),
        "--forward-to",
        &url,
    ];
    let _listen = Daemon::spawn(binary().args(args).env("PULL_SECRET", SECRET));
    wait_delivered(&node, &node.post("s", &json!({})));
    assert!(has_discarded());
}

#[test]
fn a_loop_through_listen_ends() {
    let sources = format!(
        "  s: {{ verify: none, sinks: [{{ name: out, type: pull, secret: '{SECRET}' }}] }}\n"
    );
    let (node, port) = start("", &sources);
    let (queue, target) = (
        format!("http://{port}/default/s/out"),
        format!("http://{}/webhooks/s", node.ingest),
    );
    let args = ["listen", "--queue", &queue, "--forward-to", &target];
    let listen = Daemon::spawn(binary().args(args).env("PULL_SECRET", SECRET));
    node.post("s", &json!({}));
    listen.until_logged("-  422  ");
}
