//! Batches that are released from quarantine on more than one node.

use ankusa_harness::valkey::Valkey;

use super::*;
use crate::commands::expect;
use crate::replays::{finish, start_job};

const VERIFY: &str = "verify: { type: github, secret: a-wrong-secret-value }";

/// Two nodes whose sink of `mail` is paused. The first has a quarantined batch that both would now accept.
fn with_quarantined_batch(fleet: &Fleet, env: &[(&str, &str)]) -> [Node; 2] {
    let nodes = ["a", "b"].map(|name| fleet.start_with(name, SHARED, env));
    let sink = format!(
        "{{ type: http, url: 'http://{}/', allow_unsigned: true }}",
        fleet.sink.address
    );
    let source = format!(
        "  mail: {{ {VERIFY}, on_verify_failure: quarantine, split: events, dedupe: {{ json: id }}, sinks: [{sink}] }}\n"
    );
    for node in &nodes {
        edit(node, SIGNED, &source);
        node.reload();
        ["a", "b"]
            .iter()
            .for_each(|id| until_state(node, id, "live"));
    }
    let batch = json!({ "shop": "s", "events": [{ "id": 1 }, { "id": 2 }, { "id": 3 }] });
    assert_eq!(
        nodes[0]
            .call(nodes[0].ingest, "POST", "/webhooks/mail", Some(&batch))
            .0,
        202
    );
    for node in &nodes {
        edit(node, VERIFY, "verify: none");
        node.reload();
    }
    expect(&nodes[0], "sink pause --source mail", 0, &[]);
    nodes
}

/// Returns the sorted ids of the hooks that wait on the node afterwards.
fn release(node: &Node) -> Vec<String> {
    finish(node, &start_job(node, &json!({ "kind": "quarantine" })));
    let page = node.get("/v1/hooks").1;
    let mut ids = Vec::from_iter(
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|hook| hook["id"].as_str().unwrap().to_owned()),
    );
    ids.sort();
    ids
}

#[test]
fn an_erased_element_stays_erased_when_its_batch_is_released_again() {
    let fleet = Fleet::new(200);
    let [mut a, b] = with_quarantined_batch(&fleet, &[]);
    a.stop();
    expect(&b, "node rescue a", 0, &[]);
    let ids = release(&b);
    assert_eq!(
        b.order("POST", "/v1/erasures", &json!({ "ids": ids[..2] }))
            .1["removed"],
        2
    );
    run_again(&mut a);
    assert_eq!(release(&a), ids[2..]);
}

#[test]
fn a_rescued_element_keeps_its_context() {
    let fleet = Fleet::new(200);
    let [mut a, b] = with_quarantined_batch(&fleet, &[]);
    release(&a);
    a.stop();
    expect(&b, "node rescue a", 0, &[]);
    expect(&b, "sink resume --source mail", 0, &[]);
    let (head, _) = b.until_some("a delivery", || fleet.sink.seen.lock().unwrap().pop());
    assert!(head.contains(r#""shop":"s""#), "{head}");
}

#[test]
#[ignore = "needs valkey-server"]
fn a_batch_whose_release_was_lost_is_no_duplicate_of_itself_with_valkey() {
    let (server, fleet) = (Valkey::start("").unwrap(), Fleet::new(200));
    let url = server.url();
    let env = [
        ("ANKUSA_DEDUPE_SCOPE", "fleet"),
        ("ANKUSA_FLEET_REDIS_URL", url.as_str()),
        ("ANKUSA_FLEET_TIMEOUT_MS", "10000"),
    ];
    let [mut a, b] = with_quarantined_batch(&fleet, &env);
    // The rescue comes first, so that no lost period covers the batch, as for one that has waited long.
    a.stop();
    expect(&b, "node rescue a", 0, &[]);
    a.start_again(&env);
    let ids = release(&a);
    assert_eq!(ids.len(), 3);
    remove_host(&mut a);
    assert_eq!(release(&b), ids);
}
