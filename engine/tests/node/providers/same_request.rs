//! An existing handler receives a request that is equivalent to the provider's.

use aws_lc_rs::{digest, hmac};
use base64::prelude::*;

use super::sign_as::{SECRET, SINK_SECRET, delivered, send, signed_sink, verdict};
use super::*;
use crate::commands::{expect, init};
use crate::harness::{Node, Sink};
use crate::reload::edit;

pub(super) const ARCHIVE: &str =
    "archive: { roll_ms: 100, store: { type: local, root: ./archive } }\n";

/// A sink that signs with the secret of its source.
pub(super) fn adopted(sink: &Sink) -> Value {
    json!({ "name": "app", "type": "http", "url": format!("http://{}/s", sink.address), "sign_as": "provider" })
}

/// Starts a node with the source `s`.
pub(super) fn start(sink: &Sink, source: &Value) -> Node {
    Node::start_as(sink.address, &[], ARCHIVE, &format!("  s: {source}\n"))
}

fn post(node: &Node, query: &str, headers: Value, body: &str) -> Value {
    let request = json!({ "name": "s", "query": query, "headers": headers, "body": body });
    let (status, _, response) = serving::send(node, &request);
    assert!(status < 300, "{response}");
    serde_json::from_str(&response).unwrap()
}

#[test]
fn a_sink_without_a_secret_follows_a_rotation_of_the_source() {
    for provider in ["stripe", "github", "adyen", "svix", "sanity"] {
        let sink = Sink::start(200);
        let source = json!({ "provider": provider, "secret": [SECRET], "sinks": [adopted(&sink)] });
        let node = start(&sink, &source);
        let verifies_with = || {
            send(&node, "default", "s", None);
            let mut request = delivered(&node, &sink, &source);
            [SECRET, SINK_SECRET].map(|secret| {
                request["source"]["secret"] = secret.into();
                verdict(&request) == "Verified"
            })
        };
        assert_eq!(verifies_with(), [true, false], "{provider}");
        let both = format!(r#"{SINK_SECRET}","{SECRET}"#);
        edit(&node, SECRET, &both);
        node.reload();
        let has_list = ["stripe", "svix"].contains(&provider);
        assert_eq!(verifies_with(), [has_list, true], "{provider}");
        edit(&node, &both, SINK_SECRET);
        node.reload();
        assert_eq!(verifies_with(), [false, true], "{provider}");
    }
}

#[test]
fn proxy_headers_and_the_older_signature_of_hubspot_describe_the_delivery() {
    let sink = Sink::start(200);
    let source = json!({ "provider": "hubspot", "secret": SECRET, "sinks": [adopted(&sink)] });
    let node = start(&sink, &source);
    let line = "send --source s -d [] -H x-hubspot-signature-version:v2 -H x-forwarded-proto:https \
        -H x-forwarded-host:hooks.example -H x-forwarded-prefix:/in -H x-forwarded-for:192.0.2.1";
    expect(&node, line, 0, &[]);
    let headers = &delivered(&node, &sink, &source)["headers"];
    let url = format!(
        "{}://{}/s",
        text(&headers["x-forwarded-proto"]),
        text(&headers["x-forwarded-host"])
    );
    assert_eq!(source["sinks"][0]["url"], url);
    assert_eq!(headers["x-forwarded-prefix"], Value::Null);
    assert_eq!(headers["x-forwarded-for"], "192.0.2.1");
    let hash = digest::digest(&digest::SHA256, format!("{SECRET}POST{url}[]").as_bytes());
    assert_eq!(headers["x-hubspot-signature"], hex::encode(hash));
}

#[test]
fn a_new_signature_keeps_the_alphabet_and_padding() {
    let sink = Sink::start(200);
    let verify = json!({ "type": "hmac", "secret": SECRET, "signature_header": "sig", "encoding": "base64" });
    let source = json!({ "verify": verify, "sinks": [signed_sink(&sink, "s")] });
    let node = start(&sink, &source);
    let tag = |key: &str, body: &str| {
        hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()),
            body.as_bytes(),
        )
    };
    for engine in [BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD] {
        for body in (0..20).map(|number| number.to_string()) {
            post(
                &node,
                "",
                json!({ "sig": engine.encode(tag(SECRET, &body)) }),
                &body,
            );
            let request = delivered(&node, &sink, &source);
            assert_eq!(
                request["headers"]["sig"],
                engine.encode(tag(SINK_SECRET, &body))
            );
        }
    }
}

#[test]
fn a_credential_reaches_only_the_sink_that_asks_for_it_and_is_never_shown() {
    const PASSWORD: &str = "Basic dXNlcjpwYXNzd29yZA==";
    for split in [json!(false), json!({ "json": "$" })] {
        let [asking, other] = [200; 2].map(Sink::start);
        let url = |sink: &Sink| format!("http://{}/s", sink.address);
        let source = json!({
            "verify": { "type": "bearer", "header": "x-token", "scheme": "", "secret": SECRET }, "split": split,
            "sinks": [
                { "name": "asking", "type": "http", "url": url(&asking), "allow_unsigned": true, "forward": ["credentials"] },
                { "name": "other", "type": "http", "url": url(&other), "allow_unsigned": true, "transform": "headers",
                  "when": "headers['x-ankusa-credential'] is undefined" },
                { "type": "log", "paused": true },
            ],
        });
        let mut node = start(&asking, &source);
        let stored = post(
            &node,
            "",
            json!({ "X-Token": SECRET, "Authorization": PASSWORD }),
            "[{}]",
        );
        let headers = &delivered(&node, &asking, &source)["headers"];
        assert_eq!(
            [&headers["x-token"], &headers["authorization"]],
            [SECRET, PASSWORD]
        );
        let id = text(&stored["id"]);
        let mut shown = vec![
            delivered(&node, &other, &source).to_string(),
            expect(&node, &format!("hook show {id} --body --json"), 0, &[]),
            expect(&node, &format!("sink test --id {id}"), 0, &[]),
        ];
        let preview = node.get(&format!("/v1/hooks/{id}/preview")).1.to_string();
        assert!(
            preview.contains(r#"["authorization","[REDACTED]"]"#),
            "{preview}"
        );

        edit(&node, r#"["credentials"]"#, "[]");
        node.reload();
        post(&node, "", json!({ "X-Token": SECRET }), "[{}]");
        node.stop();
        let dump = expect(&node, "wal dump --json --records", 0, &[]);
        assert_eq!(
            dump.matches("x-ankusa-credential").count(),
            2,
            "only the first hook has them"
        );
        shown.extend([preview, dump, node.log()]);
        for text in shown {
            assert!(!text.contains(SECRET) && !text.contains(PASSWORD), "{text}");
        }
    }
}

#[test]
fn an_element_of_a_batch_of_cloud_events_is_a_cloud_event() {
    const EVENT: &str = "application/cloudevents+json";
    const BATCH: &str = "application/cloudevents-batch+json";
    let [handler, plain] = [200; 2].map(Sink::start);
    let source = json!({
        "provider": "azure_event_grid", "secret": SECRET, "split": true,
        "sinks": [adopted(&handler), { "type": "http", "url": format!("http://{}/s", plain.address), "allow_unsigned": true }],
    });
    let node = start(&plain, &source);
    for (media_type, body) in [(BATCH, r#"[{"id":"1"}]"#), (EVENT, r#"{"id":"2"}"#)] {
        let headers = json!({ "content-type": format!("{media_type}; charset=utf-8") });
        post(&node, &format!("?token={SECRET}"), headers, body);
        for (sink, expected) in [
            (&plain, [EVENT, body.trim_matches(['[', ']'])]),
            (&handler, [media_type, body]),
        ] {
            let request = delivered(&node, sink, &source);
            assert_eq!(
                [&request["headers"]["content-type"], &request["body"]],
                expected
            );
        }
    }
}

#[test]
fn the_header_that_check_config_advises_makes_a_cloud_event_plain_json() {
    let sink = Sink::start(200);
    let plain = json!({ "type": "http", "url": format!("http://{}/s", sink.address), "allow_unsigned": true });
    for mut advised in [adopted(&sink), plain] {
        advised["headers"] = json!({ "content-type": "application/json" });
        let unchanged = json!({ "name": "unchanged", "type": "http", "url": advised["url"], "allow_unsigned": true, "paused": true });
        let source = json!({ "provider": "azure_event_grid", "secret": SECRET, "split": true, "sinks": [advised, unchanged] });
        let node = start(&sink, &source);
        let notes = crate::commands::expect(&node, "check-config", 0, &["sinks[1].url"]);
        assert_eq!(
            notes
                .matches("headers: { content-type: application/json }")
                .count(),
            1
        );
        let headers = json!({ "content-type": "application/cloudevents-batch+json" });
        post(
            &node,
            &format!("?token={SECRET}"),
            headers,
            r#"[{"id":"1"}]"#,
        );
        assert_eq!(
            delivered(&node, &sink, &source)["headers"]["content-type"],
            "application/json"
        );
    }
}

#[test]
fn the_event_type_of_a_preset_follows_an_explicit_split() {
    let graph = r#"{"value":[{"changeType":"a.b"}]}"#;
    for (provider, split, body) in [
        ("microsoft_graph", json!(true), graph),
        ("microsoft_graph", json!({ "json": "value" }), graph),
        (
            "hubspot",
            json!({ "json": "$", "keep_envelope": true }),
            r#"[{"subscriptionType":"a.b"}]"#,
        ),
        (
            "xero",
            json!({ "json": "events", "keep_envelope": true }),
            r#"{"events":[{"eventCategory":"a","eventType":"b"}]}"#,
        ),
    ] {
        let sink = Sink::start(200);
        let source = json!({ "provider": provider, "secret": SECRET, "split": split, "sinks": [adopted(&sink)] });
        let node = start(&sink, &source);
        send(&node, "default", "s", Some(body));
        assert_eq!(
            delivered(&node, &sink, &source)["headers"]["x-ankusa-event-type"],
            "a.b",
            "{source}"
        );
    }
}

#[test]
fn init_writes_a_valid_file_for_every_preset_with_a_secret() {
    for (provider, _) in shared_secret_presets() {
        for to in ["pull", "http://user:p%40ss@127.0.0.1:8080/a@b#rc=2"] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("ankusa.yml");
            let options = format!("--provider {provider} --to {to} --sign-as provider");
            let (code, text) = init::init(&dir, &options);
            assert_eq!(code, Some(0), "{text}");
            init::load_as_told(&file, &text, SECRET);
            let yaml = std::fs::read_to_string(file).unwrap();
            assert_eq!(yaml.matches(" secret: ").count(), 1, "{yaml}");
            assert!(
                yaml.contains("forward: [method, sub_path, query]"),
                "{yaml}"
            );
            if provider == "mailgun" && to != "pull" {
                assert!(yaml.contains("\"Basic dXNlcjpwQHNz\""), "{yaml}");
                assert!(yaml.contains("\"http://127.0.0.1:8080/a@b\""), "{yaml}");
            }
        }
    }
}

#[test]
fn a_query_that_no_sink_receives_is_reported_until_it_is_forwarded() {
    let sink = Sink::start(200);
    let mut handler = adopted(&sink);
    handler["forward"] = json!([]);
    let source = json!({ "provider": "azure_event_grid", "secret": SECRET, "dedupe": "none", "sinks": [handler] });
    let node = start(&sink, &source);
    let deliver = |parameters: &str| {
        post(
            &node,
            &format!("?token={SECRET}{parameters}"),
            json!({}),
            "[]",
        );
        text(&delivered(&node, &sink, &source)["query"]).to_owned()
    };
    let is_reported = || !crate::reload::problem(&node, "query_not_forwarded").is_null();
    deliver("");
    assert!(!is_reported());
    assert!(!deliver("&order=7").contains("order=7"));
    node.until("the warning", is_reported);
    edit(&node, r#","forward":[]"#, "");
    node.reload();
    assert!(deliver("&order=7").contains("order=7"));
    node.until("the end of the warning", || !is_reported());
}

#[test]
fn a_sink_that_repeats_the_secret_of_its_source_gets_a_note() {
    let sink = Sink::start(200);
    let source =
        json!({ "provider": "stripe", "secret": SECRET, "sinks": [signed_sink(&sink, "s")] });
    let node = start(&sink, &source);
    assert!(!expect(&node, "check-config", 0, &[]).contains("rotation"));
    edit(&node, SINK_SECRET, SECRET);
    expect(&node, "check-config", 0, &["does not follow its rotation"]);
}
