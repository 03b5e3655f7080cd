#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::io::Write;
use std::sync::Arc;

use ankusa_config::routing::RoutingConfig;
use ankusa_config::{Env, load_bytes};
use futures_lite::future::block_on;
use serde_json::{Value, json};

use super::*;

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const HEADERS: [(&[u8], &[u8]); 3] = [(b"X-Event", b"push"), (b"X-Tag", b"a"), (b"x-tag", b"b")];

fn load(source: &Value) -> Result<Arc<RoutingConfig>, String> {
    let text = json!({ "sources": { "s": source } }).to_string();
    let loaded = load_bytes(
        text.as_bytes(),
        "f".as_ref(),
        &Env::of(&[("SECRET", "canary")]),
    );
    Ok(Arc::clone(
        loaded
            .map_err(|error| error.to_string())?
            .config
            .source("default", "s")
            .unwrap()
            .routing()
            .unwrap(),
    ))
}

fn source(event_type: Value, mut sink: Value) -> Value {
    sink["type"] = sink.get("type").cloned().unwrap_or("log".into());
    json!({ "verify": "none", "event_type": event_type, "on_no_match": "discard", "sinks": [sink] })
}

fn request<'a>(content_type: &'a str, body: &'a [u8]) -> Request<'a> {
    Request::incoming(
        &HEADERS,
        content_type.as_bytes(),
        b"/webhooks/s/eu?mode=a+b",
        body,
    )
}

/// `match`, `skip`, or the error because of which the sink receives the hook.
fn verdict(sink: Value, content_type: &str, body: &[u8]) -> String {
    let config = load(&source(json!({ "json": "type" }), sink)).unwrap();
    let decision = block_on(Reading::new(&config, request(content_type, body)).select(never_yield));
    match (decision.skips(0), decision.error(0)) {
        (true, _) => "skip".into(),
        (false, None) => "match".into(),
        (false, Some(error)) => error.to_string(),
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn patterns_match_whole_types() {
    for (pattern, event, expected) in [
        ("invoice.paid", "invoice.paid", true),
        ("invoice", "invoice.paid", false),
        ("Invoice.*", "invoice.paid", false),
        ("invoice.*", "invoice.payment.failed", true),
        ("invoice.*", "invoiceitem.created", false),
        ("*.failed", "charge.failed", true),
        ("a*b*c", "a-c-b-c", true),
        ("a*b*c", "a-c", false),
        ("ab*ba", "aba", false),
        ("*", "x", true),
    ] {
        assert_eq!(
            ankusa_syntax::wildcard::matches(pattern, event),
            expected,
            "{pattern} {event}"
        );
    }
}

#[test]
fn the_type_is_read_from_each_kind_of_field() {
    let parts = json!({ "parts": [{ "header": "x-event" }, { "json": "action" }] });
    for (from, content_type, body, expected) in [
        (
            json!("stripe"),
            JSON,
            r#"{"data":{"type":"x"},"type":"a\u002eb" ?"#,
            Some("a.b"),
        ),
        (
            json!("mailgun"),
            JSON,
            r#"{"event-data":{"event":"opened"}}"#,
            Some("opened"),
        ),
        (
            json!({ "json": "$.e[1]" }),
            JSON,
            r#"{"e":[1,2]}"#,
            Some("2"),
        ),
        (json!({ "form": "kind" }), FORM, "a=1&kind=b+c", Some("b c")),
        (
            json!({ "form": "kind" }),
            FORM,
            r#"{"url":"?a&kind=b&"}"#,
            None,
        ),
        (json!({ "header": "X-Tag" }), JSON, "", None),
        (
            parts.clone(),
            JSON,
            r#"{"action":"opened"}"#,
            Some("push.opened"),
        ),
        (
            parts.clone(),
            FORM,
            "payload=%7B%22action%22%3A%22a%22%7D",
            Some("push.a"),
        ),
        (parts.clone(), JSON, "{}", Some("push")),
        (parts, JSON, "broken", None),
        (json!("stripe"), JSON, r#"{"type":"a\r\nb: c"}"#, None),
        (json!("stripe"), JSON, r#"{"type":""}"#, None),
        (json!("stripe"), JSON, r#"{"type":{"a":1}}"#, None),
        (
            json!("stripe"),
            JSON,
            &json!({ "type": "a".repeat(201) }).to_string(),
            None,
        ),
    ] {
        let config = load(&source(from, json!({}))).unwrap();
        let request = request(content_type, body.as_bytes());
        let shaped = block_on(shape(&config, &config.sinks[0], &request, never_yield));
        assert_eq!(
            shaped.event.as_ref().map(EventType::as_str),
            expected,
            "{body}"
        );
    }
}

#[test]
fn a_filter_skips_a_hook_only_if_it_could_be_evaluated() {
    let large = json!({ "when": "body.data.amount >= 100" });
    let both = json!({ "events": ["a.*"], "when": "body.n > 1" });
    for (sink, content_type, body, expected) in [
        (&large, JSON, r#"{"data":{"amount":100}}"#, "match"),
        (&large, FORM, r#"{"data":{"amount":99}}"#, "skip"),
        (&large, JSON, r#"{"data":null}"#, "skip"),
        (
            &large,
            JSON,
            r#"{"data":{"amount":1,"amount":500}}"#,
            "match",
        ),
        (
            &large,
            JSON,
            r#"{"data":{"amount":"5"}}"#,
            "cannot compare string",
        ),
        (
            &large,
            JSON,
            r#"{"data":{"amount":1},"#,
            "the body is not JSON",
        ),
        (&large, JSON, "", "the body is not JSON"),
        (&large, FORM, "not json", "the body is not JSON"),
        (&large, FORM, "amount=1", "the body is a form"),
        (&both, JSON, r#"{"type":"a.b","n":2}"#, "match"),
        (&both, JSON, r#"{"type":"b","n":2}"#, "skip"),
        (&both, JSON, r#"{"n":2}"#, "the event type cannot be read"),
        (&both, JSON, r#"{"n":1}"#, "skip"),
        (
            &json!({ "when": "event == 'a'" }),
            JSON,
            "{}",
            "the event type cannot be read",
        ),
        (
            &json!({ "when": "body.To == '+1'" }),
            FORM,
            "To=%2B1&a=b",
            "match",
        ),
        (
            &json!({ "when": "body.s[0] == 'x'" }),
            JSON,
            r#"{"s":"xy"}"#,
            "match",
        ),
        (
            &json!({ "when": "path is endingwith '/us'" }),
            JSON,
            "broken",
            "skip",
        ),
    ] {
        let found = verdict(sink.clone(), content_type, body.as_bytes());
        assert!(found.starts_with(expected), "{sink} {body}: {found}");
    }
    assert_eq!(
        verdict(both, JSON, &gzip(br#"{"type":"a.b","n":0}"#)),
        "skip"
    );
    let expanding = verdict(large, JSON, &gzip(&vec![b' '; 8 << 20]));
    assert!(expanding.contains("decompression limit"), "{expanding}");
}

#[test]
fn expressions_see_the_headers_the_query_and_the_path() {
    for when in [
        "headers['X-EVENT'] == 'push' and headers.x_event == 'push'",
        "headers['x-tag'] == 'a, b' and headers['content-type'] == 'application/json'",
        "headers | list == ['content-type', 'x-event', 'x-tag'] and 'x-none' not in headers",
        "query.mode == 'a b' and query.none is undefined and path == '/webhooks/s/eu'",
    ] {
        assert_eq!(
            verdict(json!({ "when": when }), JSON, b""),
            "match",
            "{when}"
        );
    }
}

#[test]
fn a_field_of_a_large_body_is_read_in_steps() {
    let mut source = source(json!({ "json": "type" }), json!({ "when": "body.n == 2" }));
    source["group_by"] = "body.n".into();
    let config = load(&source).unwrap();
    let body = json!({ "padding": vec!["x"; 1 << 20], "n": 1, "type": "t" }).to_string();
    let pauses = Cell::new(0);
    let pause = || async { pauses.set(pauses.get() + 1) };
    let mut reading = Reading::new(&config, request(JSON, body.as_bytes()));
    assert!(block_on(reading.select(pause)).skips(0));
    assert!(pauses.take() > 100);
    assert_eq!(block_on(reading.event_type(pause)).unwrap().as_str(), "t");
    assert_eq!(block_on(reading.group(pause)).unwrap().as_str(), "1");
    assert_eq!(pauses.get(), 0, "the body was scanned again");
}

#[test]
fn a_transform_and_a_key_have_a_result_or_a_reason() {
    let shaped = |text: &str| {
        let sink = json!({ "type": "nats", "servers": "n:1", "subject": "s", "transform": text, "key_from": text });
        let config = load(&source(json!("stripe"), sink)).unwrap();
        let request = request(
            JSON,
            br#"{"type":"t","id":18446744073709551616,"s":"a\nb"}"#,
        );
        let request = request.showing(&|name| name != b"X-Event");
        let shaped = block_on(shape(&config, &config.sinks[0], &request, never_yield));
        (shaped.body.unwrap(), shaped.key.unwrap())
    };
    let (text, id) = ("text/plain; charset=utf-8", "18446744073709551616");
    assert_eq!(
        shaped("event ~ headers.x_event"),
        (Ok((text, "t".into())), Ok("t".into()))
    );
    assert_eq!(shaped("body.id"), (Ok((JSON, id.into())), Ok(id.into())));
    let invalid = Err(RoutingError::InvalidKey);
    assert_eq!(
        shaped("body.s"),
        (Ok((text, "a\nb".into())), invalid.clone())
    );
    assert_eq!(shaped("[none]"), (Ok((JSON, "[null]".into())), invalid));
    assert_eq!(
        shaped("body.none"),
        (Err(RoutingError::Undefined), Err(RoutingError::Undefined))
    );
}

#[test]
fn invalid_settings_name_the_key_and_the_cause() {
    let sink = |keys| source(json!("none"), keys);
    let mut unarchived = sink(json!({ "when": "true" }));
    unarchived["on_no_match"] = "archive".into();
    for (source, expected) in [
        (unarchived, "sinks[0].when: needs the archive"),
        (
            sink(json!({ "events": ["a"] })),
            "sinks[0].events: needs an event type",
        ),
        (
            sink(json!({ "transform": "event" })),
            "sinks[0].transform: needs an event type",
        ),
        (
            sink(json!({ "when": "body.a ==" })),
            "sinks[0].when: invalid expression at line 1, column",
        ),
        (
            sink(json!({ "when": "'${SECRET}'" })),
            "${…} is not allowed",
        ),
        (
            sink(json!({ "transform": "'${file:/missing}'" })),
            "${…} is not allowed",
        ),
        (sink(json!({ "transform": { "a": 1 } })), "as a string"),
        (sink(json!({ "key_from": "body.id" })), "sinks[0].key_from"),
        (
            source(json!("github"), json!({ "events": [] })),
            "must list 1 to 512",
        ),
        (
            source(json!({ "header": "a", "json": "b" }), json!({})),
            "needs exactly one of",
        ),
        (
            source(json!({ "header": "cookie" }), json!({})),
            "never stored",
        ),
    ] {
        let error = load(&source).unwrap_err();
        assert!(
            error.contains(expected) && !error.contains("canary"),
            "{source}: {error}"
        );
    }
}

/// The body that a sink with this transform receives, or the error.
fn transformed(transform: &str, content_type: &str, body: &[u8]) -> String {
    let config = load(&source(
        json!("none"),
        json!({ "transform": transform, "type": "file", "path": "f" }),
    ))
    .unwrap();
    let request = request(content_type, body);
    let shaped = block_on(shape(&config, &config.sinks[0], &request, never_yield));
    shaped
        .body
        .unwrap()
        .map_or_else(|error| error.to_string(), |(_, text)| text)
}

#[test]
fn forms_and_other_text_are_read_without_loss() {
    let repeated = "topic=sales&n=1&topic=support";
    let large = format!("a={}", "b".repeat(3_000_000));
    let (latin, latin_form) = (
        "text/plain; charset=\"ISO-8859-1\"",
        format!("{FORM}; charset=latin1"),
    );
    for (transform, content_type, body, expected) in [
        (
            "body",
            FORM,
            repeated.as_bytes(),
            r#"{"topic":["sales","support"],"n":"1"}"#,
        ),
        (
            "['sales' in body.topic, body.topic[0], body.topic | join]",
            FORM,
            repeated.as_bytes(),
            r#"[true,"sales","salessupport"]"#,
        ),
        (
            "[body.topic == 'support', body.topic | upper]",
            FORM,
            repeated.as_bytes(),
            r#"[true,"SUPPORT"]"#,
        ),
        (
            "body | urlencode",
            FORM,
            repeated.as_bytes(),
            "topic=sales&topic=support&n=1",
        ),
        (
            "body.name",
            FORM,
            b"name=J%F6rg&charset=windows-1252",
            "Jörg",
        ),
        ("body.name", &latin_form, b"name=J%F6rg", "Jörg"),
        (
            "body.name",
            FORM,
            b"name=J%F6rg",
            "a field that the expression reads is not valid",
        ),
        ("body.id", FORM, b"name=J%F6rg&id=a+b", "a b"),
        (
            "body.a",
            FORM,
            large.as_bytes(),
            "the body is a form of more than 2 MiB",
        ),
        (
            "{'xml': raw}",
            "text/xml",
            b"<a>1</a>",
            r#"{"xml":"<a>1</a>"}"#,
        ),
        ("raw", latin, b"J\xf6rg", "Jörg"),
        ("raw ~ body.a", JSON, &gzip(b"{\"a\": 1}"), "{\"a\": 1}1"),
    ] {
        let found = transformed(transform, content_type, body);
        assert!(found.starts_with(expected), "{transform}: {found}");
    }
}

#[test]
fn a_path_that_enters_a_string_gets_a_hint() {
    let when =
        "body.Message.state or body.message.data.a.b or body.Type.x or body.Type[0] or body.x.y";
    let config = load(&source(json!("none"), json!({ "when": when }))).unwrap();
    let body =
        br#"{"Type": "N", "Message": "{\"state\": 1}", "message": {"data": "eyJhIjoxfQ=="}}"#;
    assert_eq!(
        hints(&config.sinks[0], &request(JSON, body)),
        [
            "body.Message is a string; write (body.Message | fromjson).state",
            "body.Type is a string, so body.Type.x is missing",
            "body.message.data is a string; write (body.message.data | b64decode | fromjson).a.b",
        ]
    );
}

#[test]
fn a_key_with_a_missing_part_is_no_key() {
    let body = br#"{"repo":"r","n":7,"null":null,"empty":[],"items":[{"id":1},{}]}"#;
    for (part, expected) in [
        ("body.n", Some("7")),
        ("body.pr.n | default(0)", Some("0")),
        ("body.pr | lower | default('')", Some("")),
        ("(body.n ~ body.pr) | d('x')", Some("x")),
        ("body.pr or body.n", Some("7")),
        ("body.pr if body.pr is defined else 'x'", Some("x")),
        ("[body.pr, body.n] | select | first", Some("7")),
        ("[body.repo, body.n] | join('-') | upper", Some("R-7")),
        ("body.pr.n", None),
        ("body.null", None),
        ("headers.x_other", None),
        ("query.other", None),
        ("body.pr | string", None),
        ("body.pr | int", None),
        ("body.pr | length", None),
        ("body.pr | default(body.other)", None),
        ("body.pr[:8]", None),
        ("(body.n ~ body.pr)[:1]", None),
        ("(body.n ~ body.pr) | b64encode", None),
        ("body.items[-1].id", None),
        ("[body.n, body.pr] | join('-')", None),
        ("{'a': body.pr} | tojson", None),
        ("body.items | map(attribute='id') | join", None),
        ("body.empty | each(item.id) | join", None),
    ] {
        let key = format!("body.repo ~ '#' ~ ({part})");
        let mut source = source(json!({ "json": "type" }), json!({}));
        source["group_by"] = key.into();
        let (config, request) = (load(&source).unwrap(), request(JSON, body));
        let expected = expected
            .map(|part| format!("r#{part}"))
            .ok_or(RoutingError::Undefined);
        let group = block_on(Reading::new(&config, request).group(never_yield));
        assert_eq!(group.map(|key| key.as_str().to_owned()), expected, "{part}");
    }
}

#[test]
fn a_filter_has_no_answer_for_a_member_of_an_array() {
    let error = Unreadable::Array.to_string();
    for (when, body, expected) in [
        ("body.type == 'a'", r#"[{"type":"a"}]"#, &*error),
        (
            "body.data.type == 'a'",
            r#"{"data":[{"type":"a"}]}"#,
            &*error,
        ),
        ("body.data.type == 'a'", r#"{"data":[ ]}"#, "skip"),
        ("body.ok and body.data.type", r#"{"data":[1]}"#, "skip"),
        ("body[1].type == 'a'", r#"[{"type":"a"}]"#, "skip"),
    ] {
        let verdict = verdict(json!({ "when": when }), JSON, body.as_bytes());
        assert!(verdict.starts_with(expected), "{when}: {verdict}");
    }
}

#[test]
fn with_an_envelope_the_dedupe_key_must_be_in_the_element() {
    for (key, is_valid) in [("id", false), ("a[0].id", false), ("a[0].e[0].id", true)] {
        let mut source = source(json!({ "json": "type" }), json!({}));
        source["split"] = json!({ "json": "a[*].e", "keep_envelope": true });
        source["dedupe"] = json!({ "json": key });
        match load(&source) {
            Ok(_) => assert!(is_valid, "{key}"),
            Err(error) => assert!(!is_valid && error.contains("reads the envelope"), "{error}"),
        }
    }
}

#[test]
fn a_reused_scan_gives_the_same_fields() {
    let with_index = |paths: &str| {
        let mut source = source(json!({ "json": "type" }), json!({ "when": "body.a" }));
        source["index"] = json!({ "field": paths });
        load(&source).unwrap()
    };
    let at_arrival = with_index("body.a, body['a'], body.b[1].c");
    let reloaded = with_index("body.a, body.d[1].c");
    for (body, is_kept) in [
        (
            r#"{"type":"t","a":1,"b":[{},{"c":"x"}],"d":[0,{"c":"y"}],"a":2} "#,
            true,
        ),
        ("\u{feff}{\"a\":{}}", true),
        (r#"{"type":"t","a":1,"b":["#, false),
        ("payload=%7B%22a%22%3A1%7D", false),
    ] {
        let request = request(FORM, body.as_bytes());
        let mut first = Reading::new(&at_arrival, request);
        block_on(first.select(never_yield));
        let scans = BodyScans::default();
        let id = ankusa_wal::HookId([1; 16]);
        if let Some(found) = first.into_found() {
            scans.insert(id, &at_arrival, found);
        }
        let scan = scans.take(id);
        assert_eq!(scan.is_some(), is_kept, "{body}");
        for config in [&at_arrival, &reloaded] {
            let read = |scan: Option<&BodyScan>| {
                let mut reading = Reading::new(config, request);
                if let Some(scan) = scan {
                    reading.reuse(scan);
                }
                (
                    block_on(reading.event_type(never_yield)),
                    reading.field_values("*"),
                )
            };
            assert_eq!(read(scan.as_deref()), read(None), "{body}");
        }
    }
}

#[test]
fn scans_that_nobody_takes_are_dropped_at_the_limit() {
    let config = load(&source(
        json!({ "json": "type" }),
        json!({ "when": "body.a" }),
    ))
    .unwrap();
    let mut reading = Reading::new(&config, request(FORM, br#"{"type":"t","a":1}"#));
    block_on(reading.select(never_yield));
    let found = reading.into_found().unwrap();
    let id = |number: usize| ankusa_wal::HookId((number as u128).to_be_bytes());
    for (count, expected) in [
        (scans::SCANS_MAX, scans::SCANS_MAX),
        (scans::SCANS_MAX + 1, 1),
    ] {
        let scans = BodyScans::default();
        for number in 0..count {
            scans.insert(id(number), &config, found.clone());
        }
        let kept = Vec::from_iter((0..count).filter(|number| scans.take(id(*number)).is_some()));
        assert_eq!(kept, Vec::from_iter(count - expected..count));
    }
}

#[test]
fn an_invalid_path_of_an_index_loads_and_may_hide_a_value() {
    let mut settings = source(json!({ "json": "type" }), json!({}));
    settings["index"] = json!({ "customer": "body.b, body.a ~ 'x';" });
    let config = load(&settings).unwrap();
    let values =
        Reading::new(&config, request(JSON, br#"{"a":"1","b":"2"}"#)).field_values("customer");
    assert_eq!(values[0], Ok(GroupKey::new("2")));
    assert!(
        matches!(values[1..], [Err(RoutingError::Evaluation(_))]),
        "{values:?}"
    );
}
