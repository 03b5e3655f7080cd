//! `ordered` and `debounce` on several nodes.

use std::sync::atomic::Ordering;

use super::*;
use crate::commands::expect;

/// Starts a node with one core and the source `orders`.
pub(super) fn start(fleet: &Fleet, name: &str, sink_keys: &str) -> Node {
    let node = fleet.start_with(name, SHARED, &[("ANKUSA_NODE_CORES", "1")]);
    let sources = format!(
        "sources:\n  orders: {{ verify: none, dedupe: {{ json: id }}, group_by: body.shop, \
         sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true, {sink_keys} }}] }}\n",
        fleet.sink.address
    );
    edit(&node, "cores: 2", "cores: 1");
    edit(&node, "sources:\n", &sources);
    node
}

#[test]
fn a_dead_letter_still_blocks_its_group_after_a_rescue() {
    let fleet = Fleet::new(422);
    let [mut a, b] =
        ["a", "b"].map(|name| start(&fleet, name, "ordered: true, on_dead_letter: block"));
    a.reload();
    b.reload();
    let send = |node: &Node, id, shop| node.post("orders", &json!({ "id": id, "shop": shop }));
    let mut blocked = Vec::from_iter((0..10).map(|id| send(&a, id, "x")));
    until_problem(&a, "sink_groups_blocked");
    a.stop();
    fleet.sink.status.store(200, Ordering::SeqCst);
    fleet.sink.seen.lock().unwrap().clear();
    let seen = || Vec::from_iter(fleet.sink.ids());
    let mut others = vec![send(&b, 100, "y")];

    expect(&b, "node rescue a", 0, &["Rescued 10 hooks"]);
    blocked.push(send(&b, 10, "x"));
    others.push(send(&b, 101, "y"));
    b.until("the other group", || seen().len() >= 2);
    assert_eq!(seen(), others);
    until_problem(&b, "sink_groups_blocked");
    b.order("POST", "/v1/replays", &json!({ "kind": "dlq" }));
    b.until("the group", || seen().len() == 13);
    assert_eq!(seen()[2..], blocked);
}

#[test]
fn debounce_with_dedupe_per_node_has_a_warning() {
    let fleet = Fleet::new(200);
    let node = start(&fleet, "a", "debounce: 1s");
    edit(
        &node,
        "sources:\n",
        "archive: { store: { type: local, root: ./archive } }\nsources:\n",
    );
    expect(
        &node,
        "check-config",
        0,
        &["debounce", "supersedes newer hooks"],
    );
}
