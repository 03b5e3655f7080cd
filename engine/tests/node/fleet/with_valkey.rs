//! A shared fleet with shared dedupe keys.

use std::sync::atomic::Ordering::SeqCst;

use ankusa_harness::valkey::Valkey;

use super::*;

#[test]
#[ignore = "needs valkey-server"]
fn a_duplicate_on_one_node_retries_the_dead_letter_on_another() {
    let server = Valkey::start("").unwrap();
    let fleet = Fleet::new(400);
    let settings = format!("{SHARED}, redis_url: '{}', timeout_ms: 10000", server.url());
    let [a, b] = ["a", "b"]
        .map(|name| fleet.start_with(name, &settings, &[("ANKUSA_DEDUPE_SCOPE", "fleet")]));
    until_state(&a, "b", "live");
    until_state(&b, "a", "live");
    let mut source = source(&fleet.sink);
    source["dedupe"] = json!({ "json": "id" });
    source["retry"] = json!({ "on_duplicate": true });
    assert_eq!(a.order("POST", SOURCES, &source).0, 201);
    let event = json!({ "id": 1 });
    let id = a.post("acme/pay", &event);
    a.until("the dead letter", || a.get("/v1/dlq").1["total"] == 1);
    fleet.sink.status.store(200, SeqCst);
    b.until("the duplicate", || {
        b.call(b.ingest, "POST", "/webhooks/acme/pay", Some(&event))
            .1
            .contains(&id)
    });
    a.until("the delivery", || {
        a.get(&format!("/v1/hooks/{id}")).0 == 404
    });
    assert_eq!(fleet.sink.hits.load(SeqCst), 2);
}

#[test]
#[ignore = "needs valkey-server"]
fn a_rescue_that_cannot_reach_redis_copies_the_hooks_and_publishes_its_loss_later() {
    let server = Valkey::start("").unwrap();
    let fleet = Fleet::new(422);
    let url = server.url();
    let env = [
        ("ANKUSA_DEDUPE_SCOPE", "fleet"),
        ("ANKUSA_FLEET_REDIS_URL", url.as_str()),
        ("ANKUSA_FLEET_TIMEOUT_MS", "10000"),
    ];
    let [mut a, b] = ["a", "b"].map(|name| fleet.start_with(name, SHARED, &env));
    for node in [&a, &b] {
        crate::reload::edit(node, "  app:\n", "  app:\n    dedupe: { json: id }\n");
        node.reload();
    }
    make_dead_letters(&a, 3);
    a.ask(&["backup", "now"]);
    let event = json!({ "id": "after-the-backup" });
    let lost = a.post("app", &event);
    b.until("the key", || {
        b.call(b.ingest, "POST", "/webhooks/app", Some(&event))
            .1
            .contains(&lost)
    });
    remove_host(&mut a);
    until_state(&b, "a", "silent");

    server.cli("acl setuser default -eval");
    b.order("POST", "/v1/fleet/rescues", &json!({ "node": "a" }));
    assert!(until_problem(&b, "peer_rescue_paused").contains("Redis"));
    assert_eq!(queue(&b)["dead"], 3);
    server.cli("acl setuser default +eval");
    until_problem(&b, "peer_rescue_incomplete");
    assert_eq!(queue(&b)["dead"], 3);
    b.until_metric("ankusa_dedupe_fleet_down", 0.0);
    assert_ne!(b.post("app", &event), lost);
}
