//! One tenant cannot use up the replay jobs or the quarantine.

use super::access::{add_credentials, ask};
use super::*;

/// Starts a node with a source of the same name in each of the tenants `acme` and `rival`.
fn start(max_hooks: u64) -> Node {
    let source = |name| {
        format!(
            "  {name}: {{ tenant: {name}, verify: {{ type: bearer, secret: sixteen-byte-key }}, on_verify_failure: quarantine, sinks: [{{ type: log }}] }}\n"
        )
    };
    let settings = format!("quarantine: {{ max_hooks: {max_hooks}, burst: 1000 }}\n");
    Node::start_as(
        free_port(),
        &[],
        &settings,
        &["acme", "rival"].map(source).concat(),
    )
}

/// Sends requests until one is refused, and returns how many were quarantined.
fn fill(node: &Node, source: &str) -> usize {
    let post = || {
        node.call(
            node.ingest,
            "POST",
            &format!("/webhooks/{source}"),
            Some(&json!({})),
        )
    };
    let is_held = |(status, body): &(u16, String)| {
        assert!(*status == 202 || body.contains("quarantine_full"), "{body}");
        *status == 202
    };
    std::iter::repeat_with(post).take_while(is_held).count()
}

#[test]
fn a_tenant_gets_half_of_the_quarantine_that_others_leave() {
    let mut node = start(16);
    assert_eq!(fill(&node, "acme"), 8);
    node.stop();
    node.start_again(&[]);
    assert_eq!([fill(&node, "rival"), fill(&node, "acme")], [4, 0]);
    assert_eq!(
        node.call(node.admin, "DELETE", "/v1/quarantine?tenant=acme", None)
            .0,
        200
    );
    node.until("the freed share", || fill(&node, "acme") > 0);
}

#[test]
fn a_tenant_gets_half_of_the_replay_jobs() {
    let node = start(120);
    assert_eq!(fill(&node, "acme"), 60);
    add_credentials(&node);
    let request = json!({ "kind": "quarantine", "per_second": 1 });
    let start = |name| ask(&node, name, "POST /v1/replays", &request);
    for _ in 0..8 {
        let pause = format!(
            "PATCH /v1/replays/{}",
            start("acme-operator").1["id"].as_str().unwrap()
        );
        assert_eq!(
            ask(
                &node,
                "acme-operator",
                &pause,
                &json!({ "state": "paused" })
            )
            .0,
            200
        );
    }
    assert_eq!(start("acme-operator").1["error"], "too_many_replays");
    assert_eq!(start("root").0, 201);
}
