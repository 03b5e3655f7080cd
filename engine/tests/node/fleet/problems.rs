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
fn the_last_node_misses_a_stopped_one_until_that_is_retired() {
    let fleet = Fleet::new(200);
    let [a, mut b] = fleet.pair();
    b.stop();
    assert!(until_problem(&a, "peer_missing").contains("down to one host"));
    expect(&a, "node rescue b", 0, &[]);
    assert!(problem(&a, "peer_missing").is_object());
    expect(&a, "node retire b", 0, &[]);
    assert!(problem(&a, "peer_missing").is_null());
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
    expect(&b, "send --source orders --key test", 0, &[]);
    b.until("the deliveries", || fleet.sink.ids().count() == 2);
    // The status collects the request counts, and the following heartbeats would list the source.
    b.get("/v1/status");
    std::thread::sleep(std::time::Duration::from_secs(1));
    for node in [&a, &b] {
        assert!(problem(node, "source_on_several_nodes").is_null());
    }
    b.post("orders", &json!({ "id": 2, "shop": "x" }));
    assert!(until_problem(&a, "source_on_several_nodes").contains("the nodes a, b"));
}

#[test]
fn a_fleet_raises_a_shared_problem_once_and_clears_it_when_no_node_has_it() {
    let (fleet, chat, other_chat) = (Fleet::new(422), Sink::start(200), Sink::start(200));
    let ([a, b], c) = (fleet.pair(), fleet.start("c", SHARED));
    for (node, sink) in [(&a, &chat), (&b, &chat), (&c, &other_chat)] {
        let lifecycle = format!(
            "lifecycle: {{ problem_delay_ms: 1s, sinks: [{{ type: http, url: 'http://{}/', allow_unsigned: true, \
             events: [io.ankusa.problem.*], when: body.data.code == 'dead_letters' }}] }}\nsources:\n",
            sink.address
        );
        edit(node, "sources:\n", &lifecycle);
        node.reload();
        make_dead_letters(node, 1);
    }
    let until_stage = |node: &Node, stage: Value| {
        node.until(&stage.to_string(), || {
            let (_, sinks) = node.get("/v1/status/notifications");
            sinks["items"][0]["problems"]["dead_letters:app/out"]["stage"] == stage
        });
    };
    let events = |sink: &Sink| {
        let seen = sink.seen.lock().unwrap();
        Vec::from_iter(
            seen.iter()
                .map(|(_, body)| serde_json::from_slice::<Value>(body).unwrap()),
        )
    };
    for node in [&a, &b, &c] {
        until_stage(node, json!("raised"));
    }
    assert_eq!([events(&chat).len(), events(&other_chat).len()], [1, 1]);

    fleet
        .sink
        .status
        .store(200, std::sync::atomic::Ordering::SeqCst);
    for (node, count) in [(&b, 1), (&a, 2)] {
        node.order("POST", "/v1/replays", &json!({ "kind": "dlq" }));
        until_stage(node, Value::Null);
        assert_eq!(events(&chat).len(), count);
    }
    let all = events(&chat);
    assert_eq!(all[1]["type"], "io.ankusa.problem.cleared");
    assert_eq!(all[0]["data"]["node"], all[1]["data"]["node"]);
}
