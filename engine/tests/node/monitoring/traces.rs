//! Trace export.

use std::sync::atomic::Ordering;

use super::super::reload::problem;
use super::*;

const SOURCE: &str =
    "  signed: { verify: { type: github, secret: sixteen-byte-key }, sinks: [ { type: log } ] }\n";

/// Starts a node, and sends it a request that it refuses and a hook whose first attempt fails.
pub(super) fn deliver_one(collector: std::net::SocketAddr) -> (Node, Sink, String) {
    let (sink, endpoint) = (Sink::start(500), format!("http://{collector}"));
    let env = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=a%20b"),
        ("OTEL_SERVICE_NAME", "hooks"),
    ];
    let node = Node::start_as(
        sink.address,
        &env,
        "dispatch: { retry: { base_ms: 200, max_ms: 200 } }\n",
        SOURCE,
    );
    assert_eq!(
        node.call(node.ingest, "POST", "/webhooks/signed?CANARY", None)
            .0,
        401
    );
    let id = node.post("app?CANARY", &json!("CANARY"));
    node.until("an attempt", || sink.hits.load(Ordering::SeqCst) > 0);
    sink.status.store(200, Ordering::SeqCst);
    (node, sink, id.replace('-', ""))
}

fn attribute<'a>(owner: &'a Value, key: &str) -> Option<&'a str> {
    let found = owner["attributes"]
        .as_array()?
        .iter()
        .find(|own| own["key"] == key)?;
    found["value"].as_object()?.values().next()?.as_str()
}

/// Checks the export requests for [`deliver_one`], and returns the span of the attempt that succeeded.
pub(super) fn check_spans(node: &Node, trace: &str, requests: impl Fn() -> Vec<Value>) -> Value {
    let find = |key, value| {
        node.until_some(key, || {
            let spans = |request: Value| {
                request["resourceSpans"][0]["scopeSpans"][0]["spans"]
                    .as_array()
                    .cloned()
            };
            requests()
                .into_iter()
                .filter_map(spans)
                .flatten()
                .find(|span| attribute(span, key) == Some(value))
        })
    };
    let (root, failed) = (
        find("ankusa.outcome", "accepted"),
        find("error.type", "status:500"),
    );
    let delivered = find("http.response.status_code", "200");
    assert_eq!(
        [&root["traceId"], &failed["traceId"], &delivered["traceId"]],
        [trace; 3]
    );
    assert_eq!(
        [&failed["parentSpanId"], &delivered["parentSpanId"]],
        [&root["spanId"]; 2]
    );
    assert!(failed["spanId"] != delivered["spanId"] && failed["status"]["code"] == 2);
    assert!(root["startTimeUnixNano"].as_str() < root["endTimeUnixNano"].as_str());
    assert_eq!(
        attribute(&find("error.type", "missing_signature"), "ankusa.source"),
        Some("signed")
    );
    let all = Value::from(requests());
    assert_eq!(
        attribute(&all[0]["resourceSpans"][0]["resource"], "service.name"),
        Some("hooks")
    );
    assert!(!all.to_string().contains("CANARY"), "{all}");
    delivered
}

#[test]
fn spans_wait_for_the_collector_and_hooks_do_not() {
    let collector = Sink::start(503);
    let (node, sink, trace) = deliver_one(collector.address);
    node.until_is("/v1/status", "/counters/delivered", 1);
    node.until("the problem", || {
        problem(&node, "traces_failing").is_object()
    });
    collector.seen.lock().unwrap().clear();
    collector.status.store(200, Ordering::SeqCst);
    let delivered = check_spans(&node, &trace, || bodies(&collector));
    let attempts = sink.hits.load(Ordering::SeqCst);
    assert_eq!(
        attribute(&delivered, "ankusa.attempt"),
        Some(&*attempts.to_string())
    );
    let span = delivered["spanId"].as_str().unwrap();
    let (head, _) = sink.seen.lock().unwrap().pop().unwrap();
    let parent = format!("traceparent: 00-{trace}-{span}-01");
    assert!(head.contains(&parent), "{head}");
    let head = collector.seen.lock().unwrap()[0].0.clone();
    assert!(
        head.starts_with("POST /v1/traces ") && head.contains("x-key: a b"),
        "{head}"
    );
    until_scraped(
        &node,
        &format!("ankusa_traces_exported_spans_total {}", attempts + 2),
    );
    assert!(problem(&node, "traces_failing").is_null());

    collector.status.store(400, Ordering::SeqCst);
    node.post("app", &json!({}));
    until_scraped(&node, "ankusa_traces_dropped_spans_total 2");
    assert!(
        problem(&node, "traces_failing")
            .to_string()
            .contains("protobuf")
    );
}

#[test]
fn retry_after_is_honored_and_rejected_spans_count_as_dropped() {
    let mut first = None;
    let collector = respond_with(move |_| match first.replace(std::time::Instant::now()) {
        None => (429, "retry-after: 1\r\n".into(), String::new()),
        Some(at) => {
            let message = if at.elapsed().as_secs() >= 1 {
                "after the pause"
            } else {
                "too early"
            };
            (
                200,
                String::new(),
                json!({ "partialSuccess": { "rejectedSpans": "1", "errorMessage": message } })
                    .to_string(),
            )
        }
    });
    let endpoint = format!("http://{collector}");
    let node = Node::start_as(
        collector,
        &[("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint)],
        "",
        SOURCE,
    );
    node.call(node.ingest, "POST", "/webhooks/signed", None);
    until_scraped(&node, "ankusa_traces_dropped_spans_total 1");
    assert_eq!(node.metric("ankusa_traces_exported_spans_total"), 0.0);
    assert!(
        problem(&node, "traces_failing")
            .to_string()
            .contains("after the pause")
    );
}
