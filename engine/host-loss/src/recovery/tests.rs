//! Tests of a hook whose source was unknown during recovery and is configured again.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ankusa_config::Config;
use ankusa_cores::shard::Shard;
use ankusa_cores::shard::fixture::{self, Given};
use ankusa_delivery::dispatch::DeadReason;
use ankusa_intake::Replayed;
use ankusa_jobs::revive::Reviver;
use ankusa_recovery::{Batch, CurrentSource, CurrentSources};
use ankusa_runtime::testing::{draft, one_core};
use ankusa_storage::recover::{Part, ShardRecovery};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::disk::sim::{Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig};
use ankusa_wal::format::envelope;
use ankusa_wal::sim::SimWorld;
use ankusa_wal::state::RowState;
use ankusa_wal::{DedupeRow, HookDraft, HookId, Host, Seq, SinkNo};

const ID: HookId = HookId([9; 16]);

/// No source is configured.
struct Nothing;

impl CurrentSources for Nothing {
    fn source(&self, _tenant: &[u8], _source: &[u8]) -> Option<CurrentSource> {
        None
    }

    fn dedupe_hash(&self, _tenant: &[u8], _source: &[u8], _key: &[u8]) -> [u8; 16] {
        [0; 16]
    }

    fn now_ms(&self) -> u64 {
        1_800_000_000_000
    }

    fn remember(&self, _rows: &[DedupeRow]) {}
}

fn record(seq: u64, body: &[u8]) -> Replayed {
    let draft = HookDraft {
        received_at_ms: 1_767_225_600_000,
        tenant: b"acme",
        source: b"gone",
        ..draft(ID, body, &[])
    };
    let mut value = vec![0; envelope::encoded_len(&draft)];
    envelope::encode(&draft, Seq(seq), &mut value);
    Replayed {
        position: 0,
        shard: 0,
        seq,
        id: ID.0,
        incarnation: 1,
        value: value.into(),
        sinks: Default::default(),
        quarantine: None,
    }
}

/// A shard with one hook whose source was not configured when the log was replayed.
struct Rig {
    world: SimWorld,
    disk: SimDisk,
    shard: Rc<Shard<SimDisk>>,
    given: Rc<Given>,
    reviver: Reviver,
    is_configured: Rc<Cell<bool>>,
    sink: SinkNo,
}

impl Rig {
    fn new(body: &[u8]) -> Rig {
        let world = SimWorld::new(1);
        let host = world.host();
        let given = Rc::new(Given::default());
        let disk = SimDisk::new(&world, SimDiskConfig::new(1));
        let registry = one_core();
        let parts = fixture::parts(&host, &disk, &given, &registry, &Config::tryout());
        let shard = Rc::new(world.block_on(Shard::open(parts)).unwrap().unwrap());
        let part = Part {
            origin: StoreOrigin::Existing,
            give_up: false,
            replays: true,
            damaged: Vec::new(),
            lost: Vec::new(),
            group_bytes: 32 << 10,
            subject_bytes_max: 1 << 10,
            patience: None,
        };
        let host = host as Rc<dyn Host>;
        let recovery = ShardRecovery::new(shard.clone(), Rc::clone(&host), Rc::new(Nothing), part);
        let batch = Batch {
            records: vec![record(5, body)],
            below: Some(1),
            ..Batch::default()
        };
        let applied = world.block_on(recovery.apply.apply(batch)).unwrap();
        assert_eq!(applied.unwrap().unroutable, 1);
        shard.dispatch.start();
        let sink = {
            let state = shard.store.state();
            let slot = state.slot_of_seq(Seq(5)).unwrap();
            let row = state.row(state.rows(slot).next().unwrap());
            let reason = DeadReason::SourceUnknown.code();
            assert!(matches!(row.state, RowState::Failed { reason: r, .. } if r == reason));
            assert!(Reviver::is_waiting(state.names().get(row.sink).unwrap()));
            row.sink
        };
        let is_configured = Rc::new(Cell::new(false));
        let asked = Rc::clone(&is_configured);
        let sources = move |_: &[u8], _: &[u8]| asked.get().then(|| vec![b"first"[..].into()]);
        let reviver = Reviver::new(host, Rc::new(sources));
        Rig {
            world,
            disk,
            shard,
            given,
            reviver,
            is_configured,
            sink,
        }
    }

    /// Runs two replays at once, each of which selects the hook twice.
    fn replay(&self) {
        let found = vec![(Seq(5), self.sink); 2];
        self.reviver.start(&self.shard, found.clone());
        self.reviver.start(&self.shard, found);
        self.world.run_for(Duration::from_secs(5));
    }

    fn is_delivered_once(&self, body: &[u8]) {
        let ids = self.given.0.borrow().clone();
        assert_eq!(ids, [ID]);
        assert!(self.given.1.borrow()[0] == body, "as it was received");
        let state = self.shard.store.state();
        assert_eq!(state.live_hooks(), 0);
        assert!(state.finished().contains(Seq(5)));
        assert!(state.meta().resequenced(Seq(5), ID).is_some());
    }
}

/// One body that fits in a shared group, and one that is larger than a group.
fn bodies() -> [Vec<u8>; 2] {
    [b"the body".to_vec(), vec![7; 40 << 10]]
}

#[test]
fn hook_without_a_source_is_kept_and_delivered_once_when_it_is_replayed_after_the_source_is_back() {
    for body in bodies() {
        let rig = Rig::new(&body);
        rig.replay();
        assert!(
            rig.given.0.borrow().is_empty(),
            "its source is still missing"
        );
        assert!(rig.shard.store.state().slot_of_seq(Seq(5)).is_some());
        rig.is_configured.set(true);
        rig.replay();
        rig.replay();
        rig.is_delivered_once(&body);
    }
}

/// Regression test: after a fence, the end of the old delivery was rewritten but the copy was not, which lost
/// the hook.
#[test]
fn hook_that_comes_back_to_its_source_is_delivered_once_whichever_write_fails_on_the_way() {
    for body in bodies() {
        for failing in 0..8 {
            let rig = Rig::new(&body);
            rig.world.run_for(Duration::from_secs(1));
            rig.is_configured.set(true);
            let log = rig.disk.log();
            let syncs = log.iter().filter(|op| op.kind == OpKind::SyncData).count() as u64;
            let plan = FaultPlan::none().nth(OpKind::SyncData, syncs + failing, Fault::EIO);
            rig.disk.set_faults(plan);
            rig.replay();
            rig.replay();
            rig.is_delivered_once(&body);
        }
    }
}
