//! Tests in which the intake log loses records or lacks hooks that only this host has: while the node runs,
//! at startup, and together with a host loss.

use super::*;

#[test]
fn log_that_is_made_anew_under_a_running_node_gets_everything_again() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.pause(true);
    let mut ids: Vec<String> = (0..5).map(|n| dual.accepted(&n.to_string())).collect();
    dual.0
        .until("the head is known", || dual.view()["head"] == 5);
    let known = || {
        let facts = fs::read(dual.0.dir.path().join("data/store.json")).unwrap();
        let facts: serde_json::Value = serde_json::from_slice(&facts).unwrap();
        facts["intake_log"].clone()
    };
    let before = known();
    dual.log_does("recreate 1", "up");
    ids.push(dual.acknowledged("after"));
    // Otherwise the next startup would detect a new log again, and republish everything.
    dual.0
        .until("the store knows which log it is", || known() != before);
    // Every shard has reset its watermark by now, so these values refer to the new log.
    dual.0.until("the new log has them all", || {
        let view = dual.view();
        let is_settled = view["pending"] == 0 && view["offset"].is_u64();
        is_settled && view["head"].as_u64() >= Some(6) && watermarks(&dual) >= 6
    });
    dual.0.stop();
    each_is_there(dual.ids_in_the_log(), ids);
}

/// All brokers lose power and the topic loses its last records, while this host keeps running.
#[test]
fn log_that_loses_its_tail_under_a_running_node_gets_everything_again() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, MEMORY);
    dual.pause(true);
    let mut ids: Vec<String> = (0..5).map(|n| dual.accepted(&n.to_string())).collect();
    dual.0
        .until("the head is known", || dual.view()["head"] == 5);
    let partition = partition_of("n-1", 8);
    dual.log_does(&format!("lose_from {partition} 2 1"), "up");
    // A shard that has not noticed the loss still reports its old watermark.
    dual.0.until("a republish by both shards", || {
        dual.0.log().matches("republished the stored hooks").count() >= 2
    });
    // Two records survive, and all five are republished after them.
    dual.0.until("the log has them all again", || {
        let view = dual.view();
        view["head"].as_u64() >= Some(7) && view["pending"] == 0 && watermarks(&dual) == 5
    });
    dual.0.until_logged("the intake log lost records");
    ids.push(dual.acknowledged("after"));
    dual.0.stop();
    let in_the_log = dual.ids_in_the_log();
    assert!(in_the_log.len() >= 8, "{in_the_log:?}");
    each_is_there(in_the_log, ids);
}

/// Hooks older than the log's first record may be lost, and only an operator may accept that. The process
/// keeps running, so that it can report the reason.
#[test]
fn emptied_host_whose_log_is_cut_off_stays_unready_and_says_why_and_so_does_the_next_start() {
    let sink = Sink::start(500);
    let mut dual = Dual::start(sink.address, MEMORY);
    (0..5).for_each(|n| drop(dual.accepted(&n.to_string())));
    dual.0.lose_disk();
    let _ = fs::remove_dir_all(dual.0.dir.path().join("backup"));
    let log = dual.log_of_stopped();
    let partition = wait_for(log.assign_partition("n-1")).unwrap();
    wait_for(log.drop_below(partition, 3)).unwrap();
    drop(log);
    for _ in 0..2 {
        dual.0.child = Dual::spawn(&dual.0.dir);
        dual.0.until("refused", || {
            let (status, ready) = dual.0.get("/ready");
            let why = ready["intake_reason"].as_str().unwrap_or_default();
            status == 503 && ready["intake"] == "down" && why.starts_with("intake_truncated")
        });
        assert_eq!(dual.0.get("/health").0, 200);
        assert!(
            dual.0.call(dual.0.ingest, "POST", "/webhooks/app", None).0 == 503,
            "no hook is taken"
        );
        dual.0.stop();
    }
}

/// Regression test: the node reported nothing between the end of the replay and readiness.
#[test]
fn boot_that_waits_for_the_log_to_confirm_what_only_this_host_has_says_so() {
    let sink = Sink::start(200);
    let mut dual = Dual::start(sink.address, SHORT_TIMEOUT);
    dual.log_does("silent", "up");
    dual.refused("k", "intake_unavailable", 3);
    dual.kill();
    dual.0.child = Dual::spawn(&dual.0.dir);
    dual.0.until("a reason", || {
        let (status, ready) = dual.0.get("/ready");
        let why = ready["intake_reason"].as_str().unwrap_or_default();
        status == 503 && why.contains("is republishing stored hooks to the intake log")
    });
    dual.log_does("", "up");
    dual.until_ready();
    dual.0.stop();
    assert!(!dual.ids_in_the_log().is_empty());
}

/// The sum of the watermarks of all shards.
fn watermarks(dual: &Dual) -> u64 {
    let (_, wal) = dual.0.get("/v1/wal");
    let shards = wal["shards"].as_array().unwrap().iter();
    shards.map(|s| s["watermark"].as_u64().unwrap()).sum()
}

/// Asserts that the log has each id at least once, and no others.
fn each_is_there(mut in_the_log: Vec<String>, mut ids: Vec<String>) {
    in_the_log.sort();
    in_the_log.dedup();
    ids.sort();
    assert_eq!(in_the_log, ids);
}
