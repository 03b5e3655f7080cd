//! The archive in a bucket of a real MinIO server.

use super::*;
use crate::backups::minio::{Fault, Minio, Proxy, SECRET, s3};

#[test]
#[ignore = "needs minio"]
fn unavailable_bucket_holds_hooks_and_loses_none() {
    let minio = Minio::start();
    let proxy = Proxy::start(minio.address, Fault::Stall);
    let archive = format!("roll_ms: 100, store: {}", s3(proxy.address, "one"));
    let mut node = start(&Sink::start(200), DISK, &archive, NO_SINKS);
    let mut ids = post_many(&node, "app", 0..10);
    node.until("the gauges of the alert", || {
        node.metric(PENDING) == 10.0 && node.metric("ankusa_archive_oldest_pending_seconds") > 0.2
    });

    edit(&node, SECRET, "an-expired-secret");
    kill_and_restart(&mut node);
    proxy.set(Fault::None);
    ids.extend(post_many(&node, "audit", 0..10));
    node.until("refused writes", || {
        node.metric(FAILURES) > 0.0 && node.metric(PENDING) == 20.0
    });
    let (status, error) = node.get("/v1/archive/hooks?source=audit&key=k");
    assert_eq!(
        (status, &error["error"]),
        (503, &json!("archive_unavailable"))
    );

    edit(&node, "an-expired-secret", SECRET);
    node.signal("-HUP");
    until_wal_is_empty(&node);
    for id in &ids {
        assert_eq!(look_up(&node, &format!("/{id}")).1["id"], *id);
    }
    let found = look_up(&node, "?source=audit&key=evt%203").1;
    assert_eq!(found["hooks"][0]["dedupe_key"], "evt 3");
}

#[test]
#[ignore = "needs minio"]
fn a_slow_bucket_leaves_the_count_of_a_replay_incomplete() {
    let minio = Minio::start();
    let proxy = Proxy::start(minio.address, Fault::None);
    let archive = format!("roll_ms: 100, store: {}", s3(proxy.address, "one"));
    let node = start(&Sink::start(200), DISK, &archive, "");
    post_many(&node, "app", 0..3);
    until_wal_is_empty(&node);
    let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let since = until - 600_000;
    let request = json!({ "kind": "archive", "since": since, "until": until, "dry_run": true });
    let count = || {
        let (status, count) = node.order("POST", "/v1/replays", &request);
        assert_eq!(status, 200, "{count}");
        (count["matched"].clone(), count["complete"].clone())
    };
    assert_eq!(count(), (json!(3), json!(true)));
    proxy.set(Fault::Stall);
    assert_eq!(count(), (json!(0), json!(false)));
}
