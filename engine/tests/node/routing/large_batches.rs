//! Batches of more than 10,000 elements, and those that compress very well.

use super::batches::{bodies, start_with};
use super::*;
use crate::reload::problem;

const LINES: &str = "verify: none, split: { lines: true }";
/// An unoptimized node on a busy host needs more time than the default allows.
const PATIENT_MS: &str = "60000";

fn lines(ids: std::ops::Range<u32>) -> Vec<u8> {
    let line = |id| format!("{{\"id\":{id}}}\n").into_bytes();
    ids.flat_map(line).collect()
}

/// Lines of `bytes` each, in a gzip body that is less than a hundredth of their size.
fn stack_traces(count: u32, bytes: usize) -> Vec<u8> {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    for id in 0..count {
        writeln!(gzip, "{}", json!({ "id": id, "trace": "x".repeat(bytes) })).unwrap();
    }
    let body = gzip.finish().unwrap();
    assert!(body.len() * 100 < count as usize * bytes);
    body
}

/// Starts a node whose sink is paused, so that the store keeps every hook.
fn start(deadline_ms: &str, settings: &str, keys: &str) -> Node {
    let sink = Sink::start(200);
    let sinks = [http_sink(&sink, "out", "paused: true")];
    let env = [
        ("ANKUSA_NODE_CORES", "1"),
        ("ANKUSA_HTTP_LIMITS_REQUEST_DEADLINE_MS", deadline_ms),
    ];
    let source = source(&format!("{LINES}{keys}"), &sinks);
    Node::start_as(sink.address, &env, settings, &source)
}

fn stored(node: &Node) -> Value {
    node.get("/v1/wal").1["wal"]["hooks"].clone()
}

#[test]
fn a_batch_that_compresses_well_is_split() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", LINES, "");
    let body = stack_traces(70, 20_000);
    assert_eq!(post_raw(&node, "pay", "", &body).0, 201);
    until_finished(&node);
    assert_eq!(BTreeSet::from_iter(bodies(&sink, "out")).len(), 70);
    assert!(problem(&node, "batch_unsplit").is_null());
}

#[test]
#[ignore = "slow: second tier"]
fn a_retry_in_a_batch_of_another_size_is_a_duplicate_and_no_mismatch() {
    let node = start(PATIENT_MS, DISK, "");
    // The IDs of the second batch have another layout than those of the others.
    for ids in [0..100, 0..16_500, 16_000..16_600] {
        assert_eq!(post_raw(&node, "pay", "", &lines(ids)).0, 201);
    }
    assert_eq!(stored(&node), 16_600);
    assert!(problem(&node, "dedupe_mismatch").is_null());
    assert_eq!(post_raw(&node, "pay", "", br#"{"id":5000,"x":1}"#).0, 201);
    assert!(problem(&node, "dedupe_mismatch").is_object());
}

#[test]
fn a_retry_of_a_split_batch_is_a_duplicate_although_it_would_be_stored_whole() {
    let quota = format!("{DISK}rate_limits: {{ default: {{ max_queue: 100 }} }}\n");
    let node = start(PATIENT_MS, &quota, "");
    // The quota has room for the elements of one batch, so another batch is stored whole.
    for (count, hooks) in [(70, 70), (70, 70), (71, 71), (71, 71)] {
        let body = stack_traces(count, 20_000);
        assert_eq!(post_raw(&node, "pay", "", &body).0, 201);
        assert_eq!(stored(&node), hooks);
    }
}

#[test]
fn a_batch_whose_elements_a_wrong_key_has_discarded_can_be_sent_again() {
    let node = start(PATIENT_MS, DISK, "");
    let body = stack_traces(70, 20_000);
    let right = "dedupe: { json: id }";
    let wrong = "dedupe: { json: trace, on_mismatch: ignore }";
    for (from, to, hooks) in [(right, wrong, 1), (wrong, right, 71)] {
        edit(&node, from, to);
        node.reload();
        assert_eq!(post_raw(&node, "pay", "", &body).0, 201);
        assert_eq!(stored(&node), hooks);
    }
}

#[test]
fn equal_bodies_are_different_events_if_a_header_of_the_key_differs() {
    let node = start(PATIENT_MS, DISK, "");
    let by_shop = "dedupe: { parts: [{ header: x-shop }, { json: id }] }";
    edit(&node, "dedupe: { json: id }", by_shop);
    node.reload();
    let mut expected = 0;
    for (body, hooks) in [
        // A large batch, which is split.
        (stack_traces(70, 20_000), 70),
        // A request that is stored whole.
        (b"no line is valid".to_vec(), 1),
        // An element, and the hook of the invalid line.
        (b"{\"id\":100}\n{\"id\":1".to_vec(), 2),
    ] {
        for (shop, new_hooks) in [("a", hooks), ("b", hooks), ("a", 0)] {
            let header = format!("x-shop: {shop}\r\n");
            assert_eq!(post_raw(&node, "pay", &header, &body).0, 201);
            expected += new_hooks;
            assert_eq!(stored(&node), expected);
        }
    }
}

#[test]
fn a_large_batch_is_stored_whole_if_anything_could_refuse_an_element() {
    let many = lines(0..10_001);
    let quota = format!("{DISK}rate_limits: {{ default: {{ max_queue: 5000 }} }}\n");
    let small_store = "wal: { segment_bytes: 2 MiB, max_live_hooks: 12000 }\n";
    let grouped = lines(0..16_385);
    let long_line = stack_traces(1, 3_000_000);
    for (deadline_ms, settings, keys, body, cause) in [
        (
            PATIENT_MS,
            DISK,
            ", group_by: body.id",
            &grouped,
            "group_by",
        ),
        (PATIENT_MS, DISK, "", &long_line, "an element exceeds"),
        (PATIENT_MS, &quota, "", &many, "max_queue"),
        (PATIENT_MS, small_store, "", &many, "too little room"),
        ("1000", DISK, "", &grouped, "request_deadline_ms"),
    ] {
        let node = start(deadline_ms, settings, keys);
        assert_eq!(post_raw(&node, "pay", "", body).0, 201, "{cause}");
        assert_eq!(stored(&node), 1, "{cause}");
        let problem = problem(&node, "batch_unsplit").to_string();
        assert!(problem.contains(cause), "{problem}");
    }
}

/// A node with two cores, so that half of the keys belong to another core, and an ordered sink.
fn start_ordered(sink: &Sink) -> Node {
    let sinks = [http_sink(sink, "out", "ordered: true")];
    let keys = format!("{LINES}, group_by: body.group");
    let env = [("ANKUSA_NODE_CORES", "2")];
    Node::start_as(sink.address, &env, DISK, &source(&keys, &sinks))
}

fn in_one_group(ids: impl Iterator<Item = u32>) -> Vec<u8> {
    ids.flat_map(|id| format!("{}\n", json!({ "id": id, "group": 1 })).into_bytes())
        .collect()
}

fn delivered_ids(sink: &Sink) -> Vec<u32> {
    let id = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap()["id"].as_u64();
    let seen = sink.seen.lock().unwrap();
    Vec::from_iter(seen.iter().map(|(_, body)| id(body).unwrap() as u32))
}

#[test]
fn repeated_lines_are_duplicates_and_the_others_keep_their_order() {
    let sink = Sink::start(200);
    let node = start_ordered(&sink);
    // More requests than this may not wait for one key.
    let run = std::iter::repeat_n(7, 1_500);
    let body = in_one_group((0..300).flat_map(|id| [id, id]).chain(run));
    let (status, _, answer) = post_to(node.ingest, "/webhooks/pay", "", &body);
    let answer: Value = serde_json::from_str(&answer).unwrap();
    assert_eq!((status, &answer["duplicates"]), (201, &json!(1_800)));
    until_finished(&node);
    assert_eq!(delivered_ids(&sink), Vec::from_iter(0..300));
}

#[test]
fn batches_with_the_same_keys_in_opposite_orders_do_not_wait_for_each_other() {
    let sink = Sink::start(200);
    let node = start_ordered(&sink);
    for first in [0, 200, 400] {
        let ids = || first..first + 200;
        let bodies = [in_one_group(ids()), in_one_group(ids().rev())];
        let address = node.ingest;
        std::thread::scope(|scope| {
            for body in bodies.iter().cycle().take(6) {
                scope.spawn(move || assert_eq!(post_to(address, "/webhooks/pay", "", body).0, 201));
            }
        });
    }
    until_finished(&node);
    let mut ids = delivered_ids(&sink);
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(0..600));
}

#[test]
fn equal_keys_with_other_bodies_in_one_batch_are_mismatches() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", LINES, "");
    let line = |n| format!("{}\n", json!({ "id": 1, "n": n }));
    let body = [0, 1, 0, 1, 2].map(line).concat();
    for _ in 0..2 {
        assert_eq!(post_raw(&node, "pay", "", body.as_bytes()).0, 201);
    }
    node.until_is("/v1/dlq", "/total", 2);
    node.until_is("/v1/wal", "/wal/hooks", 2);
    assert_eq!(bodies(&sink, "out"), [line(0).trim_end()]);
}

#[test]
fn one_object_that_compresses_well_is_an_element() {
    let sink = Sink::start(200);
    let node = start_with(&sink, "", "verify: none, split: { json: $ }", "");
    let body = stack_traces(1, 1_500_000);
    for _ in 0..2 {
        assert_eq!(post_raw(&node, "pay", "", &body).0, 201);
    }
    until_finished(&node);
    assert_eq!(bodies(&sink, "out").len(), 1);
    assert!(problem(&node, "batch_unsplit").is_null());
}
