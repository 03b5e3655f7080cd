//! A managed source keeps its filters after the archive has been disabled.

use super::*;

const PAY: &str = "/v1/tenants/acme/sources/pay";

/// A source with the sinks `a` and `b`, each of which wants the customer of its name.
fn settings(sink: &Sink, keys: &Value, sink_keys: &Value) -> Value {
    let merged = |mut object: Value, more: &Value| {
        let more = more.as_object().unwrap().clone();
        object.as_object_mut().unwrap().extend(more);
        object
    };
    let sinks = ["a", "b"].map(|name| {
        let url = format!("http://{}/{name}", sink.address);
        let when = format!("body.customer == '{name}'");
        let own = json!({ "name": name, "type": "http", "url": url, "allow_unsigned": true, "when": when, "events": ["paid"] });
        merged(own, sink_keys)
    });
    let own = json!({ "name": "pay", "verify": "none", "event_type": { "json": "type" }, "sinks": sinks });
    merged(own, keys)
}

/// Creates the source, and restarts the node without its archive.
fn start_without_archive(sink: &Sink, limits: &str, source: &Value) -> Node {
    let file = format!("{DISK}{ARCHIVE}source_store: {{ type: persistent }}\n{limits}");
    let mut node = Node::start_as(sink.address, &[], &file, "");
    let (status, answer) = node.order("POST", "/v1/tenants/acme/sources", source);
    assert_eq!(status, 201, "{answer}");
    node.stop();
    edit(&node, ARCHIVE, "");
    node.start_again(&[]);
    node
}

fn paid(customer: &str) -> Value {
    json!({ "type": "paid", "customer": customer })
}

#[test]
fn a_hook_that_no_sink_wants_is_a_dead_letter_that_blocks_no_group() {
    let sink = Sink::start(200);
    let ordered = json!({ "ordered": true, "on_dead_letter": "block" });
    let mut source = settings(&sink, &json!({}), &ordered);
    let mut node = start_without_archive(&sink, "", &source);
    let post = |node: &Node, customer| node.post("acme/pay", &paid(customer));
    let [unwanted, first, other] = ["c", "a", "b"].map(|customer| post(&node, customer));
    node.post("acme/pay", &json!({ "type": "open", "customer": "a" }));
    until_dead(&node, 4);
    assert_eq!(node.get("/v1/dlq").1["items"][0]["reason"], "filter");
    replay_dead(&node, 4);
    node.stop();
    node.start_again(&[]);
    let second = post(&node, "a");
    until_dead(&node, 4);
    assert_received(&sink, "a", &[&first, &second]);
    assert_received(&sink, "b", &[&other]);

    source["on_no_match"] = "discard".into();
    source["sinks"][1]["when"] = "body.customer in ['b', 'c']".into();
    assert_eq!(node.order("PUT", PAY, &source).0, 200);
    replay_dead(&node, 3);
    assert_received(&sink, "a", &[&first, &second]);
    assert_received(&sink, "b", &[&other, &unwanted]);
}

#[test]
fn unwanted_hooks_leave_half_of_the_quota_to_the_others() {
    let sink = Sink::start(200);
    let source = settings(&sink, &json!({ "split": { "json": "$" } }), &json!({}));
    let quota = "rate_limits: { default: { max_queue: 20 } }\n";
    let node = start_without_archive(&sink, quota, &source);
    let post = |batch: Value| post_raw(&node, "acme/pay", "", batch.to_string().as_bytes()).0;
    let statuses = Vec::from_iter((0..20).map(|_| post(json!([paid("c")]))));
    let kept = statuses.iter().take_while(|status| **status == 201).count();
    assert!((1..=10).contains(&kept), "{statuses:?}");
    assert!(statuses[kept..].iter().all(|status| *status == 503));

    assert_eq!(post(json!([paid("a")])), 201);
    assert_eq!(post(json!([paid("c"), paid("b")])), 503);
    until_dead(&node, 2 * kept as u64);
    assert_eq!(["a", "b"].map(|name| requests(&sink, name).len()), [1, 1]);
}

#[test]
fn a_source_that_discards_keeps_no_unwanted_hook() {
    let sink = Sink::start(200);
    let source = settings(&sink, &json!({ "on_no_match": "discard" }), &json!({}));
    let node = start_without_archive(&sink, "", &source);
    let [_, own] = ["c", "a"].map(|customer| node.post("acme/pay", &paid(customer)));
    until_finished(&node);
    assert_received(&sink, "a", &[&own]);
    assert_received(&sink, "b", &[]);
}
