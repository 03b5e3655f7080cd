//! Tests fleet-scope claims with the real pipeline and a fake shared store. The expiry and the renewal of claims
//! belong to `dedupe/ledger.rs`, and are tested there.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use ankusa_commit::claims::{Asked, Claim, ClaimStore, Claimed, KeyHash};
use ankusa_commit::testing::Script;
use ankusa_wal::HookId;
use ankusa_wal::disk::sim::{Fault, SimDisk, SimDiskConfig};
use ankusa_wal::sim::SimWorld;

use super::rig::{Answered, Rig, settings};

#[derive(Clone, Copy)]
struct Row {
    id: HookId,
    promoted: bool,
    /// One half of the commit failed. The hook's own node answers retries with `intake_pending`.
    carried: bool,
}

struct Fleet {
    rows: RefCell<HashMap<KeyHash, Row>>,
}

impl Fleet {
    /// Claims a key as any node of the fleet would.
    fn ask(&self, key: KeyHash, id: HookId) -> Claimed {
        let mut rows = self.rows.borrow_mut();
        match rows.get(&key) {
            Some(row) if row.promoted => Claimed::Duplicate(row.id),
            Some(_) => Claimed::Pending,
            None => {
                let row = Row {
                    id,
                    promoted: false,
                    carried: false,
                };
                rows.insert(key, row);
                Claimed::Granted(Claim { key, id })
            }
        }
    }

    /// Frees the key of a claim that still holds it.
    fn free(&self, claim: Claim) {
        let mut rows = self.rows.borrow_mut();
        if rows.get(&claim.key).is_some_and(|row| row.id == claim.id) {
            rows.remove(&claim.key);
        }
    }
}

impl ClaimStore for Fleet {
    fn claim(
        &self,
        _names: [&[u8]; 2],
        Claim { key, id }: Claim,
        _now_s: u32,
        _now_us: u64,
    ) -> Asked<'_> {
        Box::pin(async move {
            let row = self.rows.borrow().get(&key).copied();
            match self.ask(key, id) {
                Claimed::Pending if let Some(row) = row.filter(|row| row.carried) => {
                    Claimed::Carried(row.id)
                }
                answer => answer,
            }
        })
    }

    fn release(&self, claim: Claim) {
        self.free(claim);
    }

    fn carry(&self, claim: Claim) {
        if let Some(row) = self.rows.borrow_mut().get_mut(&claim.key)
            && row.id == claim.id
        {
            row.carried = true;
        }
    }

    fn promote(&self, claim: Claim, _expiry_s: u32, _now_s: u32) {
        let mut rows = self.rows.borrow_mut();
        if rows.get(&claim.key).is_none_or(|row| row.id == claim.id) {
            let row = Row {
                id: claim.id,
                promoted: true,
                carried: false,
            };
            rows.insert(claim.key, row);
        }
    }

    fn release_fleet(&self, claim: Claim) {
        self.free(claim);
    }

    fn give_up(&self, claim: Claim, _now_s: u32) {
        self.free(claim);
    }
}

struct FleetRig {
    rig: Rig,
    fleet: Rc<Fleet>,
    first_seq: u64,
}

fn fleet_rig() -> FleetRig {
    let world = SimWorld::new(1).in_order();
    let fleet = Rc::new(Fleet {
        rows: RefCell::default(),
    });
    let disk = SimDisk::new(&world, SimDiskConfig::new(1));
    let script = Script::new(&world);
    let claims = Rc::clone(&fleet) as Rc<dyn ClaimStore>;
    let rig = Rig::boot_with(world, disk, script, settings(), Some(claims)).serve();
    FleetRig {
        first_seq: rig.shard.store.next_seq().0,
        rig,
        fleet,
    }
}

impl FleetRig {
    /// The only claimed key, and its row.
    fn row(&self) -> (KeyHash, Row) {
        let rows = self.fleet.rows.borrow();
        assert_eq!(rows.len(), 1);
        rows.iter().map(|(key, row)| (*key, *row)).next().unwrap()
    }

    /// The result of a claim by another node that received the same hook.
    fn elsewhere(&self) -> Claimed {
        self.fleet.ask(self.row().0, OTHER)
    }

    /// Asserts that the hook was delivered once, is in the log once, and holds its key.
    fn is_complete(&self) {
        let id = self.row().1.id;
        assert_eq!(self.elsewhere(), Claimed::Duplicate(id));
        let retry = self.rig.posted("k").answered();
        assert_eq!(
            (retry.status, retry.duplicate, retry.id),
            (201, true, Some(id))
        );
        assert_eq!(self.rig.delivered(), [id]);
        assert_eq!(self.rig.logged(), [id]);
        // The hook kept its original seq through the failure.
        assert_eq!(self.rig.script.landed.borrow()[0].seq, self.first_seq);
    }

    /// Asserts that a retry is not acknowledged here, and that no other node can accept it.
    fn is_pending(&self) {
        assert_eq!(self.post(), response(503, "intake_pending"));
        assert_eq!(self.elsewhere(), Claimed::Pending);
    }

    fn post(&self) -> (u16, String) {
        self.rig.posted("k").response()
    }
}

const OTHER: HookId = HookId([99; 16]);

fn response(status: u16, word: &str) -> (u16, String) {
    (status, word.to_owned())
}

#[test]
fn fleet_publish_fails_after_the_local_commit_the_claim_is_pending_until_the_republish() {
    let f = fleet_rig();
    f.rig.log_down();
    assert_eq!(f.post(), response(503, "intake_unavailable"));
    f.rig.run_ms(10_000);
    f.is_pending();
    f.rig.log_up();
    f.rig.run_ms(2_000);
    f.is_complete();
}

#[test]
fn fleet_local_commit_fails_after_the_publish_the_claim_is_pending_until_the_local_write() {
    let f = fleet_rig();
    f.rig.next_sync_fails();
    assert_eq!(f.post(), response(503, "store_unavailable"));
    f.is_pending();
    f.rig.run_ms(5_000);
    f.is_complete();
}

#[test]
fn fleet_both_halves_fail_the_claim_is_held_until_both_are_done() {
    let f = fleet_rig();
    f.rig.log_down();
    f.rig.next_sync_fails();
    assert_eq!(f.post(), response(503, "store_unavailable"));
    f.rig.run_ms(5_000);
    assert_eq!(f.rig.delivered(), [f.row().1.id], "local first");
    f.is_pending();
    f.rig.log_up();
    f.rig.run_ms(2_000);
    f.is_complete();
}

#[test]
fn fleet_a_stuck_records_claim_is_released_and_its_late_completion_overwrites_no_other() {
    let f = fleet_rig();
    f.rig.log_down();
    f.post();
    let key = f.row().0;
    f.rig.run_ms(17_000);
    assert_eq!(f.elsewhere(), Claimed::Pending);
    f.rig.run_ms(3_100);
    let elsewhere = f.fleet.ask(key, OTHER);
    assert!(matches!(elsewhere, Claimed::Granted(_)), "{elsewhere:?}");
    f.rig.log_up();
    f.rig.run_ms(10_000);
    assert_eq!(f.rig.log().facts().carried, 0);
    let row = f.row().1;
    assert_eq!((row.id, row.promoted), (OTHER, false));
}

/// The request times out long before the commit ends. The claim must be held until then.
#[test]
fn fleet_a_claim_outlives_its_request_while_the_commit_is_open() {
    let f = fleet_rig();
    f.rig.syncs_meet(&[Fault::Delay(50_000_000)]);
    assert_eq!(f.post(), response(503, "store_unavailable"));
    f.rig.run_ms(30_000);
    assert_eq!(f.elsewhere(), Claimed::Pending);
    f.rig.run_ms(10_000);
    f.is_complete();
}

#[test]
fn fleet_a_key_that_another_node_is_committing_is_a_conflict() {
    let f = fleet_rig();
    f.post();
    let key = f.row().0;
    f.fleet.rows.borrow_mut().clear();
    assert!(matches!(f.fleet.ask(key, OTHER), Claimed::Granted(_)));
    let answered = f.rig.posted("k").answered();
    let expected = Answered {
        status: 409,
        word: "dedupe_pending".into(),
        id: None,
        duplicate: false,
        retry_after_s: Some(1),
    };
    assert_eq!(answered, expected);
    f.fleet.free(Claim { key, id: OTHER });
    assert_eq!(f.post(), response(201, ""));
}
