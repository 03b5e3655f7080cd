//! How many files a backup sends to a bucket at once.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use ankusa_harness::store_proxy::Action;

use super::faults::behind_proxy;
use super::*;

/// Long enough for the upload of another segment to begin.
const HOLD: Duration = Duration::from_secs(4);

/// Backs up several segments, and restores them on a new host. Returns the most uploads that were open at once.
fn most_open_uploads(bytes_per_s: Option<&str>) -> i32 {
    let (mut site, proxy) = behind_proxy();
    site.set("ANKUSA_WAL_TYPE", "disk");
    site.set("ANKUSA_NODE_MEMORY_BYTES", "4GiB");
    site.set("ANKUSA_WAL_SEGMENT_BYTES", "16 MiB");
    site.set("ANKUSA_BACKUP_INTERVAL_MS", "10m");
    site.set("ANKUSA_ARCHIVE_ENABLED", false);
    if let Some(limit) = bytes_per_s {
        site.set("ANKUSA_BACKUP_BYTES_PER_S", limit);
    }
    site.serve();
    site.run(binary(), "backup now", 0);
    let body = json!("x".repeat(1_000_000));
    let ids = Vec::from_iter((0..34).map(|_| site.node.post("app", &body)));

    let (seen, changes) = channel();
    let mut is_first = true;
    proxy.set_rule(move |request, _| {
        if !request.head.starts_with("POST") {
            return Action::Forward;
        }
        let completes = request.head.contains("uploadId");
        let _ = seen.send(if completes { -1 } else { 1 });
        match std::mem::take(&mut is_first) {
            true => Action::HoldUntil(Instant::now() + HOLD),
            false => Action::Forward,
        }
    });
    site.run(binary(), "backup now", 0);
    let open = changes.try_iter().scan(0, |open, change| {
        *open += change;
        Some(*open)
    });
    let most = open.max().unwrap();
    site.lose_host();
    site.serve();
    site.assert_has(&ids);
    most
}

#[test]
#[ignore = "slow: second tier"]
fn with_the_default_limit_a_backup_sends_one_file_at_a_time() {
    assert_eq!(most_open_uploads(None), 1);
}

#[test]
#[ignore = "slow: second tier"]
fn with_twice_the_default_limit_a_backup_sends_two_files_at_once() {
    assert_eq!(most_open_uploads(Some("128MiB")), 2);
}
