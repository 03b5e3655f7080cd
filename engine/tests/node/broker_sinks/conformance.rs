//! What every sink type with a server must do. A relay between the node and the real server
//! makes the outage and the hang.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::*;

pub(super) const WRONG_SECRET: &str = "mistyped";

pub(super) struct Subject<'a> {
    pub(super) server: SocketAddr,
    /// The keys of the sink, with `ADDRESS` for the server and `SECRET` for its credential.
    pub(super) keys: &'a str,
    pub(super) secret: &'a str,
    /// Part of the error for a wrong credential.
    pub(super) refusal: &'a str,
    /// A body size that the sink or its server refuses, and part of the error.
    pub(super) oversized: (usize, &'a str),
    /// Whether the client bypasses the relay once it has learned the server's own address.
    pub(super) discovers: bool,
    /// Reads all messages with the server's usual client.
    pub(super) read: &'a dyn Fn() -> Vec<Value>,
}

/// Passes bytes on. While the returned flag is set, it discards those of every connection that sends any.
fn relay(address: SocketAddr, server: SocketAddr) -> Arc<AtomicBool> {
    let (listener, hangs) = (
        TcpListener::bind(address).unwrap(),
        Arc::new(AtomicBool::new(true)),
    );
    let shared = Arc::clone(&hangs);
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(server) else {
                continue;
            };
            for (mut from, mut to) in [
                (near.try_clone().unwrap(), far.try_clone().unwrap()),
                (far, near),
            ] {
                let (hangs, mut is_hung, mut buffer) =
                    (Arc::clone(&shared), false, vec![0; 1 << 16]);
                std::thread::spawn(move || {
                    while let Ok(count @ 1..) = from.read(&mut buffer) {
                        is_hung |= hangs.load(SeqCst);
                        if !is_hung && to.write_all(&buffer[..count]).is_err() {
                            break;
                        }
                    }
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
        }
    });
    hangs
}

/// Returns the message of the hook whose `key_from` gives `A-0`.
pub(super) fn check(subject: Subject<'_>) -> Value {
    let (address, other) = (free_port(), Sink::start(200));
    let is_http = subject.keys.starts_with("type: http");
    let keys = subject
        .keys
        .replace("ADDRESS", &address.to_string())
        .replace("SECRET", WRONG_SECRET)
        + ", timeout_ms: 3s, pacing: off, events: [paid], transform: body.order"
        + if is_http {
            ""
        } else {
            ", key_from: body.order.id"
        };
    let sources = source("s", &[keys]).replace(
        "verify: none",
        "verify: none, event_type: { json: type }, on_no_match: discard",
    );
    let mut node = Node::start_as(other.address, &[], SETTINGS, &sources);
    let post = |n: usize, text: &str| {
        let order = json!({ "id": format!("A-{n}"), "text": text });
        (
            node.post(
                "s",
                &json!({ "id": format!("evt_{n}"), "type": "paid", "order": order }),
            ),
            order,
        )
    };
    let text = "é\0'); DROP TABLE ankusa_inbox; --\r\n";
    let until_failed_attempt = || {
        let before = failed_attempts(&node);
        node.until("a failed attempt", || failed_attempts(&node) > before);
    };

    // An outage.
    let mut hooks = vec![post(0, text)];
    let skipped = node.post("s", &json!({ "type": "other" }));
    until_failed_attempt();

    // A server that never answers delays neither ingest nor another sink.
    let hangs = relay(address, subject.server);
    node.until_is("/v1/status", "/queue/in_flight", 1);
    (0..4).for_each(|n| wait_delivered(&node, &node.post("app", &json!(n))));
    until_failed_attempt();
    hangs.store(false, SeqCst);

    // A wrong credential, which a reload replaces.
    let field = if is_http {
        "last_response"
    } else {
        "last_error"
    };
    node.until(subject.refusal, || {
        node.get(&sink_path("s")).1[field]
            .to_string()
            .contains(subject.refusal)
    });
    reload(&node, WRONG_SECRET, subject.secret);
    wait_delivered(&node, &hooks[0].0);
    doctor(&node, [("s", "ok", "")]);

    // A message that was written to an open connection, but not confirmed, is sent again.
    if !subject.discovers {
        hangs.store(true, SeqCst);
        hooks.push(post(1, text));
        until_failed_attempt();
        hangs.store(false, SeqCst);
    }

    // Only the oversized message of a backlog becomes a dead letter.
    expect(&node, "sink pause --source s", 0, &[]);
    hooks.extend((2..8).map(|n| post(n, text)));
    let (large, _) = post(8, &"x".repeat(subject.oversized.0));
    hooks.extend((9..15).map(|n| post(n, text)));
    let previewed = hooks.last().unwrap().0.clone();
    let preview =
        node.get(&format!("/v1/hooks/{previewed}/preview")).1["sinks"][0]["message"].take();
    expect(&node, "sink resume --source s", 0, &[]);
    match is_http {
        true => node.until("the rejection", || {
            node.get("/v1/dlq?details=true")
                .1
                .to_string()
                .contains(subject.oversized.1)
        }),
        false => wait_too_large(&node, &large, subject.oversized.1),
    }
    hooks.iter().for_each(|(id, _)| wait_delivered(&node, id));
    assert_eq!(node.get("/v1/status").1["queue"]["dead"], 1);

    // A reload makes the transformed body the message.
    let has_envelope = !is_http && !subject.keys.contains("type: postgres");
    let plain = has_envelope.then(|| {
        crate::reload::edit(&node, "pacing: off", "pacing: off, message: body");
        node.reload();
        let hook = post(15, text);
        wait_delivered(&node, &hook.0);
        hook
    });
    let forwarded = has_envelope.then(|| post_with_forward(&node));

    // What counts as delivered is on the server, not in a buffer of the node.
    node.child.kill().unwrap();
    let messages = (subject.read)();
    if has_envelope {
        let message = messages
            .iter()
            .find(|m| m["value"]["id"] == previewed)
            .unwrap();
        let envelope: Value = serde_json::from_str(preview["envelope"].as_str().unwrap()).unwrap();
        assert_eq!(envelope, message["value"]);
        for header in preview["headers"].as_array().unwrap() {
            assert_eq!(
                message["headers"][header[0].as_str().unwrap()],
                header[1],
                "{header}"
            );
        }
    }
    if let Some((id, body)) = plain {
        let message = messages.iter().find(|m| m["value"] == body).unwrap();
        let headers = &message["headers"];
        assert_eq!(headers["ankusa_id"], id);
        assert_eq!(headers["ankusa_verification"], "skipped");
        assert_eq!(headers["content_type"], "application/json");
        assert!(headers["ankusa_message_version"].is_null());
        assert!(headers["ankusa_received_at"].is_string() && headers["host"].is_null());
    }
    if let Some(id) = forwarded {
        let message = messages.iter().find(|m| m["headers"]["ankusa_id"] == id);
        let message = message.unwrap();
        assert_eq!(message["value"]["id"], "A-16");
        let headers = &message["headers"];
        assert_eq!(headers["content_type"], "application/json");
        assert!(!headers.to_string().contains("private"), "{headers}");
        if subject.keys.contains("type: sqs") {
            assert_eq!(headers.as_object().unwrap().len(), 10, "{headers}");
        } else {
            assert_eq!(headers["ankusa_query"], "a=%20");
            assert_eq!(headers["x-shop"], "one, two");
        }
    }
    for (id, body) in &hooks {
        assert_eq!(
            message_of(&messages, id, body)["headers"]["ankusa_event_type"],
            "paid"
        );
    }
    assert!(
        messages
            .iter()
            .all(|m| m["value"]["id"] != skipped && m["value"]["id"] != large)
    );
    assert!(!node.log().contains(WRONG_SECRET));
    message_of(&messages, &hooks[0].0, &hooks[0].1).clone()
}

/// Adds `forward` to the sink, and delivers a hook whose sender tries to set reserved headers.
fn post_with_forward(node: &Node) -> String {
    crate::reload::edit(
        node,
        "message: body",
        "message: body, forward: [headers, sub_path, query]",
    );
    node.reload();
    let headers = [
        "content-type: application/json",
        "X-Shop: one",
        "x-shop: two",
        "authorization: private",
        "Ankusa_Id: private",
        "ankusa-verification: private",
        "content_type: private",
        "__TypeId__: private",
        "a|b: private",
        "message: 1",
        "Nats-Expected-Stream: other",
        "CC: other",
        "goog-a: 1",
        "aws.a: 1",
        "x-empty:",
    ];
    let body = json!({ "id": "evt_16", "type": "paid", "order": { "id": "A-16" } });
    let (status, _, text) = post_to(
        node.ingest,
        "/webhooks/s?a=%20",
        &(headers.join("\r\n") + "\r\n"),
        body.to_string().as_bytes(),
    );
    assert_eq!(status, 201, "{text}");
    let answer: Value = serde_json::from_str(&text).unwrap();
    let id = answer["id"].as_str().unwrap();
    wait_delivered(node, id);
    id.into()
}

/// The sockets that a server has not closed, including those that it has not accepted.
fn connections(server: SocketAddr) -> usize {
    const ESTABLISHED: &str = "01";
    const CLOSE_WAIT: &str = "08";
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let local = format!("0100007F:{:04X}", server.port());
    let rows = table
        .lines()
        .map(|line| Vec::from_iter(line.split_whitespace()));
    let open = rows.filter(|row| row[1] == local && matches!(row[3], ESTABLISHED | CLOSE_WAIT));
    std::collections::BTreeSet::from_iter(open.map(|row| row[2])).len()
}

/// While the server hangs, it has at most `limit` connections, and `status` shows `cause`. Returns
/// the hooks, which are all delivered afterwards, and the number of attempts that the hang used.
pub(super) fn check_hang(
    keys: &str,
    (server, limit): (SocketAddr, usize),
    cause: &str,
    mut set_hung: impl FnMut(bool),
) -> (Vec<String>, u64) {
    // A retry would wait for the locks of its first attempt, and never reach its commit.
    let settings = SETTINGS.replace("max_ms: 1s", "base_ms: 5m, max_ms: 5m");
    let sources = source("s", &[format!("{keys}, timeout_ms: 1s, pacing: off")]);
    let node = Node::start_as(free_port(), &[], &settings, &sources);
    let until_all_delivered = |ids: &[String]| {
        node.until("all deliveries", || {
            expect(&node, "sink retry --source s", 0, &[]);
            ids.iter()
                .all(|id| node.get(&format!("/v1/hooks/{id}")).0 == 404)
        })
    };
    let mut ids = vec![node.post("s", &json!({}))];
    until_all_delivered(&ids);
    let before = failed_attempts(&node);
    set_hung(true);
    for _ in 0..5 {
        let last_failure = || {
            node.get(&sink_path("s")).1["last_failure_at"]
                .as_u64()
                .unwrap_or(0)
        };
        let previous = last_failure();
        ids.extend([(); 2].map(|()| node.post("s", &json!({}))));
        node.until("another timeout", || last_failure() > previous + 500);
    }
    let count = connections(server);
    assert!((1..=limit).contains(&count), "{count} connections");
    node.until(cause, || {
        node.get("/v1/status").1["problems"]
            .to_string()
            .contains(cause)
    });
    let attempts = failed_attempts(&node) - before;
    set_hung(false);
    until_all_delivered(&ids);
    (ids, attempts)
}

/// The server refuses the hooks whose `key_from` does not give `good`. They neither fail their batch
/// nor hold later hooks behind the breaker. Returns the node, and the IDs of the other hooks.
pub(super) fn check_refusal(keys: &str, refused: &Value, cause: &str) -> (Node, Vec<String>) {
    const NO_RETRY: &str = "wal: { segment_bytes: 2 MiB }
dispatch: { breaker_open_ms: 5m, retry: { base_ms: 5m, max_ms: 5m } }\n";
    let sources = source(
        "s",
        &[format!(
            "{keys}, key_from: body.key, paused: true, pacing: off"
        )],
    );
    let node = Node::start_as(free_port(), &[], NO_RETRY, &sources);
    let good = || node.post("s", &json!({ "key": "good" }));
    let mut ids = Vec::from_iter((0..10).map(|_| good()));
    node.post("s", refused);
    ids.extend((0..10).map(|_| good()));
    expect(&node, "sink resume --source s", 0, &[]);
    ids.iter().for_each(|id| wait_delivered(&node, id));
    wait_error(&node, "s", cause);
    for _ in 0..6 {
        let before = failed_attempts(&node);
        node.post("s", refused);
        node.until("the refusal", || failed_attempts(&node) > before);
    }
    ids.push(good());
    wait_delivered(&node, &ids[20]);
    (node, ids)
}
