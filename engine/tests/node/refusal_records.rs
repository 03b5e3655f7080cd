//! Each kind of refusal, with and without a mark, against its response and every record that the node keeps of it.
//! `UPDATE_REFUSALS=1` rewrites the expected values in `refusal_records.txt`.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::Shutdown;

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use crate::harness::*;

const SECRET: &str = "sixteen-byte-key";
const REQUESTS: usize = 12;
const METRICS: [&str; 6] = [
    "ankusa_ingest_requests_total",
    "ankusa_ingest_refused_total",
    "ankusa_ingest_malformed_total",
    "ankusa_verify_failures_total",
    "ankusa_source_refus",
    "ankusa_ingest_unknown_paths",
];

struct Case {
    name: String,
    settings: &'static str,
    /// The method and the path.
    line: &'static str,
    /// The headers and the body.
    rest: String,
}

fn signature(secret: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    format!(
        "x-hub-signature-256: sha256={}\r\n",
        hex::encode(hmac::sign(&key, b"{}"))
    )
}

#[rustfmt::skip]
fn cases() -> Vec<Case> {
    const HOOK: &str = "POST /webhooks/code";
    const BODY: &str = "content-length: 2\r\n\r\n{}";
    let chunked = format!("transfer-encoding: chunked\r\n\r\n20\r\n{}\r\n0\r\n\r\n", "x".repeat(32));
    let many_headers = "a: b\r\n".repeat(200) + BODY;
    let mut cases = Vec::new();
    for (name, settings, line, rest) in [
        ("verification", "", HOOK, BODY),
        ("address", "", "POST /webhooks/near", BODY),
        ("address limit", "rate_limits: { per_ip: { rate: 0.001, burst: 3 } }\n", HOOK, BODY),
        ("quarantine limit", "quarantine: { rate: 1000, max_hooks: 2 }\n", "POST /webhooks/held", BODY),
        ("announced size", "", HOOK, "content-length: 17\r\n\r\n"),
        ("chunked size", "", HOOK, &chunked),
        ("method", "", "PUT /webhooks/code", BODY),
        ("head size", "", HOOK, &many_headers),
        ("syntax", "", HOOK, "content-length: 2, 2\r\n\r\n{}"),
        ("broken connection", "", HOOK, "content-length: 2\r\n\r\n{"),
        ("unknown source", "", "POST /webhooks/cod", BODY),
        ("unknown source, PUT", "", "PUT /webhooks/cod", BODY),
        ("other path", "", "POST /bot/updates", BODY),
        ("other path, GET", "", "GET /bot/updates", "\r\n"),
    ] {
        for (sender, mark) in [("stray", String::new()), ("signed", signature("another secret"))] {
            cases.push(Case { name: format!("{name}, {sender}"), settings, line, rest: mark + rest });
        }
    }
    for (name, settings, line, headers) in [
        ("verification, event type only", "", HOOK, "x-github-event: push\r\n".into()),
        ("other path, token", "", "POST /bot/updates", format!("x-telegram-bot-api-secret-token: {SECRET}\r\n")),
        ("other path, password", "", "POST /bot/updates", "authorization: Basic dTpzaXh0ZWVuLWJ5dGUta2V5\r\n".into()),
        ("other path, guessed password", "", "POST /bot/updates", "authorization: Basic dTp1\r\n".into()),
        ("tenant limit, verified", "rate_limits: { tenants: { default: { rate: 0.001, burst: 3 } } }\n", HOOK, signature(SECRET)),
        ("loop, verified", "", HOOK, signature(SECRET) + "x-ankusa-hops: 99\r\n"),
    ] {
        cases.push(Case { name: name.into(), settings, line, rest: headers + BODY });
    }
    cases
}

fn start(settings: &str) -> Node {
    let sources = [
        ("code", "github, max_body_bytes: 16"),
        ("near", "github, allow_from: [192.0.2.1]"),
        ("held", "github, on_verify_failure: quarantine"),
        ("bot", "telegram"),
        ("bills", "chargebee, username: u"),
    ];
    let sources = sources.map(|(name, rest)| {
        format!("  {name}: {{ provider: {rest}, secret: {SECRET}, sinks: [{{ type: log }}] }}\n")
    });
    let node = Node::start_as(
        free_port(),
        &[("ANKUSA_NODE_CORES", "1")],
        settings,
        &sources.concat(),
    );
    for number in 0..3 {
        let headers = format!("{}x-github-delivery: {number}\r\n", signature(SECRET));
        assert_eq!(
            post_to(node.ingest, "/webhooks/code", &headers, b"{}").0,
            201
        );
    }
    // A hook that still waits would make the verdict of any refusal `pending`.
    node.until_is("/v1/report", "/verdict", "delivered");
    node
}

/// The distinct values of some members in a list of objects.
fn distinct(list: &Value, members: &[&str]) -> BTreeSet<String> {
    let row =
        |item: &Value| json!(Vec::from_iter(members.iter().map(|name| &item[name]))).to_string();
    list.as_array().unwrap().iter().map(row).collect()
}

fn observe(case: &Case) -> String {
    let mut node = start(case.settings);
    let request = format!("{} HTTP/1.1\r\nhost: a\r\n{}", case.line, case.rest);
    let responses = [(); REQUESTS].map(|()| {
        let mut stream = connect(node.ingest);
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        read_answer(&mut stream).unwrap()
    });
    let (code, body) = &responses[REQUESTS - 1];
    let status = node.get("/v1/status").1;
    let report = node.get("/v1/report").1;
    let history = node.get("/v1/events?state=refused").1;
    let metrics = node.call(node.admin, "GET", "/metrics", None).1;
    node.stop();

    let metrics = metrics.lines().filter(|line| {
        METRICS.iter().any(|name| line.starts_with(name))
            && !line.ends_with(" 0")
            && !line.contains("committed")
    });
    let counts = report["requests"].as_object().unwrap().iter();
    let counts = counts.filter(|(name, count)| name.starts_with("refused") && **count != 0);
    let log = Value::from_iter(
        node.log()
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok()),
    );
    let mut log = distinct(&log, &["level", "message"]);
    log.retain(|line| !line.contains("ankusa.yml"));
    log.retain(|line| line.contains("refused") || line.contains("verification failed"));
    let mut text = format!(
        "{}\n  response {code} {body}\n  verdict {}\n",
        case.name, report["verdict"]
    );
    for (record, lines) in [
        ("metric", metrics.map(String::from).collect()),
        (
            "status",
            distinct(&status["refusals"]["sources"], &["source", "refused"]),
        ),
        (
            "status",
            distinct(&status["refusals"]["unknown_paths"], &["path", "requests"]),
        ),
        (
            "problem",
            distinct(&status["problems"], &["severity", "id"]),
        ),
        (
            "count",
            counts
                .map(|(name, count)| format!("{name} {count}"))
                .collect(),
        ),
        ("gap", distinct(&report["missed"], &["source", "causes"])),
        (
            "history",
            distinct(
                &history["items"],
                &["source", "reason", "client", "size", "path"],
            ),
        ),
        ("log", log),
    ] {
        text.extend(lines.iter().map(|line| format!("  {record} {line}\n")));
    }
    text
}

#[test]
#[ignore = "slow: second tier"]
fn each_refusal_has_its_response_and_records() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/node/refusal_records.txt"
    );
    let found = Vec::from_iter(cases().iter().map(observe)).join("\n");
    if std::env::var_os("UPDATE_REFUSALS").is_some() {
        std::fs::write(file, &found).unwrap();
    }
    let expected = std::fs::read_to_string(file).unwrap();
    for (found, expected) in found.split("\n\n").zip(expected.split("\n\n")) {
        assert!(found == expected, "found:\n{found}\nexpected:\n{expected}");
    }
    assert_eq!(found.len(), expected.len());
}
