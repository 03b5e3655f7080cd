//! `sign_as: provider` against the node's verifiers. `tests/provider_libraries` uses the providers' own libraries.

use std::io::Write as _;

use base64::prelude::*;

use super::*;
use crate::broker_sinks::servers::Daemon;
use crate::harness::{Node, Sink, binary, connect, free_port, post_to, read_answer};
use crate::replays::{finish, start_job};

/// Both are valid as text, hex and base64.
pub(super) const SECRET: &str = "00112233445566778899aabbccddeeff";
pub(super) const SINK_SECRET: &str = "ffeeddccbbaa99887766554433221100";

pub(super) fn signed_sink(sink: &Sink, name: &str) -> Value {
    json!({
        "type": "http", "url": format!("http://{}/{name}", sink.address), "sign_as": "provider", "secret": SINK_SECRET,
        "signed_url": format!("https://hooks.example/webhooks/{name}"),
    })
}

/// Takes the next delivery, as a vector for a handler that has the sink's secret.
pub(super) fn delivered(node: &Node, sink: &Sink, source: &Value) -> Value {
    let (head, body) = node.until_some(&source.to_string(), || sink.seen.lock().unwrap().pop());
    let target = &head.split(' ').nth(1).unwrap()[1..];
    let (name, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    let mut headers = serde_json::Map::new();
    for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
        let is_repeated = !["host", "content-length"].contains(&name)
            && headers.insert(name.into(), value.into()).is_some();
        assert!(!is_repeated, "{head}");
    }
    let source: Value =
        serde_json::from_str(&source.to_string().replace(SECRET, SINK_SECRET)).unwrap();
    json!({ "name": name, "source": source, "query": query, "headers": headers, "body": String::from_utf8(body).unwrap() })
}

pub(super) fn verdict(vector: &Value) -> String {
    block_on(Receiver::new(vector).screen(vector, jiff::Timestamp::now().as_second() as u64))
}

pub(super) fn send(node: &Node, tenant: &str, name: &str, body: Option<&str>) {
    let options = body.map_or(
        json!({}),
        |body| json!({ "body_base64": BASE64_STANDARD.encode(body) }),
    );
    let (_, sent) = node.order(
        "POST",
        &format!("/v1/tenants/{tenant}/sources/{name}/test-hooks"),
        &options,
    );
    assert_eq!(sent["accepted"], true, "{name}: {sent}");
}

#[test]
fn every_preset_with_a_shared_secret_is_signed_with_the_secret_of_the_sink() {
    let sink = Sink::start(200);
    let mut sources = shared_secret_presets();
    assert!(sources.len() >= 66);
    for (name, source) in &mut sources {
        source["sinks"] = json!([signed_sink(&sink, name)]);
    }
    let yaml = String::from_iter(
        sources
            .iter()
            .map(|(name, source)| format!("  {name}: {source}\n")),
    );
    let node = Node::start_as(sink.address, &[], "", &yaml);
    for (name, source) in &sources {
        let body = match name.as_str() {
            "linear" => Some(r#"{ "n": 1.10, "webhookTimestamp": 1700000000000 }"#),
            "microsoft_graph" => {
                Some(r#"{"value":[{"clientState":""} , { "n": 1.10, "clientState":""}]}"#)
            }
            _ => None,
        };
        send(&node, "default", name, body);
        let vector = delivered(&node, &sink, source);
        assert_eq!(verdict(&vector), "Verified", "{vector}");
        assert!(!vector.to_string().contains(SECRET), "{vector}");
        assert_eq!(
            text(&vector["body"]).contains(r#"{ "n": 1.10, "#),
            body.is_some(),
            "{vector}"
        );
        let header = |name: &str| text(&vector["headers"][name]);
        match name.as_str() {
            "hubspot" => assert_eq!(header("x-hubspot-request-timestamp").len(), 13),
            "twitch" => assert!(header("twitch-eventsub-message-timestamp").ends_with('Z')),
            "paddle" => assert!(header("paddle-signature").contains(";h1=")),
            "linear" => assert!(
                text(&vector["body"]).contains(&format!(": {} ", header("linear-timestamp")))
            ),
            "gitea" => assert_eq!(
                header("x-gitea-signature"),
                &header("x-hub-signature-256")[7..]
            ),
            "recurly" => assert_eq!(header("recurly-signature").find(','), Some(13)),
            "shopify" => assert_eq!(header("x-shopify-shop-domain"), "example.myshopify.com"),
            "workos" => assert_eq!(header("workos-signature").find(", v1="), Some(15)),
            "svix" => assert_eq!(header("svix-signature"), header("webhook-signature")),
            _ => {}
        }
    }
}

#[test]
fn transformed_split_released_and_replayed_hooks_are_signed_and_flagged_ones_are_not() {
    let sink = Sink::start(200);
    let settings = "source_store: { type: persistent }\narchive: { roll_ms: 100, store: { type: local, root: ./archive } }\n";
    let held = json!({ "provider": "gitlab", "secret": "an-outdated-secret", "on_verify_failure": "quarantine", "sinks": [signed_sink(&sink, "held")] });
    let node = Node::start_as(sink.address, &[], settings, &format!("  held: {held}\n"));
    let create = |name: &str, mut source: Value, transform: Option<&str>| {
        source["secret"] = SECRET.into();
        let mut request = source.clone();
        request["name"] = name.into();
        request["sinks"] = json!([signed_sink(&sink, name)]);
        if let Some(transform) = transform {
            request["sinks"][0]["transform"] = transform.into();
        }
        let (status, answer) = node.order("POST", "/v1/tenants/acme/sources", &request);
        assert_eq!(status, 201, "{answer}");
        source
    };
    let expect = |source: &Value, expected: &str, body: &str| {
        let vector = delivered(&node, &sink, source);
        assert_eq!(
            (verdict(&vector).as_str(), text(&vector["body"])),
            (expected, body),
            "{vector}"
        );
    };
    let post = |name: &str, headers: Value| {
        let mut stream = connect(node.ingest);
        write!(
            stream,
            "{}{{}}",
            head(&json!({ "name": name, "headers": headers, "body": "{}" }))
        )
        .unwrap();
        read_answer(&mut stream).unwrap().0
    };

    let shaped = create(
        "shaped",
        json!({ "provider": "slack", "forward_headers": ["accept"] }),
        Some("body.data"),
    );
    send(&node, "acme", "shaped", Some(r#"{"data":[1]}"#));
    expect(&shaped, "Verified", "[1]");

    let split = create(
        "split",
        json!({ "provider": "gocardless", "split": true }),
        None,
    );
    for (batch, element) in [
        (r#"{"events":[{"id": 1}]}"#, r#"{"events":[{"id": 1}]}"#),
        (
            r#"{"events":[{"id": 1},{"id": 2}],"meta":7}"#,
            r#"{"events":[{"id": 2}],"meta":7}"#,
        ),
    ] {
        send(&node, "acme", "split", Some(batch));
        expect(&split, "Verified", element);
    }

    let flagged = create(
        "flagged",
        json!({ "provider": "svix", "on_verify_failure": "accept_flag" }),
        None,
    );
    assert_eq!(
        post("acme/flagged", json!({ "svix-signature": "v1,AAAA" })),
        201
    );
    expect(&flagged, "missing_signature", "{}");

    node.until("the archive", || node.get("/v1/wal").1["wal"]["hooks"] == 0);
    let now_ms = jiff::Timestamp::now().as_millisecond();
    for (name, source, expected, body) in [
        ("shaped", &shaped, "Verified", "[1]"),
        ("flagged", &flagged, "missing_signature", "{}"),
    ] {
        let job = json!({ "kind": "archive", "tenant": "acme", "source": name, "since": now_ms - 3_600_000, "until": now_ms });
        finish(&node, &start_job(&node, &job));
        expect(source, expected, body);
    }

    assert_eq!(post("held", json!({ "x-gitlab-token": SECRET })), 202);
    crate::reload::edit(&node, "an-outdated-secret", SECRET);
    node.reload();
    finish(
        &node,
        &start_job(&node, &json!({ "kind": "quarantine", "source": "held" })),
    );
    expect(
        &json!({ "provider": "gitlab", "secret": SECRET }),
        "Verified",
        "{}",
    );
}

#[test]
fn listen_adds_no_signature_of_its_own() {
    let sink = Sink::start(200);
    let source = json!({
        "provider": "svix", "secret": SECRET, "on_verify_failure": "accept_flag",
        "sinks": [{ "type": "pull", "sign_as": "provider", "secret": SINK_SECRET }],
    });
    let settings = format!("pull: {{ port: {} }}\n", free_port().port());
    let node = Node::start_as(sink.address, &[], &settings, &format!("  s: {source}\n"));
    let url = format!("http://{}/s", sink.address);
    let _listen = Daemon::spawn(
        binary()
            .args(["listen", "--forward-to", &url, "--config"])
            .arg(node.file()),
    );
    send(&node, "default", "s", None);
    assert_eq!(verdict(&delivered(&node, &sink, &source)), "Verified");
    node.post("s", &json!({}));
    assert_eq!(
        verdict(&delivered(&node, &sink, &source)),
        "missing_signature"
    );
}

#[test]
fn settings_that_cannot_work_are_refused_with_the_reason() {
    let (http, open) = ("type: http, url: 'https://app.example/'", "verify: none");
    for (source, sink, why) in [
        (
            "provider: paypal, webhook_id: W",
            "HTTP, SIGNED",
            "private key",
        ),
        (open, "HTTP, SIGNED", "verifies nothing"),
        (
            open,
            "HTTP, allow_unsigned: true, forward: [credentials], auth: { type: token_file, path: t }",
            "cannot be combined with auth",
        ),
        (
            "provider: adyen, secret: ab",
            "HTTP, sign_as: provider, secret: xyz",
            "hex digits",
        ),
        (
            "provider: twilio, secret: s",
            "type: pull, SIGNED",
            "signs the URL",
        ),
        (
            "provider: gitlab, secret: s",
            "HTTP, SIGNED, headers: { X-Gitlab-Token: t }",
            "cannot be combined",
        ),
        (open, "HTTP, headers_from: body.headers", "constant names"),
        (
            open,
            "HTTP, headers_from: '{body.name: 1}'",
            "constant names",
        ),
        (
            open,
            r#"HTTP, headers_from: '{"Host": body.host}'"#,
            "ankusa sets this header",
        ),
        (
            open,
            "HTTP, path_from: body.id | urlencode",
            "remove urlencode",
        ),
        (
            "verify: none, methods: [GET], handshakes: [{ method: GET }]",
            "type: log",
            "answered and not stored",
        ),
    ] {
        let sink = sink
            .replace("HTTP", http)
            .replace("SIGNED", &format!("sign_as: provider, secret: {SECRET}"));
        let error = load(&format!(
            "sources: {{ s: {{ {source}, sinks: [{{ {sink} }}] }} }}"
        ))
        .err()
        .unwrap();
        assert!(error.to_string().contains(why), "{sink}: {error}");
    }
}

#[test]
fn a_verified_signature_is_reused_only_for_the_same_secret_and_body() {
    use aws_lc_rs::hmac;
    let sink = Sink::start(200);
    let source = |secret: &str, paused: bool, transform: Option<&str>| {
        let mut signed = signed_sink(&sink, "code");
        signed["secret"] = secret.into();
        signed["paused"] = paused.into();
        if let Some(transform) = transform {
            signed["transform"] = transform.into();
        }
        json!({ "provider": "github", "secret": secret, "sinks": [signed] })
    };
    let node = Node::start(sink.address);
    for (secret, transform) in [
        (SINK_SECRET, None),
        (SECRET, None),
        (SINK_SECRET, Some("[body]")),
    ] {
        node.config(&format!("  code: {}\n", source(secret, true, transform)));
        node.reload();
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), b"{}");
        let head = format!("x-hub-signature-256: sha256={}\r\n", hex::encode(tag));
        assert_eq!(post_to(node.ingest, "/webhooks/code", &head, b"{}").0, 201);
        let current = source(SINK_SECRET, false, transform);
        node.config(&format!("  code: {current}\n"));
        node.reload();
        assert_eq!(verdict(&delivered(&node, &sink, &current)), "Verified");
    }
}
