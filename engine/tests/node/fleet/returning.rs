//! Nodes that leave and return.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::sync::atomic::Ordering;

use super::super::commands::expect;
use super::super::reload::problem;
use super::rescue::delivered;
use super::*;

#[test]
fn an_erased_hook_stays_erased_on_a_node_that_was_down_or_is_restored() {
    let fleet = Fleet::new(422);
    let [mut a, b] = fleet.pair();
    let dead = make_dead_letters(&a, 2);
    let (_, answer) = a.call(a.ingest, "POST", "/webhooks/signed", Some(&json!(1)));
    let quarantined = a.get("/v1/quarantine").1["items"][0]["id"].clone();
    expect(&a, "sink pause --source app", 0, &[]);
    let [erased, kept] = [1, 2].map(|n| a.post("app", &json!(n)));
    a.stop();
    let quarantined = quarantined.as_str().unwrap_or_else(|| panic!("{answer}"));
    let erase = format!("hook erase {} {quarantined} {erased} --yes", dead[0]);
    expect(&b, &erase, 75, &["partial; node a"]);
    expect(&b, "sink resume --source app", 75, &[]);
    fleet.sink.status.store(200, Ordering::SeqCst);

    let saved = fleet.path("../saved");
    let mut cp = std::process::Command::new("cp");
    assert!(
        cp.arg("-a")
            .args([&fleet.path("a"), &saved])
            .status()
            .unwrap()
            .success()
    );
    for is_restored in [false, true] {
        if is_restored {
            remove_host(&mut a);
            fs::remove_dir_all(fleet.path("a")).unwrap();
            fs::rename(&saved, fleet.path("a")).unwrap();
        }
        fleet.sink.seen.lock().unwrap().clear();
        run_again(&mut a);
        a.until("the delivery", || queue(&a)["waiting"] == 0);
        assert_eq!(delivered(&fleet.sink), BTreeSet::from([kept.clone()]));
        assert_eq!(queue(&a)["dead"], 1);
        assert_eq!(a.get("/v1/quarantine").1["items"], json!([]));
        assert_eq!(
            a.ask(&["hook", "show", &erased, "--node"])["state"],
            "erased"
        );
    }

    // An object without a valid signature erases nothing.
    let objects = fleet.path("fleet=shared/erasures");
    let object = fs::read_dir(&objects)
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let forged = fs::read_to_string(object)
        .unwrap()
        .replace(&dead[0], &dead[1]);
    fs::write(objects.join("forged"), forged).unwrap();
    assert!(until_problem(&a, "erasures_not_applied").contains("erasures/forged"));
    assert_eq!(queue(&a)["dead"], 1);
}

#[test]
fn nodes_that_rescue_each_other_in_turn_keep_one_copy_each() {
    let fleet = Fleet::new(422);
    let [mut a, mut b] = fleet.pair();
    make_dead_letters(&a, 3);
    a.call(a.ingest, "POST", "/webhooks/signed", Some(&json!(1)));
    expect(&a, "sink pause --source app", 0, &[]);
    a.post("app", &json!(1));
    for id in ["a", "b", "a"] {
        a.stop();
        expect(&b, &format!("node rescue {id}"), 0, &["Rescued 5 hooks"]);
        assert_eq!([&queue(&b)["waiting"], &queue(&b)["dead"]], [1, 3]);
        assert_eq!(
            b.get("/v1/quarantine").1["items"].as_array().unwrap().len(),
            1
        );
        run_again(&mut a);
        until_state(&b, id, "live");
        std::mem::swap(&mut a, &mut b);
    }
}

#[test]
fn a_retired_node_returns_without_the_hooks_that_it_handed_over() {
    let fleet = Fleet::new(422);
    let [mut a, b] = fleet.pair();
    for (is_restored, dead_on_b) in [(false, 2), (true, 4)] {
        make_dead_letters(&a, 2);
        expect(&a, "node retire", 0, &["taken over 2 hooks"]);
        a.child.wait().unwrap();
        until_state(&b, "a", "retired");
        expect(&b, "hook list", 0, &["have left the fleet (a)"]);
        assert_eq!(b.ask(&["hook", "list"])["complete"], false);
        let later = b.ask(&["hook", "list", "--since", "2999-01-01T00:00:00Z"]);
        assert_eq!(later["complete"], true);
        if is_restored {
            fs::remove_dir_all(a.dir.path().join("data")).unwrap();
        }
        run_again(&mut a);
        assert_eq!([&queue(&a)["dead"], &queue(&b)["dead"]], [0, dead_on_b]);
        until_state(&a, "b", "live");
    }

    // Later hooks belong to the node again.
    make_dead_letters(&a, 1);
    process::kill(&mut a.child).unwrap();
    run_again(&mut a);
    assert_eq!(queue(&a)["dead"], 1);
}

#[test]
fn the_lifecycle_events_and_replays_of_a_retired_node_are_named() {
    let fleet = Fleet::new(422);
    let settings = format!(
        "{SHARED} }}\nlifecycle: {{ sinks: [ {{ type: http, url: \"http://{}/\", allow_unsigned: true }} ]",
        fleet.sink.address
    );
    let [a, b] = ["a", "b"].map(|name| fleet.start(name, &settings));
    until_state(&a, "b", "live");
    assert_eq!(a.order("POST", SOURCES, &source(&fleet.sink)).0, 201);
    make_dead_letters(&a, 40);
    let job = a.ask(&["replay", "start", "--rate", "1", "--yes", "--node"]);
    let job = job["id"].as_str().unwrap();
    a.ask(&["replay", "pause", job, "--node"]);
    expect(
        &a,
        "node retire --drain 1ms",
        0,
        &["1 lifecycle events", job],
    );
    until_state(&b, "a", "retired");
    assert!(until_problem(&b, "peer_rescue_warning").contains(job));
    expect(&b, "node rescue a --allow-gap", 0, &[]);
    assert!(problem(&b, "peer_rescue_warning").is_null());
    assert_eq!(row(&b, "a")["state"], "retired");
}

#[test]
fn a_node_that_could_not_list_its_peers_gives_only_partial_results() {
    let fleet = Fleet::new(422);
    let [a, mut b] = fleet.pair();
    let dead = make_dead_letters(&a, 2);
    b.stop();
    let [store, moved] = ["store", "moved"].map(|name| fleet.dir.path().join(name));
    fs::rename(&store, &moved).unwrap();
    run_again(&mut b);
    expect(&b, "dlq list", 75, &["has not listed the others"]);
    expect(
        &b,
        &format!("hook erase {} --yes", dead[0]),
        1,
        &["backup store"],
    );
    fs::rename(&moved, &store).unwrap();
    // The erasure of the first hook may complete at any moment now.
    expect(&b, "dlq list", 0, &[&dead[1]]);
}

#[test]
fn a_node_that_stopped_empty_is_missing_only_from_the_history() {
    let fleet = Fleet::new(200);
    let [a, mut b] = fleet.pair();
    b.stop();
    until_state(&a, "b", "silent");
    for command in ["status", "dlq list", "sink pause --source app"] {
        expect(&a, command, 0, &[]);
    }
    assert!(problem(&a, "peer_silent").is_null());
    expect(&a, "hook list", 75, &["partial; node b"]);
}

#[test]
fn a_pause_is_in_effect_before_any_peer_is_asked() {
    let fleet = Fleet::new(200);
    let [a, mut b] = fleet.pair();
    process::kill(&mut b.child).unwrap();
    let peer = a.until_some("the port", || TcpListener::bind(b.admin).ok());
    std::thread::scope(|scope| {
        scope.spawn(|| expect(&a, "sink pause --source app", 75, &["partial; node b"]));
        let (stream, _) = peer.accept().unwrap();
        let first = BufReader::new(&stream).lines().next().unwrap().unwrap();
        assert_eq!(a.get(SINK).1["paused"], true, "before {first}");
    });
}

#[test]
fn a_fleet_without_fleet_dedupe_says_so() {
    let fleet = Fleet::new(200);
    let a = fleet.start("a", SHARED);
    crate::reload::edit(&a, "on_verify_failure: quarantine", "dedupe: github");
    a.reload();
    assert!(problem(&a, "dedupe_per_node").is_object());
    expect(&a, "check-config", 0, &["deduplicates by itself"]);
}

#[test]
fn an_id_is_new_to_a_joining_host_only_if_the_store_has_no_trace_of_it() {
    let fleet = Fleet::new(200);
    let [a, mut b] = fleet.pair();
    let env = ankusa_config::Env::of(&[]);
    let config = ankusa_config::load(Some(&a.file()), &env).unwrap().config;
    let place = ankusa_fleet::Place::open(&ankusa_runtime::system::System::REAL, &config).unwrap();
    let is_unused = |id| ankusa_fleet::configuration::record::is_unused(&place, id).unwrap();
    assert_eq!(["a", "b", "c"].map(is_unused), [false, false, true]);

    // Only the heartbeats remain of b, and c has registered without a backup.
    b.stop();
    fs::remove_dir_all(fleet.path("b")).unwrap();
    fs::create_dir(fleet.path("c")).unwrap();
    fs::write(fleet.path("c/last-run.json"), "{}").unwrap();
    assert_eq!(["b", "c", "d"].map(is_unused), [false, false, true]);
}
