//! `split`.

use super::*;
use crate::commands::expect;
use crate::reload::problem;

fn start_with(sink: &Sink, settings: &str, keys: &str, sink_keys: &str) -> Node {
    let source = source(keys, &[http_sink(sink, "out", sink_keys)]);
    Node::start_as(
        sink.address,
        &[],
        &format!("{settings}{DISK}{ARCHIVE}"),
        &source,
    )
}

fn bodies(sink: &Sink, name: &str) -> Vec<String> {
    let requests = requests(sink, name).into_iter();
    let mut bodies = Vec::from_iter(requests.map(|(_, body)| String::from_utf8(body).unwrap()));
    bodies.sort();
    bodies
}

#[test]
fn each_element_is_a_hook_with_its_own_key_type_and_history() {
    let sink = Sink::start(200);
    let node = start_with(
        &sink,
        "",
        "verify: none, split: events, group_by: body.shop",
        "events: [paid]",
    );
    let [a, b, c] = [
        r#"{ "id": 1, "type": "paid", "shop": "x", "sum": 1.10 }"#,
        r#"{"id":2,"type":"viewed","shop":"y"}"#,
        r#"{"id":3,"type":"paid","shop":"\u0078"}"#,
    ];
    let headers = "x-signature: s\r\nx-own: kept\r\nx-ankusa-batch-item: forged\r\n";
    let (status, first) = post_raw(
        &node,
        "pay",
        headers,
        format!("{{\"events\": [{a},\n{b}, {a}]}}").as_bytes(),
    );
    assert_eq!(status, 201);
    until_finished(&node);
    let second = format!(r#"{{"events":[{b},{c}]}}"#);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    gzip.write_all(second.as_bytes()).unwrap();
    assert_eq!(
        post_raw(
            &node,
            "pay",
            "content-encoding: gzip\r\n",
            &gzip.finish().unwrap()
        )
        .0,
        201
    );
    until_finished(&node);
    assert_eq!(bodies(&sink, "out"), [a, c]);
    let seen = requests(&sink, "out");
    let names = ["x-ankusa-id", "x-ankusa-batch-item", "x-own", "x-signature"];
    assert_eq!(
        names.map(|name| header(&seen[0].0, name)),
        [Some(&*first), Some("1/3"), Some("kept"), None]
    );
    assert_eq!(header(&seen[1].0, "content-encoding"), None);
    let batch = header(&seen[0].0, "x-ankusa-batch-id").unwrap();
    for (filter, keys) in [
        (["--batch", batch], ["2", "1"]),
        (["--group", "x"], ["3", "1"]),
    ] {
        let list = node.ask(&["hook", "list", filter[0], filter[1]]);
        let listed = list["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| &item["dedupe_key"]);
        assert_eq!(Vec::from_iter(listed), keys);
    }
    expect(&node, &format!("hook show {first}"), 0, &[batch, "Group"]);
    expect(
        &node,
        &format!("sink test --source pay --data {second}"),
        0,
        &["1/2", "2/2", "Group", "skips the hook", c],
    );
    // The archive keeps the link, and a replay does not split again.
    replay_archive(&node);
    assert_eq!(bodies(&sink, "out"), [a, a, c, c]);
    assert!(
        requests(&sink, "out")
            .iter()
            .all(|(head, _)| header(head, "x-ankusa-batch-id").is_some())
    );
}

#[test]
fn a_batch_that_cannot_be_split_is_stored_whole_and_reported() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: { json: events }", "");
    // The `id` of a batch is not the key of an element.
    let sent = [
        r#"{"id":1,"events":[]}"#,
        r#"{"id":1,"events":[{"id":2},"#,
        r#"{"id":1}"#,
    ];
    for body in sent.iter().chain(&sent) {
        assert_eq!(post_raw(&node, "pay", "", body.as_bytes()).0, 201);
    }
    until_finished(&node);
    assert_eq!(bodies(&sink, "out"), sent);
    // A test hook is a batch.
    expect(&node, "send --source pay --key k1", 0, &["k1"]);
    expect(&node, "hook find --source pay --key k1", 0, &[]);
    assert_eq!(node.metric("ankusa_batches_unsplit_total"), 6.0);
    assert_eq!(problem(&node, "batch_unsplit")["scope"], "source");
}

#[test]
fn retries_complete_batches_that_overlap_and_exceed_the_queue() {
    let sink = Sink::start(200);
    let node = start_with(
        &sink,
        "queue: { max_records: 64 }\n",
        "verify: none, split: $",
        "",
    );
    let send = |ids: Vec<u32>| {
        let body = Value::from_iter(ids.iter().map(|id| json!({ "id": id }))).to_string();
        node.until("a 2xx", || {
            post_raw(&node, "pay", "", body.as_bytes()).0 == 201
        });
    };
    std::thread::scope(|scope| {
        scope.spawn(|| send((0..300).collect()));
        send((0..300).rev().collect());
    });
    until_finished(&node);
    let bodies = bodies(&sink, "out");
    assert_eq!(
        (bodies.len(), BTreeSet::from_iter(&bodies).len()),
        (300, 300)
    );
}

#[test]
fn a_quarantined_batch_is_split_when_it_is_released() {
    let (sink, verify) = (
        Sink::start(200),
        "{ type: github, secret: a-wrong-secret-value }",
    );
    let node = start_with(
        &sink,
        "",
        &format!("verify: {verify}, on_verify_failure: quarantine, split: $"),
        "",
    );
    assert_eq!(post_raw(&node, "pay", "", br#"[{"id":1},{"id":2}]"#).0, 202);
    edit(&node, verify, "none");
    node.reload();
    replay(&node, &json!({ "kind": "quarantine" }));
    assert_eq!(bodies(&sink, "out"), [r#"{"id":1}"#, r#"{"id":2}"#]);
}

#[test]
fn released_batches_above_the_quota_arrive_once_and_in_order_without_keys() {
    let (sink, verify) = (
        Sink::start(200),
        "{ type: github, secret: a-wrong-secret-value }",
    );
    let node = start_with(
        &sink,
        "node: { data_dir: ./data, cores: 1 }\nrate_limits: { default: { max_queue: 4 } }\n",
        &format!("verify: {verify}, on_verify_failure: quarantine, split: $"),
        "ordered: true",
    );
    for batch in ["[1,2,3,4,5,6]", "[7,8]"] {
        assert_eq!(post_raw(&node, "pay", "", batch.as_bytes()).0, 202);
    }
    edit(&node, verify, "none");
    node.reload();
    replay(&node, &json!({ "kind": "quarantine" }));
    let received = requests(&sink, "out")
        .into_iter()
        .flat_map(|(_, body)| body);
    assert_eq!(Vec::from_iter(received), b"12345678");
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
    let sources = cases.map(|(name, ..)| {
        let own = http_sink(&sink, name, "");
        format!("  {name}: {{ provider: {name}, verify: {{ type: none }}, split: true, sinks: [{own}] }}\n")
    });
    let node = Node::start_as(sink.address, &[], DISK, &sources.concat());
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
