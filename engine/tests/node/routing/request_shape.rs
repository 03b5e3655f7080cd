//! The method, path, query and headers of a delivery, and the event types of `send` and of the metrics.

use super::*;
use crate::broker_sinks::pull::SECRET;
use crate::broker_sinks::servers::Daemon;

/// Takes the next delivery, checks its method and target, and returns its head.
#[track_caller]
fn expect_line(node: &Node, sink: &Sink, line: &str) -> String {
    let (head, _) = node.until_some(line, || sink.seen.lock().unwrap().pop());
    assert_eq!(head.split(" HTTP/").next().unwrap(), line);
    head
}

#[test]
fn the_method_sub_path_and_query_pass_through_a_sink_and_listen() {
    let (pushed, pulled, port) = (Sink::start(200), Sink::start(200), free_port());
    let [url, forward_to] =
        [&pushed, &pulled].map(|sink| format!("http://{}/in/?role=hook", sink.address));
    let keys = format!("secret: '{SECRET}', forward: [method, sub_path, query]");
    let sources = format!(
        "  s: {{ verify: none, sub_paths: true, methods: [put, GET], dedupe: {{ body: sha256 }}, \
         handshakes: [{{ method: GET, when: 'query:challenge', body: '{{query:challenge}}' }}], \
         sinks: [{{ type: http, url: '{url}', {keys} }}, {{ type: pull, {keys} }}] }}\n  \
         ids: {{ verify: none, methods: [GET], dedupe: {{ form: id }}, sinks: [{{ type: log }}] }}\n"
    );
    let node = Node::start_as(
        pushed.address,
        &[],
        &format!("pull: {{ port: {} }}\n", port.port()),
        &sources,
    );
    let _listen = Daemon::spawn(
        binary()
            .args(["listen", "--forward-to", &forward_to, "--config"])
            .arg(node.file()),
    );
    let call = |method: &str, target: &str| {
        node.call(
            node.ingest,
            method,
            &format!("/webhooks/{target}"),
            (method != "GET").then_some(&json!({})),
        )
    };
    for (method, target, expected) in [
        (
            "PUT",
            "s/api/catalog?uuid=7",
            "/in/api/catalog?role=hook&uuid=7",
        ),
        (
            "PUT",
            "s/a%2Fb/%0D%0A?%72ole=admin&a=%26&a=2",
            "/in/a%2Fb/%0D%0A?role=hook&a=%26&a=2",
        ),
        ("PUT", "s//other.example/x", "/in/other.example/x?role=hook"),
        ("GET", "s?id=1", "/in/?role=hook&id=1"),
        ("GET", "s?id=2", "/in/?role=hook&id=2"),
        ("GET", "s/x?id=2", "/in/x?role=hook&id=2"),
    ] {
        assert_eq!(call(method, target).0, 201, "{target}");
        for sink in [&pushed, &pulled] {
            let head = expect_line(&node, sink, &format!("{method} {expected}"));
            assert_eq!(header(&head, "x-ankusa-method"), Some(method));
        }
        assert!(call(method, target).1.contains("duplicate"), "{target}");
    }
    assert_eq!(call("GET", "s?challenge=c1").1, "c1");
    assert_eq!(
        [
            call("POST", "s").0,
            call("PUT", "app").0,
            call("PUT", "s/..%2Fx").0
        ],
        [405, 405, 404]
    );
    let duplicates = ["ids?id=1", "ids?id=2", "ids?id=1", "ids", "ids"]
        .map(|target| call("GET", target).1.contains("duplicate"));
    assert_eq!(duplicates, [false, false, true, false, false]);
    for target in ["s/..;/admin", "s/%252e%252e/admin"] {
        assert_eq!(call("PUT", target).0, 201);
    }
    node.until("the dead letters", || {
        node.get("/v1/dlq?status=transform").1["items"]
            .get(3)
            .is_some()
    });
    assert!(pushed.seen.lock().unwrap().is_empty() && pulled.seen.lock().unwrap().is_empty());
}

#[test]
fn expressions_build_a_request_that_the_hook_cannot_redirect() {
    let sink = Sink::start(200);
    let keys = r#"path_from: '["users", body.user]', query_from: '{"tag": body.tags}', forward: [query],
        headers_from: '{"X-Team": body.team}', transform: '{"order": 1} | urlencode', headers: { Content-Type: application/x-www-form-urlencoded }"#;
    let text = http_sink(&sink, "api", r#"path_from: '"/users/" ~ body.user ~ "/"'"#);
    let sources = source("", &[http_sink(&sink, "api", keys)])
        + &format!("  text: {{ verify: none, sinks: [{text}] }}\n");
    let node = Node::start_as(sink.address, &[], "", &sources);
    let post = |body: Value| {
        post_raw(
            &node,
            "pay?tag=forged",
            "x_team: forged\r\n",
            body.to_string().as_bytes(),
        )
    };
    post(json!({ "user": "a/b?c#é", "tags": [1, "x&y=\r\n"], "team": "red" }));
    let head = expect_line(
        &node,
        &sink,
        "POST /api/users/a%2Fb%3Fc%23%C3%A9?tag=1&tag=x%26y%3D%0D%0A",
    );
    assert_eq!(header(&head, "x-team"), Some("red"));
    assert_eq!(
        header(&head, "content-type"),
        Some("application/x-www-form-urlencoded")
    );
    assert_eq!(head.matches("content-type").count(), 1);
    post(json!({ "user": 7 }));
    assert!(!expect_line(&node, &sink, "POST /api/users/7").contains("team"));
    node.post("text", &json!({ "user": "@a b" }));
    expect_line(&node, &sink, "POST /api/users/%40a%20b/");
    let preview = node.ask(&[
        "sink",
        "test",
        "--source",
        "text",
        "--data",
        r#"{"user":7}"#,
    ]);
    assert_eq!(
        preview["hooks"][0]["sinks"][0]["request"],
        "POST URL/users/7/"
    );

    let users = json!([
        "..",
        "../admin",
        "%2e%2e",
        "..\\x",
        "",
        null,
        "a\r\nb",
        "x".repeat(9000)
    ]);
    for user in users.as_array().unwrap() {
        post(json!({ "user": user }));
        node.post("text", &json!({ "user": user }));
    }
    post(json!({ "user": 7, "team": "a\r\nx-admin: 1" }));
    let letters = || node.get("/v1/dlq?details=true&status=transform").1;
    node.until("the dead letters", || letters()["items"].get(16).is_some());
    assert!(
        letters()
            .to_string()
            .contains("X-Team has a control character")
    );
    assert!(sink.seen.lock().unwrap().is_empty());
}

#[test]
fn a_test_hook_has_a_type_and_a_limited_number_of_types_is_counted() {
    let sink = Sink::start(200);
    let node = start(
        &sink,
        &[http_sink(
            &sink,
            "paid",
            r#"events: ['invoice.*'], when: 'event is matching("^\w+\.paid$")'"#,
        )],
    );
    node.ask(&["send", "--source", "pay"]);
    let sent = node.ask(&["send", "--source", "pay", "--type", "invoice.paid"]);
    for n in 0..101 {
        event(&node, &format!("invoice.\"{n}"), 1);
    }
    let late = event(&node, "invoice.paid", 1);
    until_finished(&node);
    assert_received(
        &sink,
        "paid",
        &[&sent["id"].as_str().unwrap().to_owned(), &late],
    );
    let (_, metrics) = node.call(node.admin, "GET", "/metrics", None);
    for (kind, count) in [
        ("ankusa.test", 1),
        ("invoice.paid", 2),
        ("invoice.\\\"97", 1),
        ("other", 3),
    ] {
        let line = format!(
            "ankusa_source_events_total{{source_id=\"pay\",event_type=\"{kind}\"}} {count}\n"
        );
        assert!(metrics.contains(&line), "{line}");
    }
}
