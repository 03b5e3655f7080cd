//! What a client without the secret can use. `drills/strangers` tries the same on a small host, with TLS.

use std::io::Write;
use std::net::TcpStream;

use serde_json::json;

use super::commands::{expect, json_of};
use super::harness::*;
use super::reload::problem;

const SOURCES: &str = "  pay: { verify: { type: bearer, secret: the-right-secret }, dedupe: { json: id }, sinks: [ { type: log } ] }
  code: { verify: { type: github, secret: sixteen-byte-key }, sinks: [ { type: log } ] }
  near: { verify: none, allow_from: [192.0.2.0/24], sinks: [ { type: log } ] }
  lab: { provider: gitlab, secret: the-right-secret, on_verify_failure: quarantine, sinks: [ { type: log } ] }
";
const RIGHT: &str = "authorization: Bearer the-right-secret\r\n";

fn start(env: &[(&str, &str)], settings: &str) -> Node {
    Node::start_as(Sink::start(200).address, env, settings, SOURCES)
}

fn forged() -> String {
    format!("x-hub-signature-256: sha256={}\r\n", "0".repeat(64))
}

/// Sends a head that announces `bytes`.
fn begin(node: &Node, source: &str, headers: &str, bytes: usize) -> TcpStream {
    let head = format!(
        "POST /webhooks/{source} HTTP/1.1\r\nhost: a\r\n{headers}content-length: {bytes}\r\n\r\n"
    );
    let mut stream = connect(node.ingest);
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

#[test]
fn behind_a_trusted_proxy_the_client_that_holds_the_most_loses_its_bodies() {
    let node = start(
        &[("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.1")],
        "queue: { max_bytes: 2000000 }\n",
    );
    let _unfinished = [1, 2, 3, 4].map(|host| {
        let headers = format!("{}x-forwarded-for: 2001:db8::{host}\r\n", forged());
        let mut stream = begin(&node, "code", &headers, 500_000);
        stream.write_all(&vec![0; 499_999]).unwrap();
        stream
    });
    node.until("a full pool", || {
        node.metric("ankusa_ingest_body_bytes") > 1_990_000.0
    });
    let headers = format!("{RIGHT}x-forwarded-for: 192.0.2.1\r\n");
    assert_eq!(
        post_to(node.ingest, "/webhooks/pay", &headers, &vec![b' '; 900_000]).0,
        201
    );
    expect(
        &node,
        "status",
        0,
        &["dropped unverified requests at a limit", "body_memory"],
    );
    node.until_logged("2001:db8::");
    let dropped = node.metric(r#"ankusa_ingest_unserved_total{reason="body_memory"}"#);
    assert!(dropped >= 2.0);
    node.until_is("/v1/report", "/unverified/dropped", dropped as u64);
    node.until_is("/v1/report", "/strict_verdict", "delivered");

    // The provider's own requests go last, and the report then gives no all-clear.
    let _stalled = [(); 4].map(|()| {
        let mut stream = begin(&node, "pay", &headers, 900_000);
        stream.write_all(&vec![0; 899_999]).unwrap();
        stream
    });
    node.until_is("/v1/report", "/strict_verdict", "failed");
    expect(
        &node,
        "report --check --strict",
        1,
        &["Dropped requests from an address"],
    );
}

#[test]
fn a_head_that_decides_a_401_needs_no_body() {
    let node = start(&[], "");
    for (source, headers, reason) in [
        ("pay", "authorization: Bearer a-guess\r\n", "no_match"),
        ("code", "", "missing_signature"),
        ("near", "", "address_not_allowed"),
    ] {
        let (status, body) = read_answer(&mut begin(&node, source, headers, 1_000_000)).unwrap();
        assert!(status == 401 && body.contains(reason), "{status} {body}");
    }
    assert_eq!(
        read_answer(&mut begin(&node, "pay", "", 9_000_000))
            .unwrap()
            .0,
        413
    );
    assert!(problem(&node, "hooks_too_large").is_null());
}

#[test]
fn forged_requests_use_no_rate_no_decompression_and_no_intake_log() {
    let settings = "wal: { type: dual, segment_bytes: 2 MiB }\nintake: { type: bucket, node_id: n }\n\
        backup: { enabled: true, max_age_ms: 1h, signing_key: a-key-of-some-length, store: { type: local, root: backup } }\n\
        rate_limits: { tenants: { default: { rate: 0.001, burst: 1 } } }\n";
    let node = start(&[], settings);
    let is_logged = |text: &str| {
        let mut grep = std::process::Command::new("grep");
        grep.args(["-rq", text, "backup/intake=log"])
            .current_dir(&node.dir);
        grep.status().unwrap().success()
    };
    for (path, status) in [("/webhooks/pay", 401), ("/webhooks/lab", 202)].repeat(20) {
        assert_eq!(
            post_to(node.ingest, path, "", b"\x1f\x8b\x08 forged gzip").0,
            status
        );
    }
    assert_eq!(
        post_to(
            node.ingest,
            "/webhooks/pay",
            RIGHT,
            b"\x1f\x8b\x08 genuine gzip"
        )
        .0,
        201
    );
    assert_eq!([is_logged("forged"), is_logged("genuine")], [false, true]);
    // Only the verified body was searched for its key.
    assert_eq!(node.metric("ankusa_dedupe_key_missing_total"), 1.0);
}

#[test]
fn parsed_bodies_that_wait_for_a_certificate_are_limited_by_their_memory() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let source = json!({ "provider": "sns", "topic_arn": "t", "verify": { "certificate_urls": [url] }, "sinks": [{ "type": "log" }] });
    let env = [("ANKUSA_NODE_MEMORY_BYTES", "256MiB")];
    let node = Node::start_as(free_port(), &env, "", &format!("  sns: {source}\n"));
    let body = json!({
        "Type": "Notification", "MessageId": "1", "TopicArn": "t", "Message": "m", "Timestamp": "2026-01-01T00:00:00Z",
        "SignatureVersion": "1", "Signature": "A".repeat(344), "SigningCertURL": format!("{url}key.pem"), "x": vec![0; 16_000],
    })
    .to_string();
    let _waiting = [(); 16].map(|()| {
        let mut stream = begin(&node, "sns", "", body.len());
        // The node may already have dropped the connection.
        let _ = stream.write_all(body.as_bytes());
        stream
    });
    node.until("a dropped request", || {
        node.get("/v1/status").1["refusals"]["unserved"]["connection_memory"].is_u64()
    });
}

#[test]
fn the_chat_gets_one_message_for_all_unknown_paths_and_none_of_their_text() {
    let chat = Sink::start(200);
    let settings = format!(
        "lifecycle: {{ problem_delay_ms: 0, sinks: [ {{ type: http, url: 'http://{}/', allow_unsigned: true, events: [io.ankusa.problem.*] }} ] }}\n",
        chat.address
    );
    let node = start(&[], &settings);
    for number in (0..8).cycle().take(24) {
        let path = format!("/webhooks/{number}/@here/https://stranger.invalid/");
        assert_eq!(post_to(node.ingest, &path, &forged(), b"").0, 404);
    }
    // A wrong secret is still reported, and after the errors.
    assert_eq!(
        post_to(node.ingest, "/webhooks/code", &forged(), b"").0,
        401
    );
    let count = |text: &str| {
        let seen = chat.seen.lock().unwrap();
        seen.iter()
            .filter(|(_, body)| String::from_utf8_lossy(body).contains(text))
            .count()
    };
    node.until("the messages", || count("verification_failing") > 0);
    assert_eq!([count("unknown_source"), count("stranger")], [1, 0]);
    expect(&node, "status", 1, &["stranger.invalid"]);
}

#[test]
fn a_search_cannot_read_the_credentials_of_a_quarantined_request() {
    let node = start(&[], "");
    let headers = "x-gitlab-token: hidden-token\r\nx-note: shown-note\r\n";
    assert_eq!(post_to(node.ingest, "/webhooks/lab", headers, b"{}").0, 202);
    let matches = |text: &str| {
        let line = format!("hook list --state quarantined --where '{text}'in(headers|tojson)");
        json_of(&node, &line)["items"].as_array().unwrap().len()
    };
    node.until("the search", || matches("shown-note") == 1);
    assert_eq!(matches("hidden-token"), 0);
}

fn start_with_tls(dir: &tempfile::TempDir, more_env: &[(&str, &str)]) -> Node {
    let file = dir.path().join("identity.pem");
    let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(&file, tls.cert.pem() + &tls.signing_key.serialize_pem()).unwrap();
    let env =
        ["ANKUSA_HTTP_TLS_CERT", "ANKUSA_HTTP_TLS_KEY"].map(|name| (name, file.to_str().unwrap()));
    start(&[&env, more_env].concat(), "")
}

#[test]
fn failed_handshakes_are_shown_with_their_reason() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_with_tls(&dir, &[]);
    let _plain = begin(&node, "pay", "", 0);
    let without_ecdsa = format!(
        "s_client -connect {} -sigalgs rsa_pss_rsae_sha256",
        node.ingest
    );
    std::process::Command::new("openssl")
        .args(without_ecdsa.split(' '))
        .output()
        .unwrap();
    node.until_is(
        "/v1/status",
        "/refusals/unserved",
        json!({ "tls_incompatible": 1, "tls_invalid": 1 }),
    );
    expect(&node, "status", 0, &["1 tls_incompatible, 1 tls_invalid"]);
    node.until_is("/v1/report", "/unverified/failed_handshakes", 2);
}

const START_OF_CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01";

#[test]
fn an_expired_handshake_fails_the_check_only_if_a_provider_has_begun_it() {
    let dir = tempfile::tempdir().unwrap();
    let env = [
        ("ANKUSA_HTTP_LIMITS_HEAD_TIMEOUT_MS", "3000"),
        ("ANKUSA_HTTP_TRUSTED_PROXIES", "127.0.0.1"),
        ("ANKUSA_HTTP_PROXY_PROTOCOL", "true"),
    ];
    let node = start_with_tls(&dir, &env);
    let open = |client: &str, bytes: &[u8]| {
        let mut stream = connect(node.ingest);
        write!(stream, "PROXY TCP4 {client} 127.0.0.1 1000 443\r\n").unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let hook = std::process::Command::new("curl")
        .args([
            "-fsSk",
            "--noproxy",
            "*",
            "--haproxy-protocol",
            "-d",
            "{}",
            "-H",
            RIGHT.trim(),
        ])
        .arg(format!("https://{}/webhooks/pay", node.ingest))
        .output()
        .unwrap();
    assert!(hook.status.success(), "{hook:?}");

    let _scanner = open("192.0.2.1", START_OF_CLIENT_HELLO);
    let _unused = open("127.0.0.1", b"");
    node.until_is("/v1/report", "/unverified/failed_handshakes", 2);
    node.until_is("/v1/report", "/strict_verdict", "delivered");

    let _provider = open("127.0.0.1", START_OF_CLIENT_HELLO);
    node.until_is("/v1/report", "/unverified/dropped_of_verified_clients", 1);
    node.until_is("/v1/report", "/strict_verdict", "failed");
}

#[test]
fn the_log_names_tls_on_the_plain_port() {
    let node = start(&[], "");
    let mut stream = connect(node.ingest);
    stream.write_all(START_OF_CLIENT_HELLO).unwrap();
    node.until_logged("the TLS handshake failed: this port serves plain HTTP");
}
