//! The settings log.

use std::sync::atomic::Ordering;

use super::super::commands::expect;
use super::*;

const SOURCE: &str = "/v1/tenants/acme/sources/pay";
const LIMIT: &str = "/v1/tenants/acme/rate-limit";

fn hits(sink: &Sink) -> usize {
    sink.hits.load(Ordering::SeqCst)
}

#[test]
fn a_change_reaches_every_node_and_the_response_names_those_that_it_has_not() {
    let (fleet, consumer) = (Fleet::new(200), Sink::start(200));
    let [a, mut b] = fleet.pair();
    let (status, created) = a.order("POST", SOURCES, &source(&consumer));
    assert_eq!(
        (status, &created["not_applied"]),
        (201, &json!([])),
        "{created}"
    );
    b.post("acme/pay", &json!(1));
    assert_eq!(
        b.order("POST", SOURCES, &source(&consumer)).1["error"],
        "source_exists"
    );
    assert_eq!(b.order("PUT", LIMIT, &json!({ "max_queue": 77 })).0, 200);
    assert!(a.get(LIMIT).1.to_string().contains("77"));
    expect(&a, "sink pause --source app --sink out", 0, &[]);
    b.post("app", &json!(2));
    assert_eq!(b.get(SINK).1["paused"], true);

    let c = fleet.start("c", SHARED);
    c.post("acme/pay", &json!(3));
    assert_eq!(c.get(SINK).1["paused"], true);
    c.until("both deliveries", || hits(&consumer) == 2);
    for entry in fs::read_dir(fleet.path("fleet=shared/settings")).unwrap() {
        let text = fs::read_to_string(entry.unwrap().path()).unwrap();
        assert!(
            !text.contains("whsec") && !text.contains("127.0.0.1"),
            "{text}"
        );
    }

    b.stop();
    assert_eq!(hits(&fleet.sink), 0);
    expect(
        &a,
        "sink resume --source app --sink out",
        75,
        &["node b: it has not applied"],
    );
    let (status, refused) = a.call(a.admin, "DELETE", SOURCE, None);
    assert!(
        status == 409 && refused.contains("node b does not answer"),
        "{refused}"
    );
    run_again(&mut b);
    b.until("the delivery", || hits(&fleet.sink) == 1);
}

#[test]
fn without_the_log_a_change_is_refused_but_a_pause_holds_and_a_replacement_waits() {
    let (fleet, old, new) = (Fleet::new(200), Sink::start(200), Sink::start(200));
    let mut a = fleet.start("a", SHARED);
    assert_eq!(a.order("POST", SOURCES, &source(&old)).0, 201);
    fleet.block_settings(true);
    let (status, refused) = a.order("PUT", SOURCE, &source(&new));
    assert_eq!(
        (status, &refused["error"]),
        (503, &json!("settings_unavailable"))
    );
    assert_eq!(a.order("PATCH", SINK, &json!({ "paused": true })).0, 503);
    process::kill(&mut a.child).unwrap();
    run_again(&mut a);
    assert_eq!(a.get(SINK).1["paused"], true);
    a.post("acme/pay", &json!(1));
    a.until("the delivery", || {
        hits(&old) == 1 && queue(&a)["waiting"] == 0
    });
    assert!(until_problem(&a, "settings_unavailable").contains("default/app/out"));
    fleet.block_settings(false);
    a.until("the log", || {
        a.get("/v1/fleet/nodes").1["settings"]["pending_pauses"] == json!([])
    });

    // The backup has the old URL.
    a.ask(&["backup", "now"]);
    let b = fleet.start("b", SHARED);
    assert_eq!(b.get(SINK).1["paused"], true);
    remove_host(&mut a);
    assert_eq!(b.order("PUT", SOURCE, &source(&new)).0, 200);
    fleet.block_settings(true);
    run_again(&mut a);
    a.post("acme/pay", &json!(2));
    assert!(until_problem(&a, "settings_unavailable").contains("are held"));
    assert_eq!(a.metric("ankusa_settings_fault"), 1.0);
    fleet.block_settings(false);
    a.until("the delivery", || hits(&new) == 1);
    assert_eq!(hits(&old), 1);
}

#[test]
fn a_replacement_asks_for_a_retry_until_it_has_read_the_sources_that_its_backup_lacks() {
    let (fleet, consumer) = (Fleet::new(200), Sink::start(200));
    let [mut a, b] = fleet.pair();
    a.ask(&["backup", "now"]);
    remove_host(&mut a);
    assert_eq!(b.order("POST", SOURCES, &source(&consumer)).0, 201);
    fleet.block_settings(true);
    run_again(&mut a);
    let status = |path: &str| a.call(a.ingest, "POST", path, Some(&json!(1))).0;
    for path in ["/webhooks/acme/pay", "/webhooks/acme.pay"] {
        assert_eq!(status(path), 503, "{path}");
    }
    (0..10).for_each(|_| assert_eq!(status("/webhooks/acme/pay"), 503));
    assert!(until_problem(&a, "unknown_source").contains("got 503"));
    a.until_logged("has not yet read the shared settings");
    assert_eq!(status("/other"), 404);
    assert_eq!(status("/webhooks/app"), 201);
    fleet.block_settings(false);
    a.until("the settings log", || status("/webhooks/acme/other") == 404);
    assert_eq!(status("/webhooks/acme/pay"), 201);
}

#[test]
fn local_settings_are_imported_and_a_conflict_is_kept_until_it_is_set() {
    let (fleet, first, second) = (Fleet::new(200), Sink::start(200), Sink::start(200));
    let [mut a, mut b] =
        ["a", "b"].map(|name| fleet.start(name, "shared: false, heartbeat_ms: 200"));
    assert_eq!(a.order("POST", SOURCES, &source(&first)).0, 201);
    assert_eq!(b.get(SOURCE).0, 404);
    assert_eq!(b.order("POST", SOURCES, &source(&second)).0, 201);
    assert_eq!(
        b.order("POST", "/v1/tenants/other/sources", &source(&second))
            .0,
        201
    );
    assert!(!fleet.path("fleet=shared").exists());
    for node in [&mut a, &mut b] {
        node.stop();
        edit(node, "shared: false", "shared: true");
        run_again(node);
    }
    assert!(until_problem(&b, "settings_conflict").contains("source/acme/pay"));
    a.until("the import", || {
        a.get("/v1/tenants/other/sources/pay").0 == 200
    });
    b.post("acme/pay", &json!(1));
    b.until("its own sink", || hits(&second) == 1);
    until_state(&a, "b", "live");
    assert_eq!(a.order("PUT", SOURCE, &source(&first)).0, 200);
    b.post("acme/pay", &json!(2));
    b.until("the fleet's sink", || hits(&first) == 1);
    assert!(super::super::reload::problem(&b, "settings_conflict").is_null());

    // The nodes upload the log again to a store that has lost it.
    fs::rename(fleet.path("fleet=shared/settings"), fleet.path("../lost")).unwrap();
    a.until("the upload", || {
        fleet.path("fleet=shared/settings").exists()
    });
    let c = fleet.start("c", SHARED);
    c.until("the source", || c.get(SOURCE).1["revision"] == 2);
}

#[test]
fn a_change_reaches_an_unreachable_node_through_the_store() {
    let fleet = Fleet::new(200);
    let a = fleet.start("a", SHARED);
    let refuser = Sink::start(503);
    let unreachable = format!("{SHARED}, advertise_url: 'http://{}'", refuser.address);
    let b = fleet.start("b", &unreachable);
    until_state(&a, "b", "live");
    let (_, changed) = a.order("PUT", LIMIT, &json!({ "max_queue": 77 }));
    assert_ne!(changed["not_applied"], json!([]), "{changed}");
    b.until("the change", || b.get(LIMIT).1["max_queue"] == 77);
}

#[test]
fn a_forked_node_rejoins_by_command_and_keeps_its_sources() {
    let fleet = Fleet::new(200);
    let mut a = fleet.start("a", SHARED);
    assert_eq!(a.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    a.stop();
    fs::remove_dir_all(fleet.path("fleet=shared/settings")).unwrap();
    let b = fleet.start("b", SHARED);
    assert_eq!(b.order("PUT", LIMIT, &json!({ "max_queue": 7 })).0, 200);

    run_again(&mut a);
    until_problem(&a, "settings_forked");
    let (_, refused) = a.order("PUT", LIMIT, &json!({ "max_queue": 8 }));
    assert_eq!(refused["error"], "settings_forked", "{refused}");
    expect(&a, "node rejoin", 0, &[]);
    assert_eq!(a.get(LIMIT).1["max_queue"], 7);
    assert_eq!(a.order("PUT", LIMIT, &json!({ "max_queue": 8 })).0, 200);
    b.until("the source", || b.get(SOURCE).0 == 200);
}

#[test]
fn a_node_without_backups_keeps_a_pause_until_the_file_ends_it() {
    let mut node = Node::start(Sink::start(200).address);
    assert_eq!(node.order("PATCH", SINK, &json!({ "paused": true })).0, 200);
    node.stop();
    run_again(&mut node);
    assert_eq!(node.get(SINK).1["paused"], true);
    edit(&node, "name: out,", "name: out, paused: true,");
    node.reload();
    edit(&node, "paused: true,", "");
    node.reload();
    node.until("the resume", || node.get(SINK).1["paused"] == false);
}

#[test]
fn a_source_that_is_created_again_repeats_no_revision_on_any_node() {
    let fleet = Fleet::new(200);
    let [a, b] = fleet.pair();
    let mut alone = Node::start_with(
        fleet.sink.address,
        &[("ANKUSA_SOURCE_STORE_TYPE", "persistent")],
    );
    let settings = source(&fleet.sink);
    for node in [&a, &alone] {
        assert_eq!(node.order("POST", SOURCES, &settings).1["revision"], 1);
        assert_eq!(node.call(node.admin, "DELETE", SOURCE, None).0, 204);
    }
    alone.stop();
    alone.start_again(&[("ANKUSA_SOURCE_STORE_TYPE", "persistent")]);
    for node in [&b, &alone] {
        assert_eq!(node.order("POST", SOURCES, &settings).1["revision"], 2);
        let stale = node.order("PUT", &format!("{SOURCE}?revision=1"), &settings);
        assert_eq!(stale.1["error"], "revision_changed");
    }
}

#[test]
fn a_change_of_a_source_counts_the_hooks_of_every_node_and_names_one_that_is_down() {
    let fleet = Fleet::new(200);
    let [a, mut b] = fleet.pair();
    let mut settings = source(&fleet.sink);
    settings["on_no_match"] = "discard".into();
    settings["sinks"][0]["paused"] = true.into();
    settings["sinks"] = json!([settings["sinks"][0], { "type": "log" }]);
    let create_with_backlog = |b: &Node| {
        assert_eq!(a.order("POST", SOURCES, &settings).0, 201);
        let before = queue(b)["dead"].clone();
        b.post("acme/pay", &json!(1));
        b.post("acme/pay", &json!(2));
        b.until("the log sink", || {
            queue(b)["waiting"] == 2 && queue(b)["dead"] == before
        });
    };
    let delete = || {
        let target = format!("{SOURCE}?deliveries=dead_letter");
        assert_eq!(a.call(a.admin, "DELETE", &target, None).0, 204);
        let row = &a.audit()[0];
        json!([row["affected"], row["uncounted_nodes"]])
    };
    let warnings = |key: &str, value: &str| {
        let mut draft = settings.clone();
        draft["sinks"][0][key] = value.into();
        a.order("POST", &format!("{SOURCE}/plan"), &draft).1["warnings"].to_string()
    };
    create_with_backlog(&b);
    for (key, value, expected) in [
        (
            "when",
            "body == 1",
            "has 2 waiting hooks. A hook that already waits is delivered even if",
        ),
        (
            "transform",
            "[body]",
            "are delivered with the new settings (transform)",
        ),
        ("name", "renamed", "has 2 undelivered hooks"),
    ] {
        let found = warnings(key, value);
        assert!(found.contains(expected), "{found}");
    }
    assert!(!warnings("paused", "false").contains("waiting"));
    expect(
        &a,
        "source remove-sink acme/pay --sink out",
        1,
        &["2 hooks would not be delivered"],
    );
    expect(
        &a,
        "source delete acme/pay --yes",
        1,
        &["node b has waiting"],
    );
    assert_eq!(delete(), json!([2, null]));

    b.until("the dead letters", || queue(&b)["dead"] == 2);
    create_with_backlog(&b);
    b.stop();
    assert!(warnings("when", "body == 1").contains("node b does not answer"));
    assert_eq!(delete(), json!([0, ["b"]]));
}

#[test]
#[ignore = "slow: second tier"]
fn changes_of_several_sources_wait_together_for_a_node_that_hangs() {
    let fleet = Fleet::new(200);
    let [a, b] = fleet.pair();
    let mut settings = source(&fleet.sink);
    let lists =
        ["t1", "t2", "t3", "t4", "t5"].map(|tenant| format!("/v1/tenants/{tenant}/sources"));
    for list in &lists {
        assert_eq!(a.order("POST", list, &settings).0, 201);
    }
    b.signal("-STOP");
    settings["sinks"][0]["transform"] = "[body]".into();
    // One after the other, the waits for node b would exceed the timeout of a request.
    std::thread::scope(|scope| {
        for list in &lists {
            scope.spawn(|| {
                let (status, changed) = a.order("PUT", &format!("{}/pay", *list), &settings);
                assert_eq!(status, 200, "{changed}");
                assert!(
                    changed["warnings"]
                        .to_string()
                        .contains("node b does not answer"),
                    "{changed}"
                );
            });
        }
    });
}

#[test]
fn the_audit_trail_of_a_fleet_has_the_rows_of_every_node() {
    let fleet = Fleet::new(200);
    let [a, mut b] = fleet.pair();
    for (n, node) in [&a, &b, &a].into_iter().enumerate() {
        assert_eq!(
            node.order("PUT", LIMIT, &json!({ "max_queue": n + 1 })).0,
            200
        );
    }
    let page = |query: &str| a.get(&format!("/v1/audit?scope=fleet&limit=2{query}")).1;
    let first = page("");
    let second = page(&format!("&cursor={}", first["next"].as_str().unwrap()));
    let rows = [&first, &second]
        .into_iter()
        .flat_map(|own| own["items"].as_array().unwrap());
    assert_eq!(
        Vec::from_iter(rows.map(|row| &row["node"])),
        ["a", "b", "a"]
    );
    b.stop();
    assert_eq!(page("")["scope"]["unanswered"][0]["node"], "b");
}
