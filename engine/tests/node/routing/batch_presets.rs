//! `split: true`.

use super::batches::bodies;
use super::*;
use crate::commands::expect;
use crate::reload::problem;

/// Each provider has a source and a sink of its name.
fn start_presets(sink: &Sink, names: &[&str]) -> Node {
    let sources = names.iter().map(|name| {
        let own = http_sink(sink, name, "");
        let token = if ["meta", "whatsapp"].contains(name) { "verify_token: a-token-of-some-length," } else { "" };
        format!("  {name}: {{ provider: {name}, {token} verify: {{ type: none }}, split: true, sinks: [{own}] }}\n")
    });
    Node::start_as(sink.address, &[], DISK, &String::from_iter(sources))
}

#[track_caller]
fn send(node: &Node, source: &str, body: &str) {
    assert_eq!(
        post_raw(node, source, "", body.as_bytes()).0 / 100,
        2,
        "{source}"
    );
    until_finished(node);
}

#[test]
fn presets_tell_a_retry_from_another_event() {
    // An event, what a retry changes in it, what makes it another event, and its type.
    #[rustfmt::skip]
    let cases = [
        ("sendgrid", r#"[{"sg_event_id":"a","event":"open","timestamp":1}]"#, ["", ""], [":1", ":2"], "open"),
        ("hubspot", r#"[{"eventId":7,"objectId":1,"subscriptionType":"deal.creation","attemptNumber":0}]"#, [":0", ":3"], [":1", ":2"], "deal.creation"),
        ("azure_event_grid", r#"[{"id":"a","eventType":"made","data":1}]"#, ["", ""], [":1", ":2"], "made"),
        ("line", r#"{"events":[{"webhookEventId":"A1","type":"follow","deliveryContext":{"isRedelivery":false}}]}"#, ["false", "true"], ["A1", "A2"], "follow"),
        ("gocardless", r#"{"events":[{"id":"EV1","resource_type":"payments","action":"failed"}],"meta":"WB1"}"#, ["WB1", "WB2"], ["EV1", "EV2"], "payments.failed"),
        ("xero", r#"{"events":[{"resourceId":"r","eventCategory":"INVOICE","eventType":"UPDATE","eventDateUtc":"T1"}],"entropy":"X"}"#, ["X", "Y"], ["T1", "T2"], "INVOICE.UPDATE"),
    ];
    let sink = Sink::start(200);
    let node = start_presets(&sink, &cases.map(|case| case.0));
    for (name, body, retry, other, kind) in cases {
        for ([from, to], count) in [(["", ""], 1), (retry, 1), (other, 2)] {
            assert_eq!(
                post_raw(&node, name, "", body.replace(from, to).as_bytes()).0,
                200,
                "{name}"
            );
            until_finished(&node);
            assert_eq!(requests(&sink, name).len(), count, "{name}");
        }
        assert_eq!(
            header(&requests(&sink, name)[0].0, "x-ankusa-event-type"),
            Some(kind)
        );
    }
    assert!(problem(&node, "dedupe_mismatch").is_null());
}

#[test]
fn an_absent_or_reused_id_neither_repeats_an_event_nor_drops_one_silently() {
    // A batch, what a retry changes in it, the ID, and whether the key has more than the ID.
    #[rustfmt::skip]
    let cases = [
        ("sendgrid", "[{@}]", ["", ""], "sg_event_id", true),
        ("hubspot", r#"[{@,"attemptNumber":0}]"#, [":0", ":3"], "eventId", true),
        ("azure_event_grid", "[{@}]", ["", ""], "id", true),
        ("xero", r#"{"events":[{@}],"entropy":"X"}"#, ["X", "Y"], "resourceId", true),
        ("line", r#"{"events":[{@,"deliveryContext":{"isRedelivery":false}}]}"#, ["false", "true"], "webhookEventId", false),
        ("gocardless", r#"{"events":[{@}],"meta":"WB1"}"#, ["WB1", "WB2"], "id", false),
    ];
    let sink = Sink::start(200);
    let node = start_presets(&sink, &cases.map(|case| case.0));
    let mismatches = || node.metric("ankusa_dedupe_mismatches_total");
    for (name, batch, [from, to], id, has_hash) in cases {
        let before = mismatches();
        for member in [
            "\"other\":1".into(),
            format!(r#""{id}":null"#),
            format!(r#""{id}":"""#),
            format!(r#""{id}":"a""#),
        ] {
            for n in [1, 2] {
                let body = batch.replace('@', &format!(r#"{member},"n":{n}"#));
                for body in [body.replace(from, to), body] {
                    assert_eq!(post_raw(&node, name, "", body.as_bytes()).0, 200);
                }
            }
        }
        node.until_is("/v1/status", "/queue/waiting", 0);
        let expected = if has_hash { (8, 0.0) } else { (7, 1.0) };
        assert_eq!(
            (requests(&sink, name).len(), mismatches() - before),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_single_object_is_a_batch_of_one_and_an_empty_line_batch_is_a_handshake() {
    let sink = Sink::start(200);
    let node = start_presets(&sink, &["azure_event_grid", "line"]);
    let event = r#"{"id":"a","eventType":"made","data":{"items":[{}]}}"#;
    send(&node, "azure_event_grid", event);
    send(&node, "azure_event_grid", &format!("[{event}]"));
    assert_eq!(bodies(&sink, "azure_event_grid"), [event]);
    let empty = r#"{"destination":"U1","events":[]}"#;
    for body in [empty, r#"{"events":[]}"#, &empty.replace("[]", "[{ }]")] {
        send(&node, "line", body);
    }
    assert_eq!(bodies(&sink, "line"), ["{ }"]);
    assert_eq!(
        header(&requests(&sink, "line")[0].0, "x-ankusa-batch-context"),
        Some(empty)
    );
    assert!(problem(&node, "batch_unsplit").is_null());
    send(&node, "line", r#"{"events":{"type":"follow"}}"#);
    assert_eq!(requests(&sink, "line").len(), 2);
}

#[test]
fn meta_and_graph_events_arrive_one_by_one_in_their_envelope() {
    let sink = Sink::start(200);
    let node = start_presets(&sink, &["whatsapp", "meta", "microsoft_graph"]);
    let meta = |entries: &str| format!(r#"{{"object":"o","entry":[{entries}]}}"#);
    let change = |phone: u8, events: &str| {
        format!(
            r#"{{"id":"w","changes":[{{"value":{{"metadata":{{"phone_number_id":{phone}}},"contacts":[{{"wa_id":"5"}}],{events}}},"field":"messages"}}]}}"#
        )
    };
    let page = |events: &str| format!(r#"{{"id":"p","time":1,"messaging":[{events}]}}"#);
    let graph = |events: &str| format!(r#"{{"value":[{events}],"validationTokens":["t"]}}"#);
    let (message, status) = (r#""messages":[{"id":"m"}]"#, r#""statuses":[{"id":"s"}]"#);
    let other = r#"{"id":"w","changes":[{"field":"account_update","value":{"event":"x"}}]}"#;
    let mixed = [
        change(1, &format!("{message},{status}")),
        change(2, status),
        other.into(),
    ]
    .join(",");
    for (name, body, mut expected) in [
        (
            "whatsapp",
            meta(&mixed),
            vec![
                meta(&change(1, message)),
                meta(&change(1, status)),
                meta(&change(2, status)),
                meta(other),
            ],
        ),
        (
            "meta",
            meta(&page(r#"{"a":1},{}"#)),
            vec![meta(&page(r#"{"a":1}"#)), meta(&page("{}"))],
        ),
        // Two changes of one resource can have the same bytes.
        ("microsoft_graph", graph("{},{}"), vec![graph("{}"); 4]),
    ] {
        send(&node, name, &body);
        send(&node, name, &body);
        expected.sort();
        assert_eq!(bodies(&sink, name), expected);
        expect(&node, &format!("send --source {name}"), 0, &[]);
    }
    assert_eq!(node.metric("ankusa_batches_unsplit_total"), 0.0);
}
