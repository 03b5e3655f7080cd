//! A limit that refuses a configuration, a start or a request is named in the message.

use std::fs;
use std::io::Write;
use std::process::Command;

use serde_json::{Value, json};

use super::harness::*;

/// Runs a command on a configuration with a limited address space. Returns its exit code and output.
fn run_within(mib: u64, command: &str, config: &str) -> (Option<i32>, String) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    fs::write(dir.path().join("ankusa.yml"), config).unwrap();
    let script = format!(
        "ulimit -v {} && exec timeout 60 \"$0\" {command} --config ankusa.yml",
        mib << 10
    );
    let output = Command::new("sh")
        .args(["-c", &script, env!("CARGO_BIN_EXE_ankusa")])
        // The prefix ends the searches for placeholders and for joined secrets, which are slow in a debug build.
        .env("LARGE", format!("env:\n{}", "x".repeat(100_000)))
        .current_dir(dir.path())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), text)
}

#[test]
fn a_small_file_cannot_expand_without_limit() {
    let (text, many) = ("x".repeat(500_000), |item: &str| item.repeat(20_000));
    let sources: String = (0..2_000)
        .map(|n| format!("  s{n}: {{ provider: stripe, secret: '${{LARGE}}' }}\n"))
        .collect();
    let nested: String = (0..30).map(|n| format!("&n{n} [")).collect();
    for (config, expected) in [
        (
            format!("x-a: &a {text}\nx-b: [{}]", many("*a,")),
            "larger than 32 MiB",
        ),
        (
            format!(
                "x-a: &a {text}\nx-b: {nested}{}{}",
                "*a,".repeat(50),
                "]".repeat(30)
            ),
            "larger than 32 MiB",
        ),
        (
            format!("x-a:\n  ? {text}\n  : {{ {} }}", many("a: 1,")),
            "a key is longer than 1024 bytes",
        ),
        (
            format!("node: {{ name: '{}' }}", many("${LARGE}")),
            "larger than 1 MiB after",
        ),
        (format!("sources:\n{sources}"), "larger than 32 MiB after"),
        (
            format!("# {}", text.repeat(4)),
            "the file is larger than 1 MiB",
        ),
    ] {
        let (code, output) = run_within(1024, "check-config", &config);
        let start: String = output.chars().take(500).collect();
        assert!(
            code == Some(78) && output.contains(expected),
            "{expected}: {code:?} {start}"
        );
    }
}

#[test]
fn a_small_address_space_is_an_error_and_not_a_panic() {
    let config = format!(
        "node: {{ data_dir: ./data, cores: 2 }}\nwal: {{ segment_bytes: 16MiB }}\n\
         http: {{ ip: 127.0.0.1, port: {} }}\nadmin: {{ port: {} }}",
        free_port().port(),
        free_port().port()
    );
    let (code, output) = run_within(256, "serve", &config);
    assert!(
        code == Some(1) && output.contains("ulimit -v"),
        "{code:?} {output}"
    );
    assert!(output.contains("48 MiB for I/O buffers"), "{output}");
}

#[test]
fn refused_requests_name_the_limit_or_the_position() {
    let sink = Sink::start(200);
    let settings = "wal: { segment_bytes: 16MiB }
rate_limits: { tenants: { acme: { max_body_bytes: 7 } } }
";
    let sources =
        "  mail: { provider: mailgun, secret: 0123456789abcdef, sinks: [ { type: log } ] }
  own: { verify: none, max_body_bytes: 9, sinks: [ { type: log } ] }
  limited: { tenant: acme, verify: none, sinks: [ { type: log } ] }
";
    let node = Node::start_as(sink.address, &[], settings, sources);
    let send = |to, path: &str, headers: &str, body: &str| {
        let mut stream = connect(to);
        let head = "host: 127.0.0.1\r\ncontent-type: application/json";
        write!(
            stream,
            "POST {path} HTTP/1.1\r\n{head}\r\n{headers}\r\n{body}"
        )
        .unwrap();
        let (status, body) = read_answer(&mut stream).unwrap();
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    let large = "content-length: 9000000\r\n";
    for (source, limit, cause) in [
        ("mail", 2 << 20, "exceeds the fixed limit for a body"),
        ("own", 9, "exceeds the source's max_body_bytes"),
        ("acme/limited", 7, "exceeds the tenant's max_body_bytes"),
        ("app", 8_000_000, "exceeds http.max_body_bytes"),
    ] {
        let (status, answer) = send(node.ingest, &format!("/webhooks/{source}"), large, "");
        assert_eq!((status, &answer["limit"]), (413, &json!(limit)));
        node.until_logged(cause);
    }
    for (headers, limit, setting) in [
        ("a: b\r\n".repeat(101), 100, "http.limits.header_count"),
        (
            format!("a: {}\r\n", "b".repeat(33_000)),
            32_768,
            "http.limits.head_bytes",
        ),
    ] {
        let expected = json!({ "error": "headers_too_large", "limit": limit, "setting": setting });
        assert_eq!(
            send(node.ingest, "/webhooks/app", &headers, ""),
            (431, expected)
        );
    }
    node.until_logged("431: its head exceeds http.limits.header_count");

    let (status, answer) = send(node.admin, "/v1/replays", large, "");
    assert_eq!((status, &answer["limit"]), (413, &json!(65_536)));
    for (body, reason) in [
        ("{\n \"kind\": dlq}", "expected value at line 2 column 10"),
        (
            r#"{"kind":{"a":1,"a":2}}"#,
            "without duplicate members at line 1",
        ),
        (r#""a-secret""#, "expected an object without"),
    ] {
        let length = format!("content-length: {}\r\n", body.len());
        let (_, answer) = send(node.admin, "/v1/replays", &length, body);
        assert_eq!(answer["error"], "malformed_json");
        assert!(
            answer["reason"].as_str().unwrap().contains(reason),
            "{answer}"
        );
    }
}
