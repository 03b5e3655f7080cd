//! Retries across an upgrade that changes the dedupe key of a preset.

use serde_json::{Value, json};

use super::send;
use crate::harness::*;

/// The keys of release 0.3.0.
const OLD_KEYS: [(&str, &str); 4] = [
    ("docusign", "body: sha256"),
    ("line", "body: sha256"),
    ("paypal", "json: id"),
    ("xero", "body: sha256"),
];

fn sources(is_old: bool) -> String {
    let source = |(name, key): (&str, &str)| {
        let dedupe = if is_old {
            format!("dedupe: {{ {key} }},")
        } else {
            String::new()
        };
        format!(
            "  {name}: {{ provider: {name}, {dedupe} verify: {{ type: none }}, response: {{ status: 201 }}, \
             sinks: [ {{ type: log }} ] }}\n"
        )
    };
    OLD_KEYS.map(source).concat()
}

fn event(id: u32, kind: &str) -> Value {
    let events = json!([{ "deliveryContext": { "isRedelivery": false } }]);
    json!({ "id": id, "event_type": kind, "retryCount": 0, "entropy": "A", "events": events })
}

/// Sends the events to every source, and returns the IDs. A 409 is retried, as a provider would.
fn send_all(node: &Node, events: &[Value]) -> Vec<Value> {
    let mut ids = Vec::new();
    for (name, _) in OLD_KEYS {
        for event in events {
            let attempt =
                || Some(send(node, name, event.to_string().as_bytes())).filter(|r| r.0 != 409);
            let (status, response) = node.until_some("a free claim", attempt);
            assert_eq!(status, 201, "{name}: {response}");
            ids.push(response["id"].clone());
        }
    }
    ids
}

/// `upgrade` returns a node with today's presets.
fn check(mut old: Node, upgrade: impl FnOnce(Node) -> Node) {
    // The second has none of the fields that the new keys add or leave out.
    let before = [event(1, "paid"), json!({ "id": 2 })];
    let originals = send_all(&old, &before);
    old.stop();
    let new = upgrade(old);
    let after = [event(1, "refunded"), event(3, "paid"), event(3, "refunded")];
    let others = send_all(&new, &after);
    let distinct: std::collections::HashSet<_> = others.iter().chain(&originals).collect();
    assert_eq!(distinct.len(), others.len() + originals.len());
    // The second round would wait for a claim that the first has left behind.
    for _ in 0..2 {
        assert_eq!(send_all(&new, &before), originals);
        assert_eq!(send_all(&new, &after), others);
    }
    assert_eq!(new.metric("ankusa_dedupe_mismatches_total"), 0.0);
}

#[test]
fn a_retry_matches_its_old_key_and_another_event_does_not() {
    let old = Node::start_as(Sink::start(200).address, &[], "", &sources(true));
    check(old, |mut node| {
        node.config(&sources(false));
        node.start_again(&[]);
        node
    });
}

mod with_valkey {
    use super::*;

    #[test]
    #[ignore = "needs valkey-server"]
    fn a_retry_matches_the_old_key_of_another_node() {
        let server = ankusa_harness::valkey::Valkey::start("").unwrap();
        let start = |name: &str| {
            let settings = format!(
                "node: {{ name: {name}, data_dir: ./data, cores: 2 }}\ndedupe: {{ scope: fleet }}\n\
                 fleet: {{ redis_url: '{}', timeout_ms: 10000 }}\n",
                server.url()
            );
            Node::start_as(
                Sink::start(200).address,
                &[],
                &settings,
                &sources(name == "old"),
            )
        };
        check(start("old"), |_| start("new"));
    }
}
