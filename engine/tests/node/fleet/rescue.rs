//! Rescue and retirement.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::super::commands::expect;
use super::*;

pub(super) fn delivered(sink: &Sink) -> BTreeSet<String> {
    sink.ids().collect()
}

/// The dead letters without what is specific to a node.
fn dead_letters(node: &Node) -> BTreeSet<String> {
    let page = node.get("/v1/dlq").1;
    let keys = [
        "id",
        "sink",
        "reason",
        "attempts",
        "received_at",
        "last_status",
    ];
    let kept = |item: &Value| json!(keys.map(|key| &item[key])).to_string();
    page["items"].as_array().unwrap().iter().map(kept).collect()
}

#[test]
fn a_rescue_keeps_the_state_of_each_hook_and_needs_no_sharing() {
    let fleet = Fleet::new(422);
    let [mut a, mut b] = ["a", "b"].map(|name| fleet.start(name, "heartbeat_ms: 200"));
    make_dead_letters(&a, 3);
    make_dead_letters(&b, 1);
    assert_eq!(
        a.call(a.ingest, "POST", "/webhooks/signed", Some(&json!(1)))
            .0,
        202
    );
    expect(&a, "sink pause --source app --sink out", 0, &[]);
    let waiting: BTreeSet<_> = (0..5).map(|n| a.post("app", &json!(n))).collect();
    let dead = &dead_letters(&a) | &dead_letters(&b);
    let quarantined = a.get("/v1/quarantine").1["items"].clone();
    a.stop();
    fleet.sink.status.store(200, Ordering::SeqCst);
    fleet.sink.seen.lock().unwrap().clear();

    expect(&b, "node rescue b", 1, &["cannot rescue itself"]);
    expect(&b, "node rescue nobody", 1, &["unknown_node"]);
    expect(&b, "node rescue a", 0, &["Rescued 9 hooks of a"]);
    b.until("the deliveries", || delivered(&fleet.sink) == waiting);
    assert!(!b.dir.path().join("data/rescue").exists());
    // The rescue is complete only when the rescuer's backup has the hooks.
    remove_host(&mut b);
    run_again(&mut b);
    assert_eq!(dead_letters(&b), dead);
    // The history has none of them.
    let listed = b.ask(&["hook", "list", "--state", "dead"]);
    assert_eq!(
        listed["items"].as_array().unwrap().len(),
        dead.len(),
        "{listed}"
    );
    assert_eq!(b.get("/v1/quarantine").1["items"], quarantined);
    until_state(&b, "a", "rescued");

    run_again(&mut a);
    assert_eq!([&queue(&a)["waiting"], &queue(&a)["dead"]], [5, 3]);
    until_state(&b, "a", "no_heartbeat");
}

#[test]
fn a_rescue_pauses_at_half_of_a_limit_and_reports_what_may_be_lost() {
    let fleet = Fleet::new(503);
    let mut a = fleet.start("a", SHARED);
    let ids: BTreeSet<_> = (0..30).map(|n| a.post("app", &json!(n))).collect();
    let rescues = "shared: true, heartbeat_ms: 200, rescue_after_ms: 1s";
    let [b, c] =
        [("b", rescues), ("c", SHARED)].map(|(name, settings)| fleet.start(name, settings));
    let other_tenant = format!(
        "  shop: {{ tenant: acme, verify: {{ type: none }}, sinks: [ {{ type: http, url: \"http://{}/\", allow_unsigned: true }} ] }}\n  signed:",
        fleet.sink.address
    );
    for node in [&a, &b] {
        edit(node, "  signed:", &other_tenant);
        node.reload();
    }
    (0..20).for_each(|n| drop(a.post("shop", &json!(n))));
    a.ask(&["backup", "now"]);
    assert_eq!(
        b.order(
            "PUT",
            "/v1/tenants/default/rate-limit",
            &json!({ "max_queue": 20 })
        )
        .0,
        200
    );
    remove_host(&mut a);
    assert!(until_problem(&c, "peer_rescue_paused").contains("of tenant default"));
    assert_eq!(queue(&b)["waiting"], 10 + 20);
    b.post("app", &json!("still accepted"));

    fleet.sink.status.store(200, Ordering::SeqCst);
    assert!(until_problem(&c, "peer_rescue_incomplete").contains("disk mode"));
    assert_eq!(c.metric("ankusa_peer_rescue_failed{peer=\"a\"}"), 1.0);
    b.until("the deliveries", || queue(&b)["waiting"] == 0);
    assert!(delivered(&fleet.sink).is_superset(&ids));
    expect(&c, "node retire a", 1, &["incomplete", "--allow-gap"]);
    expect(&c, "node rescue a --allow-gap", 0, &[]);
    expect(&c, "node retire a", 0, &["retired"]);
    until_state(&b, "a", "retired");
    assert!(super::super::reload::problem(&b, "peer_rescue_incomplete").is_null());
}

#[test]
fn mismatches_leave_a_rescue_its_room() {
    let fleet = Fleet::new(503);
    let mut a = fleet.start("a", SHARED);
    let ids: BTreeSet<_> = (0..10).map(|n| a.post("app", &json!(n))).collect();
    a.stop();
    fleet.sink.status.store(200, Ordering::SeqCst);
    fleet.sink.seen.lock().unwrap().clear();

    let b = fleet.start_with("b", SHARED, &[("ANKUSA_WAL_MAX_LIVE_HOOKS", "1000")]);
    let keyed = "  keyed: { verify: { type: none }, dedupe: { json: id }, sinks: [ { type: log } ] }\n  signed:";
    edit(&b, "  signed:", keyed);
    b.reload();
    let retry = |n: &u32| {
        let body = json!({ "id": 1, "attempt": n }).to_string();
        post_to(b.ingest, "/webhooks/keyed", "", body.as_bytes()).0 == 201
    };
    assert!((490..600).contains(&(0..600).take_while(retry).count()));
    expect(&b, "node rescue a", 0, &["Rescued 10 hooks of a"]);
    b.until("the deliveries", || delivered(&fleet.sink) == ids);
}

#[test]
fn a_rescue_pauses_while_the_disk_space_is_reserved_for_new_hooks() {
    let fleet = Fleet::new(422);
    let mut a = fleet.start("a", SHARED);
    make_dead_letters(&a, 2);
    let mut b = fleet.start("b", "shared: true, heartbeat_ms: 200, rescue_after_ms: 1s");
    b.stop();
    a.stop();
    b.child = b.run_again_with(&[("ANKUSA_WAL_MIN_FREE_BYTES", "1000TiB")]);
    b.until("the start", || b.get("/v1/status").0 == 200);
    assert!(until_problem(&b, "peer_rescue_paused").contains("disk space"));
    assert_eq!(queue(&b)["dead"], 0);

    b.stop();
    run_again(&mut b);
    until_state(&b, "a", "rescued");
    assert_eq!(queue(&b)["dead"], 2);
    // Nobody can tell whether it has run again since, so the note has no end.
    let report = b.get("/v1/report").1;
    let mut findings = report["findings"].as_array().unwrap().iter();
    let note = findings.find(|found| found["message"].to_string().contains("stopped cleanly"));
    assert_eq!(note.unwrap()["loss"]["until"], Value::Null);
    expect(&b, "node rescue a --allow-gap", 0, &[]);
    assert!(
        !b.get("/v1/report")
            .1
            .to_string()
            .contains("stopped cleanly")
    );
}

#[test]
fn a_damaged_backup_is_replaced_by_the_one_before_it() {
    let fleet = Fleet::new(422);
    let [mut a, b] = ["a", "b"].map(|name| fleet.start(name, "heartbeat_ms: 200"));
    make_dead_letters(&a, 2);
    a.ask(&["backup", "now"]);
    a.stop();
    fleet.damage_newest_backup("a");
    expect(
        &b,
        "node rescue a",
        1,
        &["a newer backup cannot be used", "signature"],
    );
    assert_eq!(queue(&b)["dead"], 2);
}

#[test]
fn a_retirement_hands_over_dead_letters_and_ends_when_the_node_starts() {
    let fleet = Fleet::new(422);
    let mut a = fleet.start("a", SHARED);
    make_dead_letters(&a, 3);
    expect(&a, "node retire", 1, &["no_peer"]);
    let b = fleet.start("b", SHARED);
    until_state(&a, "b", "live");
    let dead = dead_letters(&a);
    expect(&b, "node retire a", 1, &["is running"]);
    expect(
        &a,
        "node retire",
        0,
        &["Node a is retired. Node b has taken over 3 hooks"],
    );
    assert!(a.child.wait().unwrap().success());
    assert_eq!(
        (dead_letters(&b), &row(&b, "a")["state"]),
        (dead, &json!("retired"))
    );
    assert_eq!(b.ask(&["status"])["scope"]["answered"], json!(["b"]));

    let path = fleet.path("../notify");
    a.start_again(&[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    let mut names = fs::read_dir(fleet.path("fleet=shared/nodes")).unwrap();
    assert!(!names.any(|entry| format!("{entry:?}").contains("retired")));
    until_state(&b, "a", "live");

    // The unit does not restart the node after this exit code.
    until_state(&a, "b", "live");
    expect(&a, "node retire", 0, &["retired"]);
    assert_eq!(a.child.wait().unwrap().code(), Some(79));
}

fn doctor(node: &Node) -> String {
    String::from_utf8(crate::commands::run(node, "doctor").stdout).unwrap()
}

#[test]
fn a_retirement_outlasts_a_missing_store_and_a_key_rotation() {
    let fleet = Fleet::new(422);
    let mut a = fleet.start("a", SHARED);
    let mut b = fleet.start("b", "shared: true, heartbeat_ms: 200, rescue_after_ms: 1s");
    until_state(&a, "b", "live");
    make_dead_letters(&a, 1);
    expect(&a, "node retire", 0, &[]);
    a.child.wait().unwrap();
    until_state(&b, "a", "retired");

    let [store, moved] = ["store", "moved"].map(|name| fleet.dir.path().join(name));
    fs::rename(&store, &moved).unwrap();
    // A request that was in progress fails with another message.
    b.until("the missing store to be named", || {
        until_problem(&b, "heartbeat_failing").contains("is mounted")
    });
    remove_host(&mut a);
    edit(&a, "name: a,", "name: new,");
    a.child = a.run_again();
    a.until_logged("has not read the fleet's settings");
    assert!(a.get("/ready").0 == 503 && !store.exists());
    assert_eq!(row(&b, "a")["state"], "retired");
    process::kill(&mut a.child).unwrap();
    fs::rename(&moved, &store).unwrap();

    let names = || {
        fs::read_dir(fleet.path("fleet=shared/nodes"))
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    let of_a = |kind: &str| {
        let prefix = format!("/a={kind}");
        names().filter(move |path| path.to_string_lossy().contains(&prefix))
    };
    edit(&b, "interval_ms: 1h", "interval_ms: 1h, keep: 2");
    let both = format!("[another-key-of-some-length, {KEY}]");
    for (old, new) in [(KEY, both.as_str()), (&both, "another-key-of-some-length")] {
        b.stop();
        edit(&b, old, new);
        run_again(&mut b);
        b.until("the new signature", || of_a("retired").count() == 2);
    }
    assert!(
        doctor(&b).contains("node records are valid"),
        "{}",
        doctor(&b)
    );
    // Only the backup of the retired node keeps the old signature.
    expect(&b, "backup now", 0, &[]);
    edit(&b, "another-key-of-some-length", &both);
    let report = doctor(&b);
    assert!(
        report.contains("key 2 is still needed to restore or rescue these nodes: a."),
        "{report}"
    );
    edit(&b, &both, "a-third-key-of-some-length");
    assert!(doctor(&b).contains("the retirement of node a cannot be used"));
    edit(
        &b,
        "a-third-key-of-some-length",
        "another-key-of-some-length",
    );
    until_state(&b, "a", "retired");
    assert_eq!(
        (&row(&b, "a")["error"], &queue(&b)["dead"]),
        (&Value::Null, &json!(1))
    );

    fs::remove_dir_all(fleet.path("a")).unwrap();
    of_a("").for_each(|path| fs::remove_file(path).unwrap());
    b.until("a is forgotten", || row(&b, "a").is_null());
}
