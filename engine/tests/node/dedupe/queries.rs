//! A signed request that is sent again with another query.

use std::collections::BTreeSet;

use aws_lc_rs::hmac;
use serde_json::{Value, json};

use crate::harness::*;

const SECRET: &str = "whsec_sixteen-byte-key";

fn sign(text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
    hex::encode(hmac::sign(&key, text.as_bytes()))
}

/// A node with the source `pay`, which has these keys.
pub(super) fn start(sink: &Sink, settings: &str, keys: &str) -> Node {
    let source = format!(
        "  pay: {{ {keys}, secret: {SECRET}, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true }}] }}\n",
        sink.address
    );
    Node::start_as(sink.address, &[], settings, &source)
}

/// Sends a body with the signatures of Stripe, GoCardless and GitHub.
fn post(node: &Node, query: &str, body: &Value) {
    let (body, now_s) = (body.to_string(), jiff::Timestamp::now().as_second());
    let (timed, plain) = (sign(&format!("{now_s}.{body}")), sign(&body));
    let headers = format!(
        "stripe-signature: t={now_s},v1={timed}\r\nwebhook-signature: {plain}\r\n\
         x-hub-signature-256: sha256={plain}\r\nx-github-delivery: 1\r\ncontent-type: application/json\r\n"
    );
    let target = format!("/webhooks/pay{query}");
    let (status, _, text) = post_to(node.ingest, &target, &headers, body.as_bytes());
    assert_eq!(status / 100, 2, "{query}: {text}");
}

/// Sends an event of Stripe, whose retries differ in `pending_webhooks`.
pub(super) fn pay(node: &Node, query: &str, attempt: u32) {
    post(
        node,
        query,
        &json!({ "id": "evt_1", "pending_webhooks": attempt }),
    );
}

/// The numbers of deliveries and of mismatches, once nothing waits.
pub(super) fn outcome(node: &Node, sink: &Sink) -> [u64; 2] {
    node.until_is("/v1/status", "/queue/waiting", 0);
    let kept = node.get("/v1/dlq?status=mismatch").1["items"]
        .as_array()
        .unwrap()
        .len();
    [sink.ids().count() as u64, kept as u64]
}

#[test]
fn a_copy_with_another_query_is_kept_once_also_after_a_restart() {
    for first in ["", "?shop=eu"] {
        let sink = Sink::start(200);
        let mut node = start(&sink, "", "provider: stripe");
        pay(&node, first, 1);
        for round in 0..2 {
            for query in ["?a=1", "?a=2", "", "?shop=eu", first] {
                pay(&node, query, 2);
            }
            pay(&node, &format!("?round={round}"), 1);
            assert_eq!(outcome(&node, &sink), [1, 4 + round], "{first}");
            node.stop();
            node.start_again(&[]);
        }
    }
}

#[test]
fn the_elements_of_a_batch_are_kept_too() {
    let sink = Sink::start(200);
    let node = start(&sink, "", "provider: gocardless, split: true");
    let batch = json!({ "events": [{ "id": "a" }, { "id": "b" }, { "id": "a" }, { "id": "c" }] });
    for (query, kept) in [
        ("?shop=eu", 0),
        ("?shop=eu", 0),
        ("?a=1", 3),
        ("?a=1", 3),
        ("", 6),
    ] {
        post(&node, query, &batch);
        assert_eq!(outcome(&node, &sink), [3, kept], "{query}");
    }
}

#[test]
fn concurrent_batches_with_a_query_wait_for_their_common_elements() {
    let sink = Sink::start(200);
    let node = start(&sink, "", "provider: gocardless, split: true");
    for round in 0..10 {
        let events = |numbers: &[u32]| {
            let events = numbers
                .iter()
                .map(|n| json!({ "id": format!("{round}-{n}") }));
            json!({ "events": Value::from_iter(events) })
        };
        let batches = [[0, 1, 2, 3], [3, 2, 1, 0], [4, 5, 2, 0]].map(|numbers| events(&numbers));
        std::thread::scope(|scope| {
            for batch in &batches {
                scope.spawn(|| post(&node, "?shop=eu", batch));
            }
        });
    }
    assert_eq!(outcome(&node, &sink), [60, 0]);
}

#[test]
fn per_url_and_an_unsigned_key_deliver_each_copy() {
    for keys in [
        "provider: stripe, dedupe: { per_url: true }",
        "provider: github",
    ] {
        let sink = Sink::start(200);
        let node = start(&sink, "", keys);
        for query in ["?env=staging", "", "?env=prod", ""] {
            pay(&node, query, 1);
        }
        assert_eq!(outcome(&node, &sink), [3, 0], "{keys}");
    }
}

#[test]
fn a_hook_has_the_idempotency_key_that_per_url_gives_it() {
    let sink = Sink::start(200);
    for keys in [
        "provider: stripe",
        "provider: stripe, dedupe: { per_url: true }",
    ] {
        let node = start(&sink, "", keys);
        pay(&node, "?shop=eu", 1);
        node.until_is("/v1/status", "/counters/delivered", 1);
    }
    let seen = sink.seen.lock().unwrap();
    let keys = seen.iter().flat_map(|(head, _)| head.lines());
    let keys =
        BTreeSet::from_iter(keys.filter(|line| line.starts_with("x-ankusa-idempotency-key")));
    assert_eq!((seen.len(), keys.len()), (2, 1));
}

/// `ANKUSA_OLD_BINARY` is the path of the previous release's program.
mod with_old_release {
    use ankusa_harness::valkey::Valkey;

    use super::*;

    #[test]
    #[ignore = "needs valkey-server, and the program of an earlier release"]
    fn a_retry_to_a_fixed_url_is_a_duplicate_in_a_mixed_fleet() {
        for old in 0..2 {
            let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
            let mut nodes =
                [(); 2].map(|()| crate::dedupe::with_valkey::queries::start(&server, &sink));
            nodes[old].stop();
            nodes[old].start_old_release();
            for (attempt, node) in (1..).zip(&mut nodes) {
                pay(node, "?shop=eu", attempt);
                assert_eq!(outcome(node, &sink), [1, 0]);
                node.stop();
            }
        }
    }

    #[test]
    #[ignore = "needs the program of an earlier release"]
    fn a_retry_to_a_fixed_url_is_a_duplicate_after_an_upgrade_and_a_rollback() {
        for is_upgrade in [true, false] {
            let sink = Sink::start(200);
            let mut node = start(&sink, "", "provider: stripe");
            for (attempt, is_old) in [(1, is_upgrade), (2, !is_upgrade)] {
                node.stop();
                match is_old {
                    true => node.start_old_release(),
                    false => node.start_again(&[]),
                }
                pay(&node, "?shop=eu", attempt);
                assert_eq!(outcome(&node, &sink), [1, 0]);
            }
        }
    }
}
