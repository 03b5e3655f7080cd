//! The limits, and how to reach each one. Each row is a test.

use std::fs;

use super::*;

macro_rules! limits {
    ($($(#[$mark:meta])? $name:ident: $settings:expr, $fill:expr, $clear:expr;)*) => {$(
        #[test]
        $(#[$mark])?
        fn $name() {
            check(&Limit { settings: $settings, fill: $fill, clear: $clear });
        }
    )*};
}

macro_rules! dual {
    ($pending:literal) => {
        concat!(
            "wal: { type: dual, segment_bytes: 2 MiB }\n",
            "backup: { enabled: true, max_age_ms: 1h, signing_key: a-key-of-some-length, store: { type: local, root: ./backup } }\n",
            "intake: { type: memory, node_id: n-1, publish_timeout_ms: 2s, breaker_failures: 100, max_record_bytes: 1200 KiB, pending: { ", $pending, " } }"
        )
    };
}

limits! {
    #[ignore = "slow: second tier"]
    live_hooks: "wal: { segment_bytes: 2 MiB, max_live_hooks: 1000 }", |site| backlog(site, "store_full"), nothing;
    tenant_hooks: "rate_limits: { default: { max_queue: 50 } }", |site| backlog(site, "tenant_limit"), nothing;
    #[ignore = "slow: second tier"]
    tenant_bytes: "rate_limits: { default: { max_queue_bytes: 20 KiB } }", |site| backlog(site, "tenant_limit"), nothing;
    #[ignore = "slow: second tier"]
    tenant_dead_letters: "rate_limits: { default: { max_queue: 50 } }", dead_letters, purge_dead_letters;
    free_space: "wal: { segment_bytes: 2 MiB, min_free_bytes: 1000 TiB }", full_disk, nothing;
    quarantine_hooks: "quarantine: { burst: 9999, max_hooks: 50 }", quarantine, purge_quarantine;
    #[ignore = "slow: second tier"]
    quarantine_bytes: "quarantine: { burst: 9999, max_bytes: 20 KiB }", quarantine, purge_quarantine;
    #[ignore = "slow: second tier"]
    queue_records: "queue: { max_records: 2 }", |site| overload(site, 100), nothing;
    #[ignore = "slow: second tier"]
    queue_bytes: "queue: { max_bytes: 1200 KiB }", |site| overload(site, 400_000), nothing;
    #[ignore = "slow: second tier"]
    deliveries: "dispatch: { max_inflight: 2 }", |site| burst(site, 100), nothing;
    #[ignore = "slow: second tier"]
    delivery_bytes: "dispatch: { max_inflight_bytes: 1200 KiB }", |site| burst(site, 200_000), nothing;
    #[ignore = "slow: second tier"]
    pending_records: dual!("max_records: 4"), |site| pending(site, 100), repair_log;
    #[ignore = "slow: second tier"]
    pending_bytes: dual!("max_bytes: 1200 KiB"), |site| pending(site, 100_000), repair_log;
    dedupe_keys: "dedupe: { max_keys: 1000 }", keys, nothing;
    #[ignore = "slow: second tier"]
    history: "history: { max_bytes: 64 KiB, max_disk_bytes: 64 KiB }", events, nothing;
    #[ignore = "slow: second tier"]
    pull_leases: "pull: { port: PULL_PORT }", leases, nothing;
    #[ignore = "slow: second tier"]
    replay_jobs: "", replays, cancel_replays;
}

fn nothing(_: &Site) {}

fn backlog(site: &Site, error: &str) -> Option<usize> {
    site.pause(true);
    Some(site.fill("app", 100, error))
}

fn full_disk(site: &Site) -> Option<usize> {
    site.pause(true);
    site.node
        .until("a free slot", || site.fill("app", 50_000, "store_full") > 0);
    None
}

fn until_dead(site: &Site, count: usize) {
    let dead = || {
        site.node.get("/v1/dlq?limit=100").1["items"]
            .as_array()
            .map(Vec::len)
    };
    site.node
        .until("the dead letters", || dead() == Some(count));
    site.sink.status.store(200, SeqCst);
}

fn dead_letters(site: &Site) -> Option<usize> {
    site.sink.status.store(422, SeqCst);
    let taken = site.fill("app", 100, "tenant_limit");
    until_dead(site, taken);
    Some(taken)
}

fn purge_dead_letters(site: &Site) {
    site.node.ask(&["dlq", "purge", "--source", "app", "--yes"]);
}

fn quarantine(site: &Site) -> Option<usize> {
    Some(site.fill("signed", 100, "quarantine_full"))
}

fn purge_quarantine(site: &Site) {
    site.admin("DELETE", "/v1/quarantine?source=signed", Value::Null);
}

fn overload(site: &Site, bytes: usize) -> Option<usize> {
    site.node.until("overload", || {
        site.offer("app", 24, bytes, "overload").1 > 0
    });
    None
}

/// More hooks than may be in flight become due at once.
fn burst(site: &Site, bytes: usize) -> Option<usize> {
    site.pause(true);
    Some(site.offer("app", 24, bytes, "").0)
}

fn control_log(site: &Site, what: &str) {
    let applied = || site.node.log().matches("applied the control file").count();
    let (dir, before) = (site.node.dir.path().join("data.intake"), applied());
    fs::write(dir.join("control.new"), what).unwrap();
    fs::rename(dir.join("control.new"), dir.join("control")).unwrap();
    site.node.until("the control file", || applied() > before);
}

fn pending(site: &Site, bytes: usize) -> Option<usize> {
    let refused = || {
        site.node
            .metric("ankusa_intake_refused_total{reason=\"backlog\"}")
    };
    let before = refused();
    control_log(site, "silent");
    assert_eq!(site.fill("app", bytes, "intake_unavailable"), 0);
    assert!(refused() > before);
    None
}

fn repair_log(site: &Site) {
    control_log(site, "");
}

/// The newest keys of the previous round must be known, also after more keys have arrived.
fn keys(site: &Site) -> Option<usize> {
    let (is_first, end) = (site.next_key.load(SeqCst) == 0, site.new_keys(0).end);
    let evicted = || site.node.metric("ankusa_dedupe_evicted_total");
    site.offer("keyed", if is_first { 1_800 } else { 500 }, 10, "");
    site.node.until("an eviction", || evicted() > 0.0);
    if !is_first {
        let answers = site.send("keyed", end - 200..end, 10);
        assert_eq!(
            answers
                .iter()
                .filter(|answer| answer["duplicate"] == true)
                .count(),
            200
        );
    }
    None
}

/// Sends hooks until the history has dropped the first. It must still record the next.
fn events(site: &Site) -> Option<usize> {
    let is_known = |path: &str| site.admin("GET", path, Value::Null)["found_in"] != json!([]);
    let record = || {
        let path = format!("/v1/hooks/{}/history", site.node.post("app", &json!({})));
        site.until_empty();
        site.node.until("the event", || is_known(&path));
        path
    };
    let first = record();
    site.node.until("the history is full", || {
        site.offer("keyed", 300, 10, "");
        !is_known(&first)
    });
    record();
    None
}

fn leases(site: &Site) -> Option<usize> {
    let queue = crate::broker_sinks::consumer::Consumer(site.pull, "default/s/out0");
    let is_reported = || crate::reload::problem(&site.node, "sink_leases_full").is_object();
    site.offer("s", 30, 10, "");
    let held = queue.receive(&site.node, 20, 600);
    assert!(queue.poll(10, 600).is_empty());
    site.node.until("the warning", is_reported);
    queue.delete(&held);
    queue.delete(&queue.receive(&site.node, 10, 600));
    site.node.until("the end of the warning", || !is_reported());
    None
}

fn replays(site: &Site) -> Option<usize> {
    site.sink.status.store(422, SeqCst);
    until_dead(site, site.offer("app", 90, 10, "").0);
    let mut jobs = 0;
    loop {
        let (status, job) = site.node.order(
            "POST",
            "/v1/replays",
            &json!({ "kind": "dlq", "per_second": 1 }),
        );
        if status != 201 {
            assert_eq!(job["error"], "too_many_replays", "{job}");
            return Some(jobs);
        }
        set_state(site, &job, "paused");
        jobs += 1;
    }
}

fn set_state(site: &Site, job: &Value, state: &str) {
    let path = format!("/v1/replays/{}", job["id"].as_str().unwrap());
    site.admin("PATCH", &path, json!({ "state": state }));
}

fn cancel_replays(site: &Site) {
    let jobs = site.admin("GET", "/v1/replays", Value::Null);
    for job in jobs["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|job| job["state"] == "paused")
    {
        set_state(site, job, "cancelled");
    }
    purge_dead_letters(site);
}
