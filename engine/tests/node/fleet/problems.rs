//! The problems that only a comparison of the nodes shows, and the notifications of a fleet.

use super::*;
use crate::commands::expect;
use crate::reload::problem;

#[test]
fn a_node_without_the_archive_and_the_pull_port_is_named_at_once() {
    let (fleet, port) = (Fleet::new(200), free_port().port().to_string());
    let env = [
        ("ANKUSA_PULL_PORT", &*port),
        ("ANKUSA_ARCHIVE_STORE_TYPE", "local"),
        ("ANKUSA_ARCHIVE_STORE_ROOT", "./archive"),
    ];
    let [a, b] = [
        fleet.start_with("a", SHARED, &env),
        fleet.start("b", SHARED),
    ];
    assert!(until_problem(&a, "peer_settings_differ").contains("Node b differs"));
    assert_eq!(
        ["a", "b"].map(|id| row(&a, id)["settings_differ"].take()),
        [json!([]), json!(["archive", "pull.port"])]
    );
    let sink =
        json!({ "name": "out", "type": "pull", "secret": crate::broker_sinks::pull::SECRET });
    let source = json!({ "name": "pay", "verify": "none", "sinks": [sink] });
    assert_eq!(a.order("POST", SOURCES, &source).0, 201);
    until_problem(&b, "sink_without_pull_port");
    b.post("acme/pay", &json!({}));
    expect(
        &a,
        "status",
        1,
        &["error on b", "[sink_without_pull_port:acme/pay/out]"],
    );
}

#[test]
fn an_ordered_source_that_two_nodes_receive_is_reported() {
    let fleet = Fleet::new(200);
    let [a, b] = ["a", "b"].map(|name| groups::start(&fleet, name, "ordered: true"));
    a.reload();
    b.reload();
    a.post("orders", &json!({ "id": 1, "shop": "x" }));
    b.until("the heartbeat", || {
        row(&b, "a")["ordered_sources"] == json!(["default/orders"])
    });
    assert!(problem(&b, "source_on_several_nodes").is_null());
    b.post("orders", &json!({ "id": 2, "shop": "x" }));
    assert!(until_problem(&a, "source_on_several_nodes").contains("the nodes a, b"));
}
