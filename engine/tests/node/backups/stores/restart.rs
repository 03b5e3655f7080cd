//! The requests to the bucket for which providers wait during a restart.

use std::os::unix::net::UnixDatagram;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ankusa_harness::store_proxy::{Action, StoreProxy};

use super::faults::{behind_proxy, record_heads};
use super::*;

const CORES: usize = 16;
/// Long enough for the requests of all shards to overlap.
const HOLD: Duration = Duration::from_secs(4);

fn count(heads: &[String], method: &str, part: &str) -> usize {
    heads
        .iter()
        .filter(|head| head.starts_with(method) && head.contains(part))
        .count()
}

#[test]
#[ignore = "slow: second tier"]
fn a_restart_copies_the_shards_at_once_and_lists_the_log_once() {
    let (mut site, proxy) = behind_proxy();
    site.set("ANKUSA_NODE_CORES", CORES);
    site.set("ANKUSA_WAL_SEGMENT_BYTES", "16 MiB");
    site.set("ANKUSA_BACKUP_INTERVAL_MS", "10m");
    site.set("ANKUSA_BACKUP_KEEP", 1);
    site.serve();
    site.run(binary(), "backup now", 0);
    let mut ids = vec![site.post()];

    // The first upload of a segment is the preparation. Only the final backup uploads checkpoints.
    let (seen, requests) = channel();
    let mut is_preparing = true;
    proxy.set_rule(move |request, _| {
        let puts = |name| request.head.starts_with("PUT") && request.head.contains(name);
        let is_held = puts("checkpoint") || (puts("segment") && std::mem::take(&mut is_preparing));
        let _ = seen.send(request.head.clone());
        match is_held {
            true => Action::HoldUntil(Instant::now() + HOLD),
            false => Action::Forward,
        }
    });
    site.node.signal("-TERM");
    site.node.until("the preparation", || {
        requests.try_iter().any(|head| head.contains("segment"))
    });
    ids.push(site.post());
    assert!(site.node.child.wait().unwrap().success());
    let stop = Vec::from_iter(requests.try_iter());
    let first = stop
        .iter()
        .position(|head| head.contains("checkpoint"))
        .unwrap();
    let mut overlapping = stop[first..].split(|head| head.contains("segment"));
    assert_eq!(
        count(overlapping.next().unwrap(), "PUT", "checkpoint"),
        CORES
    );
    assert_eq!(count(&stop, "PUT", "manifests"), 1);
    assert_eq!(count(&stop, "DELETE", "manifests"), 0);

    let requests = record_heads(&proxy);
    site.serve();
    let start = Vec::from_iter(
        requests
            .try_iter()
            .take_while(|head| !head.contains("shard")),
    );
    // Where the listing of the records starts, and the floor after that listing and after the marker is
    // written and read.
    let listings = Vec::from_iter(start.into_iter().filter(|head| head.contains("list-type")));
    assert_eq!(count(&listings, "GET", "state"), 4, "{listings:#?}");
    assert_eq!(count(&listings, "GET", "records"), 1, "{listings:#?}");
    site.lose_host();
    site.serve();
    site.assert_has(&ids);
}

/// A node whose socket a supervisor keeps, with a backup.
fn supervised() -> (Site, StoreProxy) {
    let (mut site, proxy) = behind_proxy();
    let manager = UnixDatagram::bind(site.path("notify")).unwrap();
    std::thread::spawn(move || while manager.recv(&mut [0; 512]).is_ok() {});
    site.set("NOTIFY_SOCKET", site.path("notify").display());
    site.set("ANKUSA_BACKUP_INTERVAL_MS", "10m");
    site.serve();
    site.run(binary(), "backup now", 0);
    (site, proxy)
}

/// Delays the next uploads of segments by `holds`, and reports when each begins.
fn hold_segments(proxy: &StoreProxy, holds: Vec<Duration>) -> Receiver<()> {
    let (begun, uploads) = channel();
    let mut holds = holds.into_iter();
    proxy.set_rule(move |request, _| {
        if request.head.starts_with("PUT")
            && request.head.contains("segment")
            && let Some(hold) = holds.next()
        {
            let _ = begun.send(());
            return Action::HoldUntil(Instant::now() + hold);
        }
        Action::Forward
    });
    uploads
}

#[test]
#[ignore = "slow: second tier"]
fn a_node_with_a_kept_socket_stays_ready_for_several_rounds_of_copying() {
    let (mut site, proxy) = supervised();
    let mut ids = vec![site.post()];
    let uploads = hold_segments(&proxy, vec![2 * HOLD, HOLD]);
    site.node.signal("-TERM");
    for _ in 0..2 {
        site.node.until("a round", || uploads.try_recv().is_ok());
        assert_eq!(site.node.get("/ready").0, 200);
        ids.push(site.post());
    }
    assert!(site.node.child.wait().unwrap().success());
    site.lose_host();
    assert_says(site.run(binary(), "rehearse", 0), "3 from backup");
    site.serve();
    site.assert_has(&ids);
}

#[test]
#[ignore = "slow: second tier"]
fn a_second_signal_ends_the_copying_and_without_a_kept_socket_it_is_short() {
    for is_socket_kept in [true, false] {
        let (mut site, proxy) = supervised();
        if !is_socket_kept {
            site.variables.retain(|(name, _)| *name != "NOTIFY_SOCKET");
            site.serve();
            site.run(binary(), "backup now", 0);
        }
        site.post();
        let uploads = hold_segments(&proxy, vec![Duration::from_secs(600); 9]);
        site.node.signal("-TERM");
        site.node.until("a round", || uploads.try_recv().is_ok());
        if is_socket_kept {
            site.node.signal("-TERM");
        }
        site.node.until_logged("taking the final backup");
        // The client repeats a small upload every ten seconds.
        assert!(uploads.try_iter().count() <= 1, "{}", site.node.log());
    }
}

#[test]
#[ignore = "slow: second tier"]
fn the_hooks_of_a_drain_are_copied_while_the_node_accepts_more() {
    let (mut site, proxy) = supervised();
    site.set("ANKUSA_NODE_DRAIN_MS", "5s");
    site.serve();
    site.run(binary(), "backup now", 0);
    site.node.signal("-TERM");
    site.node.until_logged("draining for");
    let uploads = hold_segments(&proxy, vec![HOLD]);
    site.post();
    site.node.until("a round", || uploads.try_recv().is_ok());
    site.post();
    assert!(site.node.child.wait().unwrap().success());
    site.lose_host();
    assert_says(site.run(binary(), "rehearse", 0), "2 from backup");
}

const FINAL_BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops a node whose backlog takes minutes to upload, and loses its host. Returns how long the final backup had.
fn stop_with_a_backlog(before_stop: impl Fn(&Site), warning: &str) -> Duration {
    let (mut site, proxy) = supervised();
    site.set("ANKUSA_NODE_MEMORY_BYTES", "1GiB");
    site.set("ANKUSA_WAL_SEGMENT_BYTES", "16 MiB");
    site.set("ANKUSA_ARCHIVE_ENABLED", false);
    site.serve();
    site.run(binary(), "backup now", 0);
    let body = json!("x".repeat(1_000_000));
    let ids = Vec::from_iter((0..100).map(|_| site.node.post("app", &body)));
    proxy.limit_uploads(200_000);
    before_stop(&site);
    site.node.signal("-TERM");
    site.node.until_logged("uploading ahead");
    let began = Instant::now();
    site.node.signal("-TERM");
    assert!(site.node.child.wait().unwrap().success());
    let waited = began.elapsed();
    assert_says(site.node.log(), "the final backup did not complete");
    assert_says(site.node.log(), warning);
    proxy.limit_uploads(u32::MAX);
    site.lose_host();
    site.serve();
    site.assert_has(&ids);
    waited
}

#[test]
#[ignore = "slow: second tier"]
fn a_final_backup_that_cannot_finish_ends_before_its_timeout() {
    assert!(stop_with_a_backlog(|_| (), "MiB remained") < FINAL_BACKUP_TIMEOUT);
}

#[test]
#[ignore = "slow: second tier"]
fn a_final_backup_gets_its_whole_timeout_if_a_backup_was_requested() {
    let request = |site: &Site| {
        assert_eq!(site.node.order("POST", "/v1/backups", &json!({})).0, 202);
    };
    assert!(stop_with_a_backlog(request, " timed out") >= FINAL_BACKUP_TIMEOUT);
}
