#![allow(clippy::unwrap_used)]

use std::sync::mpsc::{Receiver, sync_channel};

use super::*;
use crate::BackupRequest;

fn backups(max_age_ms: Option<u64>, require_fresh: bool) -> (Backups, Receiver<BackupRequest>) {
    let (requests, inbox) = sync_channel(REQUESTS_MAX);
    let shared = Arc::new(Shared {
        max_age_ms,
        require_fresh,
        ..Shared::default()
    });
    let requests = Some(requests);
    (Backups { shared, requests }, inbox)
}

#[test]
fn the_state_follows_the_age_and_only_require_fresh_makes_the_node_unready() {
    let off = Backups::off();
    assert_eq!((off.word(9_000), off.lets_serve(9_000)), ("off", true));
    let (strict, _inbox) = backups(Some(1_000), true);
    let (lenient, _inbox) = backups(Some(1_000), false);
    for (newest_ms, word, serves) in [
        (0, "none", false),
        (8_000, "fresh", true),
        (7_999, "stale", false),
    ] {
        for (of, serves) in [(&strict, serves), (&lenient, true)] {
            of.shared.newest_ms.store(newest_ms, Ordering::SeqCst);
            assert_eq!((of.word(9_000), of.lets_serve(9_000)), (word, serves));
        }
    }
    let (ageless, _inbox) = backups(None, false);
    ageless.shared.newest_ms.store(1, Ordering::SeqCst);
    assert_eq!(ageless.word(u64::MAX), "fresh");
}

#[test]
fn a_request_returns_the_next_run_and_a_full_queue_refuses_it() {
    let (some, inbox) = backups(None, false);
    assert_eq!(some.now(), Some(1));
    some.shared.begun.store(4, Ordering::SeqCst);
    assert_eq!(some.now(), Some(5));
    for _ in 2..REQUESTS_MAX {
        assert!(some.now().is_some());
    }
    assert_eq!(some.now(), None);
    drop(inbox);
    assert_eq!(some.now(), None);
    assert_eq!(Backups::off().now(), None);
}
