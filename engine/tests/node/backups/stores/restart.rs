//! The requests to the bucket for which providers wait during a restart.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use ankusa_harness::store_proxy::Action;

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
