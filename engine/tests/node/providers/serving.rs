//! Responses, paths and limits of sources on a running node. Certificates come from a local server.

use std::io::Write;
use std::sync::mpsc;

use super::*;
use crate::harness::{Node, Sink, connect, read_whole};

/// Starts a node whose sources deliver to the file `out`.
fn start(sources: Value, env: &[(&str, &str)]) -> Node {
    let mut yaml = String::new();
    for (name, mut source) in sources.as_object().unwrap().clone() {
        source["sinks"] = json!([{ "type": "file", "path": "out" }]);
        yaml += &format!("  {name}: {source}\n");
    }
    Node::start_as(Sink::start(200).address, env, "", &yaml)
}

fn send_raw(node: &Node, request: &str) -> (u16, String, String) {
    let mut stream = connect(node.ingest);
    stream.write_all(request.as_bytes()).unwrap();
    read_whole(&mut stream).unwrap()
}

pub(super) fn send(node: &Node, vector: &Value) -> (u16, String, String) {
    send_raw(node, &(head(vector) + text(&vector["body"])))
}

/// Serves the test certificate. Returns the base URL, and receives the request lines.
fn certificate_server() -> (String, mpsc::Receiver<String>) {
    let (sender, requests) = mpsc::channel();
    let address = crate::harness::respond_with(move |request| {
        let head = request.head.replace("\r\n", "");
        let status = if head.contains("moved") { 302 } else { 200 };
        let body = certificate(&head).repeat(if head.contains("large") { 40 } else { 1 });
        let _ = sender.send(head);
        (status, "location: /a\r\n".into(), body)
    });
    (format!("http://{address}/"), requests)
}

/// Points the certificate URL of a vector, which is not signed, and its source at `url`.
fn localized(vector: &Value, url: &str) -> Value {
    let local = edited(
        vector,
        "https://api.paypal.com/v1/notifications/certs/",
        url,
    );
    let mut local = edited(&local, "https://sns.us-east-1.amazonaws.com/", url);
    if ["paypal", "sns"].contains(&text(&vector["source"]["provider"])) {
        local["source"]["verify"] = json!({ "certificate_urls": [url] });
    }
    local
}

#[test]
fn every_provider_gets_its_response_for_a_hook_and_for_a_retry() {
    let (url, _) = certificate_server();
    let hooks = vectors().filter(|vector| vector["handshake"] != true);
    let hooks: Vec<_> = hooks.map(|vector| localized(&vector, &url)).collect();
    let sources = hooks.iter().map(|hook| {
        let mut source = hook["source"].clone();
        // The timestamp of the vector is too old for the node's clock.
        if hook["expires"] == true {
            source["on_verify_failure"] = "accept_flag".into();
        }
        (text(&hook["name"]), source)
    });
    let node = start(sources.collect(), &[]);
    for hook in &hooks {
        for is_retry in [false, true] {
            let (status, head, body) = send(&node, hook);
            assert_eq!(hook["status"], status, "{hook}: {body}");
            if let Some(content_type) = hook["content_type"].as_str() {
                assert!(
                    head.contains(&format!("\r\ncontent-type: {content_type}\r\n")),
                    "{head}"
                );
                assert_eq!(head.matches("content-type:").count(), 1, "{head}");
            }
            match hook["reply"].as_str() {
                Some(reply) => assert_eq!(body, reply),
                None if hook["expires"] == true || hook["keyless"] == true => {
                    assert!(body.contains("accepted"))
                }
                None => assert_eq!(body.contains("duplicate"), is_retry, "{hook}"),
            }
        }
        let source = format!("\"{}\"", text(&hook["name"]));
        node.until("the hook is delivered", || {
            delivered(&node).contains(&source)
        });
    }
    for name in ["moved", "large"] {
        let (status, head, _) = send(
            &node,
            &edited(&localized(&vector("paypal"), &url), "CERT-1", name),
        );
        assert!(
            status == 503 && head.contains("retry-after"),
            "{name}: {head}"
        );
    }
}

#[test]
fn the_endpoint_checks_of_xero_woocommerce_and_event_grid_are_answered() {
    let names = ["xero", "woocommerce", "azure_event_grid"];
    let node = start(
        names
            .iter()
            .map(|name| (*name, vector(name)["source"].clone()))
            .collect(),
        &[],
    );
    let (status, _, body) = send(&node, &edited(&vector("xero"), "4711", "4712"));
    assert_eq!((status, &*body), (401, ""));
    let mut ping = json!({ "name": "woocommerce", "body": "webhook_id=7" });
    assert_eq!(send(&node, &ping).0, 200);
    ping["headers"] = json!({ "x-wc-webhook-topic": "order.created" });
    assert_eq!(send(&node, &ping).0, 401);
    let mut options = vector("azure_event_grid");
    options["method"] = "OPTIONS".into();
    options["headers"] = json!({ "webhook-request-origin": "grid.example" });
    assert!(
        send(&node, &options)
            .1
            .contains("webhook-allowed-origin: grid.example\r\n")
    );
    assert_eq!(send(&node, &edited(&options, "4711", "4712")).0, 401);
}

fn delivered(node: &Node) -> String {
    std::fs::read_to_string(node.dir.path().join("out")).unwrap_or_default()
}

#[test]
fn certificates_are_not_downloaded_over_plain_http_unless_it_is_allowed() {
    let (url, requests) = certificate_server();
    let hook = localized(&vector("paypal"), &url);
    let node = start(
        json!({ "paypal": hook["source"] }),
        &[("ANKUSA_EGRESS_ALLOW_HTTP", "false")],
    );
    let (status, _, body) = send(&node, &hook);
    assert_eq!(
        (status, &*body),
        (503, r#"{"error":"provider_unavailable"}"#)
    );
    assert_eq!(requests.try_recv().ok(), None);
}

#[test]
fn certificate_urls_may_be_private_in_the_file_but_not_in_a_managed_source() {
    let (url, requests) = certificate_server();
    let mut hook = localized(&vector("sns"), &url);
    let env = [
        ("ANKUSA_EGRESS_ALLOW_PRIVATE", "false"),
        ("ANKUSA_SOURCE_STORE_TYPE", "persistent"),
    ];
    let node = start(json!({ "sns": hook["source"] }), &env);
    assert_eq!(send(&node, &hook).0, 200);
    assert_eq!(requests.try_iter().count(), 1);

    let mut source = hook["source"].clone();
    (source["name"], source["sinks"]) = ("sns".into(), json!([{ "type": "log" }]));
    let (status, answer) = node.order("POST", "/v1/tenants/acme/sources", &source);
    assert_eq!(status, 201, "{answer}");
    hook["name"] = "acme/sns".into();
    for _ in 0..4 {
        assert_eq!(send(&node, &hook).0, 503);
    }
    assert_eq!(requests.try_recv().ok(), None);
}

#[test]
fn handshakes_paths_tokens_and_limits() {
    let none = json!({ "type": "none" });
    let options =
        json!({ "method": "OPTIONS", "headers": { "WebHook-Allowed-Origin": "{query:origin}" } });
    let sources = json!({
        "meta": vector("meta")["source"],
        "graph": vector("microsoft_graph")["source"],
        "events": { "verify": none, "handshakes": [options] },
        "basic": { "verify": { "type": "basic", "username": "u", "password": "p" } },
        "token": { "verify": { "type": "bearer", "from": "query:key", "secret": "hidden+1" }, "sub_paths": true },
        "small": { "verify": none, "max_body_bytes": 4 },
        "large": { "verify": none, "max_body_bytes": 200 },
    });
    let node = start(sources, &[("ANKUSA_HTTP_MAX_BODY_BYTES", "100")]);
    for (method, target, status, expected) in [
        ("POST", "typo?key=hidden", 404, "unknown_source"),
        ("HEAD", "meta", 200, "content-length: 0"),
        (
            "GET",
            "meta?hub.mode=subscribe&hub.challenge=17&hub.verify_token=token",
            200,
            "\r\n\r\n17",
        ),
        (
            "GET",
            "meta?hub.mode=subscribe&hub.challenge=17&hub.verify_token=x",
            401,
            "www-authenticate: signature",
        ),
        ("GET", "meta", 400, "invalid_handshake"),
        ("PUT", "meta", 405, "allow: post, head, get\r\n"),
        (
            "POST",
            "graph?validationToken=a%3A+%3Cb",
            200,
            "text/plain; charset=utf-8\r\n\r\na: <b",
        ),
        (
            "OPTIONS",
            "events?origin=a.example",
            200,
            "webhook-allowed-origin: a.example\r\n",
        ),
        (
            "OPTIONS",
            "events?origin=a%0D%0Ax:y",
            400,
            "invalid_handshake",
        ),
        ("OPTIONS", "app", 405, "allow: post, head\r\n"),
        ("POST", "basic", 401, "www-authenticate: basic realm="),
        ("POST", "app/", 201, "accepted"),
        ("POST", "default/app/", 201, "accepted"),
        ("POST", "app//", 404, "not_found"),
        ("POST", "app/topic/x/", 404, "not_found"),
        (
            "POST",
            "token?key=other",
            401,
            "www-authenticate: bearer realm=",
        ),
        (
            "POST",
            "token?key=hidden+1&key=x",
            401,
            "malformed_signature",
        ),
        ("POST", "token/a/%2E./b?key=hidden+1", 404, "not_found"),
        ("POST", "default/token/x?key=hidden+1", 201, "accepted"),
        (
            "POST",
            "token/topic/x/?a=%2f+&k%65y=hidden%2B1&keys",
            201,
            "accepted",
        ),
    ] {
        let (got, head, body) = send(&node, &json!({ "method": method, "name": target }));
        assert!(
            got == status && (head.clone() + &body).contains(expected),
            "{target}: {head}{body}"
        );
    }
    node.until("the two hooks are delivered", || {
        delivered(&node).matches('\n').count() >= 2
    });
    let out = delivered(&node);
    assert_eq!(out.lines().count(), 2, "{out}");
    assert!(
        out.contains("\"a=%2f+&keys\"") && out.contains("\"/topic/x/\""),
        "{out}"
    );

    for (name, bytes, status) in [
        ("small", 4, 201),
        ("app", 101, 413),
        ("large", 200, 201),
        ("large", 201, 413),
    ] {
        assert_eq!(
            send(&node, &json!({ "name": name, "body": "x".repeat(bytes) })).0,
            status,
            "{name}"
        );
    }
    let chunked = "POST /webhooks/small HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n5\r\n12345\r\n0\r\n\r\n";
    assert_eq!(send_raw(&node, chunked).0, 413);
    for words in [
        ["no source has this path", "/webhooks/typo"],
        ["\"large\"", "\"bytes\":201"],
        ["\"small\"", "\"limit\":4"],
    ] {
        node.until(words[1], || {
            node.log()
                .lines()
                .any(|line| words.iter().all(|word| line.contains(word)))
        });
    }
    assert!(!(out + &node.log()).contains("hidden"));
}
