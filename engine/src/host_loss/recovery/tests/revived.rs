//! Tests of a hook whose source was unknown during recovery and is configured again.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ankusa_intake::Replayed;
use ankusa_recovery::{Batch, CurrentSource, CurrentSources};
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::disk::sim::{Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig};
use ankusa_wal::format::envelope;
use ankusa_wal::sim::{SimHost, SimWorld};
use ankusa_wal::state::RowState;
use ankusa_wal::{
    DedupeRow, Envelope, HookDraft, HookExtra, HookId, Host, Seq, SinkName, SinkNo, StoreConfig,
    Verification,
};

use crate::commit::group::QueueLimits;
use crate::commit::group::driver::GroupLimits;
use crate::config::Config;
use crate::delivery::dispatch::{
    Attempt, DeadReason, Limits, Outcome, Plan, RetryPolicy, SinkTable, Target,
};
use crate::host_loss::recovery::{Part, ShardRecovery};
use crate::jobs::NO_SOURCE;
use crate::jobs::revive::Reviver;
use crate::platform::metrics::{MetricsConfig, Registry, SinkLabel};
use crate::shard::observe::CoreObserver;
use crate::shard::{Shard, ShardParts};

const ID: HookId = HookId([9; 16]);

#[derive(Default)]
struct Given(RefCell<Vec<(HookId, Vec<u8>)>>);

impl Target for Given {
    fn deliver<'a>(
        &'a self,
        envelope: &'a [u8],
        _: Option<crate::delivery::ReplayId>,
    ) -> Attempt<'a> {
        Box::pin(async move {
            let envelope = Envelope::parse(envelope).unwrap();
            let given = (envelope.id, envelope.body.to_vec());
            self.0.borrow_mut().push(given);
            Outcome::Delivered
        })
    }
}

/// A sink table that has every sink except the placeholder for an unknown source.
struct Sinks(Rc<Given>, SinkLabel);

impl SinkTable for Sinks {
    fn plan(&self, name: &SinkName) -> Option<Plan> {
        (*name.name != *NO_SOURCE).then(|| Plan {
            target: Rc::clone(&self.0) as Rc<dyn Target>,
            concurrency: 8,
            retry: RetryPolicy::default(),
            timeout_ms: 1_000,
            paused: false,
            label: self.1,
        })
    }
}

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

fn open(
    world: &SimWorld,
    host: &Rc<SimHost>,
    disk: &SimDisk,
    given: &Rc<Given>,
) -> Rc<Shard<SimDisk>> {
    let registry = Registry::new(MetricsConfig {
        cores: 1,
        ..MetricsConfig::default()
    });
    let observer = CoreObserver::new(&registry, 0, &Config::tryout()).unwrap();
    let parts = ShardParts {
        disk: disk.clone(),
        host: Rc::clone(host) as Rc<dyn Host>,
        store: StoreConfig {
            store_uuid: [5; 16],
            segment_bytes: 256 << 10,
            group_bytes_max: 32 << 10,
            min_free_bytes: 0,
            ..StoreConfig::default()
        },
        queue: QueueLimits {
            records_max: 100,
            bytes_max: 1 << 20,
            deadline_us: 15_000_000,
        },
        group: GroupLimits {
            bytes_max: 32 << 10,
            records_max: 64,
        },
        deliveries: Limits::default(),
        sinks: Rc::new(Sinks(Rc::clone(given), registry.sink("x"))),
        observer,
        log: None,
    };
    Rc::new(world.block_on(Shard::open(parts)).unwrap().unwrap())
}

fn record(seq: u64, body: &[u8]) -> Replayed {
    let draft = HookDraft {
        id: ID,
        received_at_ms: 1_767_225_600_000,
        tenant: b"acme",
        source: b"gone",
        method: b"POST",
        target: b"/",
        headers: &[],
        content_type: b"",
        body,
        dedupe_key: None,
        dedupe_ttl_s: 0,
        verification: Verification::None,
        client: ([127, 0, 0, 1], 1).into(),
        extra: HookExtra::default(),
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
        let shard = open(&world, &host, &disk, &given);
        let part = Part {
            origin: StoreOrigin::Existing,
            give_up: false,
            replays: true,
            damaged: Vec::new(),
            lost: Vec::new(),
            group_bytes: 32 << 10,
            patience: None,
        };
        let host = host as Rc<dyn Host>;
        let recovery =
            ShardRecovery::new(Rc::clone(&shard), Rc::clone(&host), Rc::new(Nothing), part);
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
            assert!(matches!(row.state, RowState::Dead { reason: r, .. } if r == reason));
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
        let given = self.given.0.borrow();
        let ids: Vec<HookId> = given.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [ID]);
        assert!(given[0].1 == body, "as it was received");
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
