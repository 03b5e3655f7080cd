//! The test fixture: a node with shards on simulated disks, durable metadata and a test log.

mod hooks;

mod pump;

mod port;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_intake::Expected;
use ankusa_wal::data_dir::StoreOrigin;
use ankusa_wal::disk::sim::{CrashMode, SimDisk, SimDiskConfig, SimImage};
use ankusa_wal::host::LocalFuture;
use ankusa_wal::sim::SimWorld;
use ankusa_wal::state::RowState;
use ankusa_wal::{
    DedupeRow, Envelope, GroupBuilder, HookDraft, HookExtra, HookId, Host, Outcome, Record, Seq,
    ShardId, Store, StoreConfig,
};

pub(crate) use super::log::{Entry, TestLog};
use crate::apply::{CurrentSource, CurrentSources, Encode, Room, Settings, ShardApply};
use crate::boot::{Gap, Options, Refusal, Start, Summary};
use crate::port::{NodeState, PortError, Progress};
pub(crate) use hooks::{body_of, draft, id_of, record, record_of};
use pump::Pump;

pub(crate) const NODE: &str = "node-a";

pub(crate) fn config(shard: u16) -> StoreConfig {
    StoreConfig {
        shard: ShardId(shard),
        store_uuid: *b"store-of-a-test!",
        segment_bytes: 128 << 10,
        group_bytes_max: 16 << 10,
        group_records_max: 64,
        min_free_bytes: 0,
        cache_bytes_max: 0,
        ..StoreConfig::default()
    }
}

pub(crate) fn options() -> Options {
    Options {
        keys: crate::quarantine::QuarantineKeys::derive([&b"new"[..], b"old"].into_iter()),
        node: NODE.into(),
        expected: Expected {
            backup_max_age_ms: 1,
            max_record_bytes: 1,
        },
        verify: true,
        wait: true,
        probe: Duration::from_millis(10),
        start: Start::Stored,
        replay: true,
        allow_gap: false,
        dry_run: false,
        chunk_records: 7,
        chunk_bytes: 1 << 20,
        inflight: 3,
        ended_bytes_max: 1 << 20,
    }
}

/// A stored hook's id, body and delivery states as text.
pub(crate) type Held = (HookId, Vec<u8>, Vec<String>);

/// The test configuration. Each source listed in `sources`, initially `github`, has two sinks.
pub(crate) struct TestToday {
    pub(crate) sources: RefCell<Vec<&'static [u8]>>,
    pub(crate) remembered: RefCell<Vec<DedupeRow>>,
    now_ms: u64,
}

impl CurrentSources for TestToday {
    fn source(&self, _tenant: &[u8], source: &[u8]) -> Option<CurrentSource> {
        let is_known = self.sources.borrow().contains(&source);
        is_known.then(|| CurrentSource {
            sinks: vec![b"first"[..].into(), b"second"[..].into()],
            archive: false,
        })
    }

    /// The sink `second` is ordered. The even and the odd hooks are its groups.
    fn grouping(&self, sink: &crate::resume::SinkNames) -> Option<crate::apply::Grouping> {
        (sink.sink == "second").then(|| crate::apply::Grouping {
            blocks: false,
            group_of: Box::new(|hook| u64::from(hook.id.0[15] % 2)),
        })
    }

    fn dedupe_hash(&self, _tenant: &[u8], _source: &[u8], key: &[u8]) -> [u8; 16] {
        [key.len() as u8; 16]
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn remember(&self, rows: &[DedupeRow]) {
        self.remembered.borrow_mut().extend(rows);
    }
}

/// The state that survives the end of a process.
#[derive(Clone)]
pub(crate) struct Remains {
    pub(crate) images: Vec<SimImage>,
    pub(crate) facts: NodeState,
}

pub(crate) struct Node {
    pub(crate) world: SimWorld,
    pub(crate) log: TestLog,
    pub(crate) today: Rc<TestToday>,
    pub(crate) disks: RefCell<Vec<SimDisk>>,
    pub(crate) facts: RefCell<NodeState>,
    pub(crate) shards: RefCell<Vec<ShardApply<SimDisk>>>,
    pub(crate) gaps: RefCell<Vec<Gap>>,
    pub(crate) progress: RefCell<Vec<Progress>>,
    host: Rc<dyn Host>,
    damaged: Vec<Seq>,
}

pub(crate) fn facts(origin: StoreOrigin) -> NodeState {
    NodeState {
        node: None,
        partition: None,
        log: None,
        origin,
        incarnation: 1,
        gave_up: false,
    }
}

impl Node {
    /// Creates a node with a new, empty store.
    pub(crate) fn fresh(log: &TestLog, shards: usize) -> Rc<Node> {
        let images = (0..shards).map(|_| None).collect();
        Node::open(1, log, images, facts(StoreOrigin::Fresh), Vec::new())
    }

    /// Restarts a node from the state that the previous process left.
    pub(crate) fn reopen(log: &TestLog, remains: &Remains) -> Rc<Node> {
        Node::reopen_damaged(log, remains, Vec::new())
    }

    /// Like [`Node::reopen`]. The seed determines the writer ids.
    pub(crate) fn reopen_seeded(seed: u64, log: &TestLog, remains: &Remains) -> Rc<Node> {
        let images = remains.images.iter().map(Some).collect();
        Node::open(seed, log, images, remains.facts.clone(), Vec::new())
    }

    /// Like [`Node::reopen`], with these hooks marked as damaged.
    pub(crate) fn reopen_damaged(log: &TestLog, remains: &Remains, damaged: Vec<Seq>) -> Rc<Node> {
        let images = remains.images.iter().map(Some).collect();
        Node::open(2, log, images, remains.facts.clone(), damaged)
    }

    fn open(
        seed: u64,
        log: &TestLog,
        images: Vec<Option<&SimImage>>,
        facts: NodeState,
        damaged: Vec<Seq>,
    ) -> Rc<Node> {
        let world = SimWorld::new(seed);
        let node = Rc::new(Node {
            host: world.host(),
            world,
            log: log.clone(),
            today: Rc::new(TestToday {
                sources: RefCell::new(vec![b"github"]),
                remembered: RefCell::default(),
                now_ms: 1_767_225_700_000,
            }),
            disks: RefCell::default(),
            facts: RefCell::new(facts),
            shards: RefCell::default(),
            gaps: RefCell::default(),
            progress: RefCell::default(),
            damaged,
        });
        for image in images {
            let disk = match image {
                Some(image) => SimDisk::with_image(&node.world, SimDiskConfig::new(seed), image),
                None => SimDisk::new(&node.world, SimDiskConfig::new(seed)),
            };
            node.world.block_on(node.open_shard(disk)).unwrap();
        }
        node
    }

    async fn open_shard(&self, disk: SimDisk) {
        let number = self.disks.borrow().len() as u16;
        self.disks.borrow_mut().push(disk.clone());
        let opened = Store::open(disk, Rc::clone(&self.host), config(number)).await;
        let (store, _) = opened.unwrap();
        let pump = Pump::start(store, &self.host);
        let settings = Settings {
            shard: ShardId(number),
            unroutable_sink: b"(no source)",
            unroutable_reason: 4,
            origin: self.facts.borrow().origin,
            damaged: self.damaged.clone(),
            lost: vec![(Seq(0), Seq(u64::MAX))],
            give_up: false,
            group_bytes: 16 << 10,
            // Room for three hooks, so that the others are read from the disk.
            subject_bytes_max: 400,
        };
        let today = Rc::clone(&self.today) as Rc<dyn CurrentSources>;
        let shard = ShardApply::new(pump, today, settings);
        self.shards.borrow_mut().push(shard);
    }

    pub(crate) fn shard(&self, number: usize) -> ShardApply<SimDisk> {
        self.shards.borrow()[number].clone()
    }

    pub(crate) fn run(self: &Rc<Self>) -> Result<Summary, Refusal> {
        self.run_with(options())
    }

    pub(crate) fn run_with(self: &Rc<Self>, options: Options) -> Result<Summary, Refusal> {
        let future = crate::run(&self.log, &**self, &options);
        self.world.block_on(future).unwrap()
    }

    /// The state that would survive if the process crashed now.
    pub(crate) fn remains(&self, mode: &CrashMode) -> Remains {
        let images = self
            .disks
            .borrow()
            .iter()
            .map(|d| d.snapshot().image(mode))
            .collect();
        Remains {
            images,
            facts: self.facts.borrow().clone(),
        }
    }

    pub(crate) fn stop(&self) -> Remains {
        self.remains(&CrashMode::EVERYTHING)
    }

    /// Stores hooks as ingest does, and appends them to the log.
    pub(crate) fn ingest(&self, shard: usize, numbers: std::ops::Range<u64>) -> Vec<Seq> {
        let apply = self.shard(shard);
        let incarnation = self.facts.borrow().incarnation;
        let mut seqs = Vec::new();
        for number in numbers {
            let seq = self.ingest_local(&apply, number);
            let mut entry = record_of(shard as u16, seq.0, number, b"github", incarnation);
            if let Entry::Hook(_, record) = &mut entry {
                let mut value = record.value.to_vec();
                ankusa_wal::format::envelope::assign(&mut value, seq, apply.store().writer_id());
                record.value = value.into();
            }
            self.log.push(entry);
            seqs.push(seq);
        }
        seqs
    }

    pub(crate) fn ingest_local(&self, apply: &ShardApply<SimDisk>, number: u64) -> Seq {
        let store = apply.store().clone();
        let sinks: Vec<_> = [&b"first"[..], b"second"]
            .into_iter()
            .map(|name| {
                let (sink, new) = store.state_mut().sink_no(b"acme", b"github", name).unwrap();
                new.into_iter().for_each(|new| assert!(store.enqueue(new)));
                sink
            })
            .collect();
        let body = body_of(number);
        let taken = Rc::new(RefCell::new(Seq(0)));
        let out = Rc::clone(&taken);
        let encode: Encode<SimDisk> = Box::new(move |group: &mut GroupBuilder<SimDisk>| {
            let draft = HookDraft {
                extra: HookExtra {
                    sinks: &sinks,
                    log: true,
                    ..HookExtra::default()
                },
                ..draft(number, b"github", &body)
            };
            *out.borrow_mut() = group.hook(&draft);
        });
        let write = self.pump_write(apply, encode);
        assert_eq!(self.world.block_on(write).unwrap(), Ok(Outcome::Durable));
        *taken.borrow()
    }

    fn pump_write(
        &self,
        apply: &ShardApply<SimDisk>,
        encode: Encode<SimDisk>,
    ) -> LocalFuture<Result<Outcome, PortError>> {
        let room = Room {
            bytes: 8 << 10,
            first: 4 << 10,
            has_hooks: true,
        };
        apply.groups_for_tests().write(room, encode)
    }

    /// Writes records and waits until they are durable.
    pub(crate) fn put(&self, shard: usize, records: Vec<Record>) {
        let apply = self.shard(shard);
        self.world.block_on(apply.write(records)).unwrap().unwrap();
    }

    /// Marks hooks as finished, as successful deliveries would.
    pub(crate) fn finish(&self, shard: usize, seqs: &[Seq]) {
        let gone = |seq: &Seq| Record::Finished {
            first: *seq,
            last: *seq,
        };
        self.put(shard, seqs.iter().map(gone).collect());
    }

    /// Every live hook, by shard and seq.
    pub(crate) fn content(&self) -> BTreeMap<(usize, u64), Held> {
        let mut content = BTreeMap::new();
        for (number, shard) in self.shards.borrow().iter().enumerate() {
            let seqs: Vec<Seq> = {
                let state = shard.store().state();
                state
                    .hooks()
                    .map(|slot| state.hook(slot).unwrap().seq)
                    .collect()
            };
            for seq in seqs {
                let bytes = self.world.block_on(shard.store().read(seq)).unwrap();
                let bytes = bytes.unwrap_or_else(|e| panic!("shard {number} seq {seq}: {e}"));
                let envelope = Envelope::parse(&bytes).unwrap();
                assert_eq!(envelope.seq, seq);
                let state = shard.store().state();
                let slot = state.slot_of_seq(seq).unwrap();
                let rows = state.rows(slot).map(|row| {
                    let row = state.row(row);
                    let name = state.names().get(row.sink).map(|n| n.name.clone());
                    let name = String::from_utf8_lossy(&name.unwrap()).into_owned();
                    match row.state {
                        RowState::Due { .. } => format!("{name} due"),
                        RowState::Failed { reason, .. } => format!("{name} dead {reason}"),
                        RowState::Mismatch { .. } => format!("{name} mismatch"),
                        RowState::Finished => format!("{name} finished"),
                    }
                });
                let rows = rows.collect();
                content.insert((number, seq.0), (envelope.id, envelope.body.to_vec(), rows));
            }
        }
        content
    }

    pub(crate) fn offset(&self, shard: usize) -> Option<u64> {
        let shard = self.shard(shard);
        let state = shard.store().state();
        state.meta().offset.offset.map(|at| at.0)
    }

    pub(crate) fn hold(&self, shard: usize) -> Option<u64> {
        let shard = self.shard(shard);
        let state = shard.store().state();
        state.meta().offset.hold.map(|at| at.0)
    }
}
