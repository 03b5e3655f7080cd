//! The ack path under `dedupe.scope: fleet`, against a real server.
//!
//! The node-scope cases run a second time in a child process, in which every rig joins a fleet.
//! After each response, a second node checks that Redis agrees with it.

use std::process::Command;
use std::rc::Rc;

use ankusa_commit::claims::FleetAnswer::{Duplicate, Granted, Pending};
use ankusa_commit::testing::Script;
use ankusa_harness::valkey::Valkey;
use ankusa_wal::disk::sim::{Fault, SimDisk, SimDiskConfig};
use ankusa_wal::sim::SimWorld;

use super::rig::{Answered, Rig, rig, settings};
use crate::testing::{Member, unique_id};

/// Set in the child process to the URL of the server.
pub(super) const URL_VARIABLE: &str = "ACK_PATH_REDIS_URL";

impl Rig {
    /// Joins a new fleet of two nodes, and returns the other node.
    pub(super) fn join_fleet(&self, url: &str) -> Member {
        let settings = format!("namespace: n{}, pending_ttl_ms: 600000", unique_id());
        let start = || Member::start(url, &settings).unwrap();
        self.desk
            .join_fleet(start().client(Rc::clone(&self.host) as _, Rc::clone(&self.metrics)));
        start()
    }

    /// Asserts that another node sees an acknowledged hook as a duplicate, but never an incomplete
    /// one.
    pub(super) fn check_peer(&self, key: &str, answered: &Answered) {
        let Some(peer) = self.peer.get() else {
            return;
        };
        // A promotion waits for its batch. After a refusal no time may pass, or the reconciler
        // completes the hook.
        self.run_ms(if answered.id.is_some() { 6 } else { 0 });
        match (answered.id, peer.peek(key)) {
            // Keys from before a crash are in the previous rig's namespace.
            (Some(_), Granted) => assert!(answered.duplicate),
            (Some(id), seen) => assert_eq!(seen, Duplicate(id)),
            (None, seen) if answered.word == "intake_pending" && self.log().facts().stuck == 0 => {
                assert_eq!(seen, Pending);
            }
            (None, seen) => assert!(matches!(seen, Granted | Pending), "{seen:?}"),
        }
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn the_ack_breaker_and_reconciler_cases_hold_under_fleet_scope() {
    let server = Valkey::start("").unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["ack", "refused", "reconcile"].map(|name| format!("ack_tests::{name}::")))
        .env(URL_VARIABLE, server.url())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
    let fleets = server.cli("KEYS *:marker:0").lines().count();
    assert!(fleets >= 40, "only {fleets} rigs used the server");
}

#[test]
#[ignore = "needs valkey-server"]
fn a_stuck_hook_frees_its_key_and_takes_it_back_only_if_no_other_node_has() {
    let server = Valkey::start("").unwrap();
    let rig = rig().serve();
    let peer = rig.join_fleet(&server.url());
    rig.log_down();
    for key in ["free", "taken"] {
        assert_eq!(rig.posted(key).answered().status, 503);
        assert_eq!(peer.peek(key), Pending);
    }
    rig.run_ms(21_000);
    assert_eq!(peer.claim("taken", unique_id()), Granted);
    assert_eq!(
        rig.posted("free").response(),
        (503, "intake_pending".into())
    );
    rig.log_up();
    rig.run_ms(10_000);
    assert_eq!(peer.peek("free"), Duplicate(rig.posted("free").id()));
    assert_eq!(peer.peek("taken"), Granted, "still the peer's own claim");
}

#[test]
#[ignore = "needs valkey-server"]
fn a_key_that_another_node_is_committing_gets_409_and_stores_nothing() {
    let server = Valkey::start("").unwrap();
    let rig = rig().serve();
    let peer = rig.join_fleet(&server.url());
    assert_eq!(peer.claim("a", unique_id()), Granted);
    let records = rig.shard.store.stats().records;
    let retry = rig.posted("a");
    assert_eq!(retry.response(), (409, "dedupe_pending".into()));
    assert_eq!(retry.answered().retry_after_s, Some(1));
    rig.nothing_was_written(records);
}

#[test]
#[ignore = "needs valkey-server"]
fn in_disk_mode_the_fsync_decides_whether_a_key_is_promoted_or_released() {
    let server = Valkey::start("").unwrap();
    let world = SimWorld::new(1).in_order();
    let (disk, script) = (
        SimDisk::new(&world, SimDiskConfig::new(1)),
        Script::new(&world),
    );
    let rig = Rig::boot_as(world, disk, script, settings(), None, false);
    let peer = rig.join_fleet(&server.url());
    rig.shard.dispatch.start();
    rig.run_ms(500);

    rig.syncs_meet(&[Fault::Hang]);
    let sent = ["a", "b"].map(|key| {
        let sent = rig.post(key);
        rig.run_ms(100);
        assert!(sent.is_open() && rig.delivered().is_empty());
        assert_eq!(peer.peek(key), Pending);
        sent
    });
    assert_eq!(rig.shard.store.state().counts().hooks, 2, "both applied");
    rig.disk.release_hangs();
    rig.run_ms(2_000);

    rig.next_sync_fails();
    assert_eq!(
        rig.posted("c").response(),
        (503, "store_unavailable".into())
    );
    rig.run_ms(2_000);
    assert_eq!(peer.peek("c"), Granted, "undone");
    let mut ids = [sent[0].id(), sent[1].id(), rig.posted("c").id()];
    rig.run_ms(200);
    assert_eq!(
        ["a", "b", "c"].map(|key| peer.peek(key)),
        ids.map(Duplicate)
    );
    let mut delivered = rig.delivered();
    delivered.sort();
    ids.sort();
    assert_eq!(delivered, ids);
}
