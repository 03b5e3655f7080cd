//! `split`.

use super::filters::until_dead;
use super::*;
use crate::commands::expect;
use crate::reload::problem;

pub(super) fn start_with(sink: &Sink, settings: &str, keys: &str, sink_keys: &str) -> Node {
    let source = source(keys, &[http_sink(sink, "out", sink_keys)]);
    Node::start_as(
        sink.address,
        &[],
        &format!("{settings}{DISK}{ARCHIVE}"),
        &source,
    )
}

/// An array of `count` events of type `bounce` without a dedupe key.
pub(super) fn bounces(count: usize) -> Value {
    (0..count)
        .map(|n| json!({ "n": n, "type": "bounce" }))
        .collect()
}

pub(super) fn bodies(sink: &Sink, name: &str) -> Vec<String> {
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
        r#"{"id":1,"error":{"code":7},"events":[]}"#,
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
fn an_empty_batch_is_acknowledged_and_becomes_no_hook() {
    let sink = Sink::start(200);
    let keys = "verify: none, split: { json: events }";
    let node = start_with(
        &sink,
        "",
        keys,
        "transform: \"{'task': body.resource.gid}\"",
    );
    let (status, _, answer) = post_to(node.ingest, "/webhooks/pay", "", br#"{"events":[]}"#);
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!((status, &answer["elements"]), (201, &json!(0)));
    assert!(answer["duplicate"].is_null());
    until_finished(&node);
    assert_eq!(node.get("/v1/dlq").1["total"], 0);
    assert!(requests(&sink, "out").is_empty());
    assert!(problem(&node, "batch_unsplit").is_null());
}

#[test]
fn an_empty_batch_with_a_query_is_delivered_whole() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: { json: events }", "");
    post_raw(&node, "pay?deleted=7", "", br#"{"events":[]}"#);
    until_finished(&node);
    let (head, _) = requests(&sink, "out").remove(0);
    assert_eq!(header(&head, "x-ankusa-query"), Some("deleted=7"));
    assert!(problem(&node, "batch_unsplit").is_null());
}

#[test]
fn an_empty_batch_with_a_sub_path_is_delivered_whole() {
    let sink = Sink::start(200);
    let keys = "verify: none, sub_paths: true, split: { json: events }";
    let node = start_with(&sink, "", keys, "");
    for path in ["pay", "pay/", "pay/orders/7/deleted"] {
        post_raw(&node, path, "", br#"{"events":[]}"#);
    }
    until_finished(&node);
    assert_eq!(requests(&sink, "out").len(), 1);
    assert!(requests(&sink, "out")[0].0.contains("/orders/7/deleted"));
}

#[test]
fn an_empty_batch_with_a_sub_path_is_released_whole_after_the_prefix_has_changed() {
    let sink = Sink::start(200);
    let verify = "{ type: github, secret: a-wrong-secret-value }";
    let keys =
        format!("verify: {verify}, on_verify_failure: quarantine, sub_paths: true, split: $");
    let mut node = start_with(&sink, "", &keys, "");
    assert_eq!(post_raw(&node, "pay/orders/7/deleted", "", b"[]").0, 202);
    edit(&node, verify, "none");
    edit(&node, "http: { ", "http: { prefix: /hooks, ");
    node.stop();
    node.start_again(&[]);
    replay(&node, &json!({ "kind": "quarantine" }));
    assert_eq!(bodies(&sink, "out"), ["[]"]);
}

#[test]
fn a_request_without_a_line_becomes_no_hook_unless_its_url_can_be_an_event() {
    let sink = Sink::start(200);
    let keys = "verify: none, sub_paths: true, split: { lines: true }";
    let node = start_with(&sink, "", keys, "transform: '[body.id]'");
    let empty_gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let empty_gzip = empty_gzip.finish().unwrap();
    for (headers, body) in [
        ("", &b""[..]),
        ("", b"\n"),
        ("", b" \r\n\n"),
        ("content-encoding: gzip\r\n", &empty_gzip),
    ] {
        let (status, _, answer) = post_to(node.ingest, "/webhooks/pay", headers, body);
        let answer: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!((status, &answer["elements"]), (201, &json!(0)), "{body:?}");
    }
    assert_eq!(post_raw(&node, "pay", "", b"{\"id\":1}\n").0, 201);
    until_finished(&node);
    assert_eq!(bodies(&sink, "out"), ["[1]"]);

    // The second has another body, so that it is no mismatch of the first.
    for (target, body) in [("pay/flush", ""), ("pay?event=1", "\n")] {
        assert_eq!(post_raw(&node, target, "", body.as_bytes()).0, 201);
    }
    until_dead(&node, 2);
}

#[test]
fn each_valid_line_is_a_hook_and_a_cut_one_does_not_suppress_its_resend() {
    use std::io::Write;
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: { lines: true }", "");
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"{\"id\":2}\n{\"id\":3}\n").unwrap();
    let cut = r#"{"id":5,"m":"cu"#;
    let broken = format!("{cut}\n{{\"id\":4}}");
    for (headers, body) in [
        ("", b"{\"id\":1}\r\n\r\n{\"id\":2}".to_vec()),
        ("content-encoding: gzip\r\n", gzip.finish().unwrap()),
        ("", broken.clone().into()),
        ("", broken.into()),
        ("", br#"{"id":5}"#.into()),
    ] {
        assert_eq!(post_raw(&node, "pay", headers, &body).0, 201);
    }
    until_finished(&node);
    assert_eq!(
        bodies(&sink, "out"),
        [
            r#"{"id":1}"#,
            r#"{"id":2}"#,
            r#"{"id":3}"#,
            r#"{"id":4}"#,
            cut,
            r#"{"id":5}"#
        ]
    );
    let problem = problem(&node, "batch_lines_invalid").to_string();
    assert!(
        problem.contains("line 1 is not one JSON value"),
        "{problem}"
    );
    expect(&node, "send --source pay --key k1", 0, &["k1"]);
    expect(&node, "hook find --source pay --key k1", 0, &[]);
}

#[test]
fn a_compressed_batch_waits_for_memory_only_until_its_deadline() {
    use std::io::Write;
    let hung = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = hung.local_addr().unwrap();
    let sink = format!("{{ type: http, url: 'http://{address}/', allow_unsigned: true }}");
    let node = Node::start_as(
        address,
        &[
            ("ANKUSA_NODE_CORES", "1"),
            ("ANKUSA_HTTP_MAX_BODY_BYTES", "65536"),
            ("ANKUSA_HTTP_LIMITS_REQUEST_DEADLINE_MS", "1000"),
        ],
        "wal: { type: none, publish_timeout_ms: 900 }\nqueue: { max_bytes: 1 MiB }\n",
        &source("verify: none, split: { lines: true }", &[sink]),
    );
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let line = format!("{}\n", json!({ "text": "a".repeat(40_000) }));
    gzip.write_all(line.repeat(2).as_bytes()).unwrap();
    let body = gzip.finish().unwrap();
    let to = node.ingest;
    let post = || post_to(to, "/webhooks/pay", "content-encoding: gzip\r\n", &body).2;
    let answers = std::thread::scope(|scope| {
        [(); 12]
            .map(|()| scope.spawn(post))
            .map(|thread| thread.join().unwrap())
    });
    assert!(
        answers.iter().any(|answer| answer.contains("overload")),
        "{answers:?}"
    );
}

#[test]
fn status_gives_the_step_that_splits_a_batch() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: { lines: true }", "");
    for (headers, body, step) in [
        ("", &*"1\n".repeat(100_001), "A replay or resend is enough"),
        ("content-encoding: br\r\n", "x\n1", "use gzip"),
        ("", "[\n{},\n{}\n]", "set split: { json: $ }"),
    ] {
        assert_eq!(post_raw(&node, "pay", headers, body.as_bytes()).0, 201);
        expect(&node, "status", 0, &[step]);
    }
}

#[test]
fn lines_that_are_stored_whole_are_not_erased_for_the_first() {
    let sink = Sink::start(200);
    let node = start_with(
        &sink,
        "",
        "verify: none, split: { lines: true }",
        "paused: true",
    );
    let body = b"{\"id\":1,\"type\":\"a\"},\n{\"id\":2,\"type\":\"b\"}\n{";
    assert_eq!(post_raw(&node, "pay", "", body).0, 201);
    for kind in ["a", "b"] {
        let command = format!("hook erase --yes --source pay --type {kind}");
        expect(&node, &command, 1, &["Erased 0 hooks", "stored whole"]);
    }
}

#[test]
fn invalid_lines_pass_no_filter_and_are_erased_only_with_their_request() {
    let sink = Sink::start(200);
    let node = start_with(
        &sink,
        "",
        "verify: none, split: { lines: true }",
        "events: [a]",
    );
    let valid = r#"{"id":1,"type":"a"}"#;
    let cut = r#"{"id":2,"type":"b","m":"cu"#;
    assert_eq!(
        post_raw(&node, "pay", "", format!("{valid}\n{cut}").as_bytes()).0,
        201
    );
    until_dead(&node, 1);
    assert_eq!(bodies(&sink, "out"), [valid]);
    expect(
        &node,
        "hook erase --yes --source pay --type b",
        1,
        &["Erased 0 hooks", "stored whole"],
    );
    let seen = requests(&sink, "out");
    let batches = Vec::from_iter(
        seen.iter()
            .filter_map(|(head, _)| header(head, "x-ankusa-batch-id")),
    );
    assert_eq!(batches.len(), 1);
    expect(&node, &format!("hook erase {} --yes", batches[0]), 0, &[]);
    expect(
        &node,
        "replay start --archive --since 1h --dry-run",
        0,
        &["0 hooks"],
    );
}

#[test]
fn batches_that_overlap_and_exceed_the_queue_are_stored_once() {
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
fn a_batch_is_admitted_whole_or_not_at_all() {
    for (limit, count, refusal) in [
        ("rate_limits: { default: { max_queue: 100 } }", 150, 429),
        (
            "rate_limits: { default: { max_queue_bytes: 10000 } }",
            150,
            429,
        ),
        ("queue: { max_records: 64 }", 600, 503),
    ] {
        let sink = Sink::start(200);
        let settings = format!("{limit}\nwal: {{ segment_bytes: 2 MiB, max_live_hooks: 1000 }}\n");
        let source = source("verify: none, split: $", &[http_sink(&sink, "out", "")]);
        let node = Node::start_as(sink.address, &[], &settings, &source);
        expect(&node, "sink pause --source pay", 0, &[]);
        let (keyed, batch) = (r#"[{"id":1}]"#, bounces(count).to_string());
        let statuses = [keyed, &batch, &batch, keyed]
            .map(|body| post_raw(&node, "pay", "", body.as_bytes()).0);
        assert_eq!(statuses, [201, 201, refusal, 201], "{limit}");
        assert_eq!(node.get("/v1/wal").1["wal"]["hooks"], count + 1, "{limit}");
    }
}

/// A node that has quarantined these batches and would now accept them, and their ids.
fn with_quarantined(sink: &Sink, batches: &[Value]) -> (Node, Vec<String>) {
    let verify = "{ type: github, secret: a-wrong-secret-value }";
    let keys =
        format!("verify: {verify}, on_verify_failure: quarantine, split: $, group_by: body.n");
    let node = start_with(sink, "node: { data_dir: ./data, cores: 1 }\n", &keys, "");
    let ids = batches
        .iter()
        .map(|batch| post_raw(&node, "pay", "", batch.to_string().as_bytes()).1)
        .collect();
    edit(&node, verify, "none");
    node.reload();
    (node, ids)
}

#[test]
fn a_release_of_batches_pauses_when_the_consumer_rejects_them() {
    let sink = Sink::start(422);
    let (node, _) = with_quarantined(&sink, &vec![bounces(30); 10]);
    let job = start_job(&node, &json!({ "kind": "quarantine", "per_second": 10 }));
    node.until("the job stops", || node.get(&job).1["state"] != "running");
    assert_eq!(node.get(&job).1["state"], "paused");
    assert!(requests(&sink, "out").len() < 300);
}

#[test]
fn erasing_a_request_erases_its_elements() {
    let sink = Sink::start(200);
    let (node, ids) = with_quarantined(&sink, &[bounces(7)]);
    expect(&node, "sink pause --source pay", 0, &[]);
    finish(&node, &start_job(&node, &json!({ "kind": "quarantine" })));
    let first = node.post("pay", &bounces(7));
    let batch = node.ask(&["hook", "show", &first])["batch_id"].clone();
    // An element is erased alone.
    let single = node.post("pay", &json!([{ "id": 1 }, { "id": 2 }]));
    node.until_metric("ankusa_archive_hooks_total", 16.0);
    let erase = format!(
        "hook erase {} {} {single} --yes",
        ids[0],
        batch.as_str().unwrap()
    );
    expect(&node, &erase, 0, &["Removed from the store: 15"]);
    expect(&node, "sink resume --source pay", 0, &[]);
    replay_archive(&node);
    assert_eq!(bodies(&sink, "out"), [r#"{"id":2}"#; 2]);
    assert_eq!(node.ask(&["hook", "show", &first])["state"], "erased");
    assert_eq!(
        node.ask(&["hook", "list"])["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn elements_carry_the_rest_of_their_request_to_each_sink_and_through_the_archive() {
    const NAME: &str = "x-ankusa-batch-context";
    let sink = Sink::start(200);
    let sinks = [
        http_sink(&sink, "out", ""),
        http_sink(
            &sink,
            "shop",
            "transform: '(headers.x_ankusa_batch_context | fromjson).shops[0].name'",
        ),
        "{ type: file, path: ./hooks.ndjson }, { type: log }".into(),
    ];
    let source = source(
        "verify: none, forward_headers: [], split: 'shops[*].events'",
        &sinks,
    )
    .replace("json: id", "body: sha256");
    let node = Node::start_as(sink.address, &[], &format!("{DISK}{ARCHIVE}"), &source);
    // Equal elements under different parents are different events.
    let body = r#"{"shops": [{"name": "a", "events": [1]}, {"name": "é", "events": [1]}]}"#;
    for _ in 0..2 {
        assert_eq!(
            post_raw(
                &node,
                "pay",
                &format!("{NAME}: forged\r\n"),
                body.as_bytes()
            )
            .0,
            201
        );
    }
    replay_archive(&node);
    let expected = ["\\u00e9", "\\u00e9", "a", "a"]
        .map(|name| format!(r#"{{"shops":[{{"name":"{name}","events":[]}}]}}"#));
    let lines = std::fs::read_to_string(node.dir.path().join("hooks.ndjson")).unwrap();
    let of_file = lines.lines().map(|line| {
        line.parse::<Value>().unwrap()["headers"][NAME]
            .as_str()
            .unwrap()
            .to_owned()
    });
    let of_http = requests(&sink, "out")
        .into_iter()
        .map(|(head, _)| header(&head, NAME).unwrap().to_owned());
    for mut contexts in [Vec::from_iter(of_file), Vec::from_iter(of_http)] {
        contexts.sort();
        assert_eq!(contexts, expected);
    }
    node.until_logged("batch_context");
    assert_eq!(bodies(&sink, "out"), ["1"; 4]);
    assert_eq!(bodies(&sink, "shop"), ["a", "a", "é", "é"]);
    assert_eq!(header(&requests(&sink, "shop")[0].0, NAME), None);
}

#[test]
fn status_warns_if_no_element_has_its_key_but_not_of_pings() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: $", "");
    expect(&node, "send --source pay", 0, &[]);
    for (batch, warns) in [
        (Value::from(vec![json!({ "type": "ping" }); 30]), false),
        (bounces(30), true),
        (json!([{ "id": 1 }]), false),
        (bounces(30), false),
    ] {
        node.post("pay", &batch);
        assert_eq!(problem(&node, "dedupe_key_missing").is_object(), warns);
    }
}

#[test]
fn status_warns_of_a_long_run_without_the_key_after_hooks_that_had_it() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: $", "paused: true");
    let keyed = |id: u32| json!([{ "id": id }]);
    for (batch, warns) in [
        (keyed(1), false),
        (bounces(199), false),
        (keyed(2), false),
        (Value::from(vec![json!({ "type": "ping" }); 250]), false),
        (bounces(199), true),
        (keyed(3), false),
    ] {
        node.post("pay", &batch);
        assert_eq!(problem(&node, "dedupe_key_stopped").is_object(), warns);
        assert!(problem(&node, "dedupe_key_missing").is_null());
    }
}
