//! Test helpers: a store on a simulated disk, and a ledger of the hooks that it acked.

use std::collections::BTreeMap;
use std::future::poll_fn;

use crate::disk::sim::{Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig, SimImage};
use crate::sim::SimWorld;
use crate::{
    Delivery, DeliveryState, Envelope, GroupBuilder, HookDraft, HookExtra, HookId, OpenError,
    OpenReport, Outcome, Record, Seq, Settled, SinkNo, Store, StoreConfig, Verification,
};

pub(crate) const UUID: [u8; 16] = *b"store-of-a-test!";

pub(crate) fn config() -> StoreConfig {
    StoreConfig {
        store_uuid: UUID,
        segment_bytes: 64 << 10,
        group_bytes_max: 32 << 10,
        group_records_max: 64,
        min_free_bytes: 0,
        cache_bytes_max: 0,
        ..StoreConfig::default()
    }
}

pub(crate) fn id_of(number: u64) -> HookId {
    let mut id = [7; 16];
    id[8..].copy_from_slice(&number.to_be_bytes());
    HookId(id)
}

pub(crate) fn body_of(number: u64, bytes: usize) -> Vec<u8> {
    (0..bytes as u64)
        .map(|at| (number.wrapping_mul(31) ^ at) as u8)
        .collect()
}

/// A simulated process with its world, disk and open store.
pub(crate) struct Rig {
    pub(crate) world: SimWorld,
    pub(crate) disk: SimDisk,
    pub(crate) store: Store<SimDisk>,
    pub(crate) report: OpenReport,
    _process: KillOnDrop,
}

impl Rig {
    /// Runs the world until the future has ended.
    #[track_caller]
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.world.block_on(future).unwrap()
    }

    /// Gives the next operation of this kind a fault.
    pub(crate) fn fail_next(&self, kind: OpKind, fault: Fault) {
        let plan = FaultPlan::none().nth(kind, done_of(&self.disk, kind), fault);
        self.disk.set_faults(plan);
    }
}

/// Kills the store's tasks when dropped. They and their world refer to each other, and would otherwise leak.
struct KillOnDrop(SimWorld, std::rc::Rc<crate::sim::SimHost>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.kill(&self.1);
    }
}

pub(crate) fn open_image(
    seed: u64,
    image: Option<&SimImage>,
    disk_config: SimDiskConfig,
    config: StoreConfig,
) -> Result<Rig, OpenError> {
    let world = SimWorld::new(seed);
    let disk = match image {
        Some(image) => SimDisk::with_image(&world, disk_config, image),
        None => SimDisk::new(&world, disk_config),
    };
    open_on(world, disk, config)
}

pub(crate) fn open_on(
    world: SimWorld,
    disk: SimDisk,
    config: StoreConfig,
) -> Result<Rig, OpenError> {
    let host = world.host();
    let opened = world
        .block_on(Store::open(disk.clone(), host.clone(), config))
        .unwrap();
    let (store, report) = opened?;
    Ok(Rig {
        _process: KillOnDrop(world.clone(), host),
        world,
        disk,
        store,
        report,
    })
}

pub(crate) fn fresh(seed: u64) -> Rig {
    open_image(seed, None, SimDiskConfig::new(seed), config()).unwrap()
}

pub(crate) fn reopen(image: &SimImage) -> Result<Rig, OpenError> {
    open_image(1, Some(image), SimDiskConfig::new(1), config())
}

pub(crate) async fn ready(store: &Store<SimDisk>) {
    poll_fn(|cx| store.poll_ready(cx)).await
}

pub(crate) async fn next_settled(store: &Store<SimDisk>) -> Settled {
    poll_fn(|cx| store.poll_settled(cx)).await
}

/// Waits until a group of `planned` bytes can begin.
pub(crate) async fn begin_group(store: &Store<SimDisk>, planned: usize) -> GroupBuilder<SimDisk> {
    loop {
        match store.try_begin_with(planned, 0) {
            Some(group) => return group,
            None => ready(store).await,
        }
    }
}

pub(crate) async fn commit_group(store: &Store<SimDisk>, group: GroupBuilder<SimDisk>) -> Outcome {
    store.submit(group);
    next_settled(store).await.outcome
}

/// Submits one group with hooks `numbers`, each with a body of `bytes`.
pub(crate) async fn submit(
    store: &Store<SimDisk>,
    numbers: std::ops::Range<u64>,
    bytes: usize,
) -> Vec<(Seq, u64)> {
    let planned = numbers.clone().count() * (bytes + 300);
    let mut group = begin_group(store, planned).await;
    let mut out = Vec::new();
    for number in numbers {
        let body = body_of(number, bytes);
        out.push((group.hook(&draft(number, &body)), number));
    }
    store.submit(group);
    out
}

pub(crate) fn draft(number: u64, body: &[u8]) -> HookDraft<'_> {
    HookDraft {
        id: id_of(number),
        received_at_ms: 1_767_225_600_000 + number,
        tenant: b"acme",
        source: b"github",
        method: b"POST",
        target: b"/in/acme/github?x=1",
        headers: &[(b"x-event" as &[u8], b"push" as &[u8]), (b"x-n", b"1")],
        content_type: b"application/json",
        body,
        dedupe_key: Some(b"key"),
        dedupe_ttl_s: 60,
        verification: Verification::Verified,
        client: ([127, 0, 0, 1], 4000).into(),
        extra: HookExtra {
            sinks: &[SinkNo(3), SinkNo(9)],
            dedupe_hash: Some([number as u8; 16]),
            archive: false,
            log: false,
        },
    }
}

/// The record of a delivery that succeeded at its first attempt.
pub(crate) fn success(seq: Seq, sink: SinkNo) -> Record {
    Record::Delivery(Delivery {
        seq,
        sink,
        attempts: 1,
        due_ms: 0,
        state: DeliveryState::Delivered,
        reason: 0,
    })
}

/// Submits one group and waits for its outcome.
pub(crate) async fn put(
    store: &Store<SimDisk>,
    numbers: std::ops::Range<u64>,
    bytes: usize,
) -> (Vec<(Seq, u64)>, Outcome) {
    let hooks = submit(store, numbers, bytes).await;
    let settled = next_settled(store).await;
    (hooks, settled.outcome)
}

/// The acked hooks. Maps each hook's number to its seq and body length.
#[derive(Clone, Default)]
pub(crate) struct Ledger(pub(crate) BTreeMap<u64, (Seq, usize)>);

impl Ledger {
    pub(crate) fn add(&mut self, hooks: &[(Seq, u64)], bytes: usize) {
        for (seq, number) in hooks {
            self.0.insert(*number, (*seq, bytes));
        }
    }

    /// Checks that every acked hook can be read and is unchanged.
    pub(crate) fn check(&self, rig: &Rig, what: &str) {
        for (number, (seq, bytes)) in &self.0 {
            let read = rig.run(rig.store.read(*seq));
            let read = read.unwrap_or_else(|error| panic!("{what}: acked hook {number}: {error}"));
            let envelope = Envelope::parse(&read).unwrap();
            assert_eq!(envelope.seq, *seq, "{what}");
            assert_eq!(envelope.id, id_of(*number), "{what}");
            assert_eq!(
                envelope.body,
                body_of(*number, *bytes),
                "{what}: hook {number} altered"
            );
        }
    }
}

/// The disk contents after a process crash without a power cut: every completed write.
pub(crate) fn as_seen(rig: &Rig) -> SimImage {
    rig.disk.snapshot().as_seen()
}

/// The number of operations of this kind issued so far.
pub(super) fn done_of(disk: &SimDisk, kind: OpKind) -> u64 {
    disk.log().iter().filter(|op| op.kind == kind).count() as u64
}
