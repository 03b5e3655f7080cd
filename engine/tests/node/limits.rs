//! Rate limits, backlog quotas, overrides, and limits that span cores. The rates are so low that no
//! bucket refills during a test.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, RwLock};

use ankusa_harness::http::{Connection, Server};
use serde_json::{Value, json};

use super::SINK;
use super::harness::*;

const LIMIT: &str = "/v1/tenants/acme/rate-limit";
const SOURCES: &str = "  shop:
    tenant: acme
    verify: { type: bearer, secret: a-secret-of-the-shop }
    dedupe: { header: x-key }
    sinks: [ { name: out, type: log, paused: true } ]
";
const SIGNED: &str = "authorization: Bearer a-secret-of-the-shop\r\n";

/// Posts a hook and returns the status and JSON body. Every 429 must have `Retry-After`.
fn send(stream: &mut TcpStream, source: &str, headers: &str) -> (u16, Value) {
    let body = match headers.contains("chunked") {
        true => "\r\n2\r\n{}\r\n0\r\n\r\n",
        false => "content-length: 2\r\n\r\n{}",
    };
    let request = format!("POST /webhooks/{source} HTTP/1.1\r\nhost: x\r\n{headers}{body}");
    stream.write_all(request.as_bytes()).unwrap();
    let (status, head, body) = read_whole(stream).unwrap();
    assert!(
        status != 429 || head.contains("\r\nretry-after: "),
        "{head}"
    );
    (status, serde_json::from_str(&body).unwrap())
}

fn shop(node: &Node, headers: &str) -> (u16, Value) {
    send(&mut connect(node.ingest), "shop", headers)
}

/// Sends hooks on 16 concurrent connections. Returns how many were accepted; the rest got `error`.
fn accepted(node: &Node, error: &str) -> usize {
    let answers = std::thread::scope(|scope| {
        [(); 16]
            .map(|()| scope.spawn(|| shop(node, SIGNED)))
            .map(|sender| sender.join().unwrap())
    });
    for (status, body) in answers.iter().filter(|answer| answer.0 != 201) {
        assert_eq!((*status, &body["error"]), (429, &json!(error)));
    }
    answers.iter().filter(|answer| answer.0 == 201).count()
}

fn kill_and_restart(node: &mut Node) {
    node.kill();
    node.start_again(&[]);
}

#[test]
fn rates_apply_to_all_cores_and_are_reloaded() {
    let limits = "default: { rate: 0.0001, burst: 5 }";
    let settings = format!("wal: {{ segment_bytes: 2 MiB }}\nrate_limits: {{ {limits} }}\n");
    let env = [("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.1")];
    let node = Node::start_as(Sink::start(200).address, &env, &settings, SOURCES);
    assert!((0..8).all(|_| shop(&node, "").0 == 401));
    assert_eq!(accepted(&node, "rate_limited"), 5);
    assert_eq!(node.get("/v1/wal").1["wal"]["hooks"], 5);
    assert_eq!(
        node.metric("ankusa_rate_limited_total{scope=\"tenant\"}"),
        11.0
    );
    node.post("app", &json!("another tenant"));

    crate::reload::edit(&node, limits, "per_ip: { rate: 0.0001, burst: 2 }");
    node.signal("-HUP");
    node.until("reloaded", || node.get(LIMIT).1["source"] == "none");
    let forged = "x-forwarded-for: 192.0.2.1\r\ntransfer-encoding: chunked\r\n";
    assert_eq!([(); 3].map(|()| shop(&node, forged).0), [401, 401, 429]);
    assert_eq!(accepted(&node, "rate_limited"), 2);
    assert_eq!(shop(&node, SIGNED).1["scope"], "ip");
}

#[test]
fn overrides_are_validated_and_audited_and_the_quota_holds_after_a_kill() {
    let mut node = Node::start_as(Sink::start(200).address, &[], "", SOURCES);
    let keyed = |key: u8| format!("{SIGNED}x-key: {key}\r\n");
    assert_eq!(shop(&node, &keyed(1)).0, 201);
    let (status, entry) = node.order("PUT", LIMIT, &json!({ "max_queue": 7 }));
    assert_eq!((status, &entry["queue"]), (200, &json!(1)), "{entry}");
    for (key, body) in [
        ("rate", json!({})),
        ("rate", json!({ "rate": 0, "burst": 1 })),
        ("rate", json!({ "rate": "5", "burst": 1 })),
        ("burst", json!({ "rate": 5 })),
        ("burst", json!({ "rate": 5, "burst": 1.5 })),
        ("max_queue", json!({ "max_queue": -1 })),
        ("max_queue_bytes", json!({ "max_queue_bytes": u64::MAX })),
        ("bytes_per_second", json!({ "burst_bytes": 1 })),
        ("brust", json!({ "brust": 1 })),
    ] {
        let (status, error) = node.order("PUT", LIMIT, &body);
        assert_eq!((status, &error["key"]), (400, &json!(key)), "{body}");
    }
    assert_eq!(node.get("/v1/rate-limits").1["tenants"], json!([entry]));
    // A hook counts twice for an instant when it enters the store, so the first round may fall short.
    let first = accepted(&node, "tenant_limit");
    assert_eq!(
        first + (0..7).filter(|_| shop(&node, SIGNED).0 == 201).count(),
        6
    );

    kill_and_restart(&mut node);
    assert_eq!(accepted(&node, "tenant_limit"), 0);
    assert_eq!(node.get(LIMIT).1["queue"], 7);
    assert_eq!(shop(&node, &keyed(1)).1["duplicate"], true);
    assert_eq!(shop(&node, &keyed(2)).0, 429);
    node.post("app", &json!("another tenant"));
    node.order(
        "PATCH",
        "/v1/tenants/acme/sources/shop/sinks/out",
        &json!({ "paused": false }),
    );
    node.until("delivered", || node.get(LIMIT).1["queue_bytes"] == 0);
    let (status, retry) = shop(&node, &keyed(2));
    assert_eq!((status, &retry["duplicate"]), (201, &Value::Null));

    node.order("PUT", LIMIT, &json!({ "max_body_bytes": 1 }));
    assert_eq!(shop(&node, SIGNED).0, 413);
    let delete = |()| node.call(node.admin, "DELETE", LIMIT, None).0;
    assert_eq!([(); 2].map(delete), [204, 404]);
    assert_eq!(shop(&node, SIGNED).0, 201);
    kill_and_restart(&mut node);
    assert_eq!(node.get(LIMIT).1["source"], "none");
    let audit = Value::from(node.audit());
    let actions = [0, 1, 3, 4].map(|at| audit[at]["action"].as_str().unwrap_or_default());
    assert_eq!(
        actions,
        ["rate_limit.delete", "rate_limit.set", "rate_limit.set", ""]
    );
}

#[test]
fn one_connection_to_eight_cores_uses_the_whole_of_each_limit() {
    let gate = Arc::new(RwLock::new(()));
    let [open, most] = [(); 2].map(|()| Arc::new(AtomicUsize::new(0)));
    let shared = (gate.clone(), open, most.clone());
    let closed = gate.write().unwrap();
    let sink = Server::start(Connection::KeepAlive, move |_| {
        let (gate, open, most) = &shared;
        most.fetch_max(open.fetch_add(1, SeqCst) + 1, SeqCst);
        drop(gate.read());
        open.fetch_sub(1, SeqCst);
        200
    });
    let settings =
        "wal: { segment_bytes: 2 MiB, max_live_hooks: 1000 }\ndispatch: { concurrency: 5 }\n";
    let env = [
        ("ANKUSA_NODE_CORES", "8"),
        ("ANKUSA_HTTP_LIMITS_FIRST_BYTE_TIMEOUT_MS", "5m"),
        ("ANKUSA_HTTP_LIMITS_IDLE_TIMEOUT_MS", "5m"),
    ];
    let mut node = Node::start_as(sink.unwrap().address(), &env, settings, "");
    let mut streams: Vec<_> = (0..8).map(|_| connect(node.ingest)).collect();
    node.until("one connection per core", || {
        (0..8)
            .all(|core| node.metric(&format!("ankusa_core_connections{{core=\"{core}\"}}")) == 1.0)
    });

    node.order("PATCH", SINK, &json!({ "paused": true }));
    assert!((0..1_000).all(|_| send(&mut streams[0], "app", "").0 == 201));
    for stream in &mut streams {
        assert_eq!(send(stream, "app", "").1["error"], "store_full");
    }
    let ready = || node.call(node.ingest, "GET", "/ready", None).0;
    node.until("not ready", || ready() == 503);

    crate::reload::edit(&node, "max_live_hooks: 1000", "max_live_hooks: 1010");
    node.signal("-HUP");
    // Another core can still have a cached 200 from before the store was full.
    node.until_logged("configuration reloaded");
    node.until("the reloaded limit", || ready() == 200);
    assert!((0..10).all(|_| send(&mut streams[0], "app", "").0 == 201));
    assert_eq!(send(&mut streams[0], "app", "").1["error"], "store_full");

    node.order("PATCH", SINK, &json!({ "paused": false }));
    node.until("five deliveries at once", || most.load(SeqCst) == 5);
    drop(closed);
    let is_drained = || node.get("/v1/wal").1["wal"]["hooks"] == 0;
    node.until("delivered", || is_drained() && ready() == 200);

    // Eight cores with a backlog take turns with the five slots.
    let closed = gate.write().unwrap();
    assert!((0..48).all(|n| send(&mut streams[n % 8], "app", "").0 == 201));
    drop(closed);
    node.until("delivered by every core", is_drained);
    assert_eq!(most.load(SeqCst), 5);
    node.stop();
}
