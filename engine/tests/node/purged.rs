//! Tests of purging dead letters.

use serde_json::{Value, json};

use super::harness::*;

const PURGE: &str = "/v1/dlq/purge";

/// Repeats the purge request until it reports completion. After a 503, which a stalled machine can cause, it
/// starts over, as an operator would.
fn purge(node: &Node, order: &Value) {
    let (mut now, mut purged) = (order.clone(), 0);
    loop {
        let (status, text) = node.call(node.admin, "POST", PURGE, Some(&now));
        if status == 503 {
            (now, purged) = (order.clone(), 1);
            continue;
        }
        assert_eq!(status, 200, "{text}");
        let answer: Value = serde_json::from_str(&text).unwrap();
        purged += answer["purged"].as_u64().unwrap();
        match &answer["next"] {
            Value::Null => {
                assert!(purged > 0);
                return;
            }
            next => now["cursor"] = next.clone(),
        }
    }
}

/// Dead letters of a removed sink cannot be delivered, and use disk space until they are purged.
#[test]
fn purged_letters_are_gone_for_good_and_the_others_stay() {
    const LETTERS: u64 = 300;
    let sink = Sink::start(422);
    let more = format!(
        "\x20 gone:\n\x20   verify: {{ type: none }}\n\x20   sinks: [ {{ name: out, type: http, url: \
         \"http://{}/\", allow_unsigned: true }} ]\n",
        sink.address
    );
    let mut node = Node::start_as(sink.address, &[], "", &more);
    for n in 0..LETTERS {
        node.post("app", &json!({ "n": n }));
    }
    node.post("gone", &json!({}));
    let dead = (LETTERS + 1) as f64;
    node.until("all dead", || node.metric("ankusa_queue_dead") == dead);

    for (order, word) in [
        // A forgotten filter must not purge everything.
        (json!({}), "invalid_value"),
        (json!({ "all": true, "source": "app" }), "invalid_value"),
        (json!({ "source": "app", "cursor": "x" }), "invalid_value"),
        (json!({ "source": "ap" }), "unknown_source"),
        (json!({ "source": "app", "sink": "in" }), "unknown_sink"),
    ] {
        let (status, answer) = node.order("POST", PURGE, &order);
        assert!(
            status >= 400 && answer["error"] == word,
            "{order}: {answer}"
        );
    }
    purge(&node, &json!({ "source": "app" }));
    let left = |node: &Node| node.get("/v1/dlq").1["items"].as_array().unwrap().clone();
    assert_eq!(left(&node).len(), 1);
    assert_eq!(left(&node)[0]["source"], "gone");

    // The purge survives a kill and a restart with a configuration that lacks the sink.
    node.config("");
    node.kill();
    node.start_again(&[]);
    assert_eq!(node.get("/v1/wal").1["wal"]["hooks"], 1);
    purge(&node, &json!({ "all": true }));
    assert_eq!(node.get("/v1/wal").1["wal"]["hooks"], 0);
    let (_, audit) = node.get("/v1/audit");
    let row = &audit["items"][0];
    assert_eq!(
        (&row["action"], &row["result"]),
        (&json!("dlq.purge"), &json!("ok"))
    );
    node.stop();
}
