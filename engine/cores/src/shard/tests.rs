//! The ack path of a shard on a simulated disk: each hook's verdict, its timing, and what stays stored.

#![allow(clippy::unwrap_used)]

mod ahead;
mod new_slot;
mod node_limits;
mod own_groups;
mod reloads;
mod shares;

use std::cell::Cell;
use std::time::Duration;

use ankusa_commit::group::{Item, StoredState, Verdict};
use ankusa_delivery::dispatch::Plan;
use ankusa_runtime::testing::{draft, one_core};
use ankusa_wal::disk::sim::{CrashMode, Fate, Fault, FaultPlan, OpKind, SimDisk, SimDiskConfig};
use ankusa_wal::hook::{HookDraft, HookExtra};
use ankusa_wal::sim::{SimHost, SimWorld};
use ankusa_wal::{HookId, SinkName};

use super::fixture::{self, Given, OneSink};
use super::*;

struct Rig {
    world: SimWorld,
    host: Rc<SimHost>,
    disk: SimDisk,
    shard: Shard<SimDisk>,
    given: Rc<Given>,
    sink: SinkNo,
}

fn rig_on(world: SimWorld, disk: SimDisk) -> Rig {
    rig_of(world, disk, 256 << 10)
}

fn rig_of(world: SimWorld, disk: SimDisk, segment_bytes: u64) -> Rig {
    rig_among(1, world, disk, segment_bytes)
}

fn rig_among(shards_on_disk: u32, world: SimWorld, disk: SimDisk, segment_bytes: u64) -> Rig {
    let host = world.host();
    let given = Rc::new(Given::default());
    let registry = one_core();
    let mut parts = fixture::parts(&host, &disk, &given, &registry, &Config::tryout());
    parts.store.segment_bytes = segment_bytes;
    parts.store.shards_on_disk = shards_on_disk;
    let shard = world.block_on(Shard::open(parts)).unwrap().unwrap();
    let sink = shard.sink_no(b"t", b"s", b"out").unwrap();
    shard.dispatch.start();
    Rig {
        world,
        host,
        disk,
        shard,
        given,
        sink,
    }
}

fn rig() -> Rig {
    let world = SimWorld::new(1).in_order();
    let disk = SimDisk::new(&world, SimDiskConfig::new(1));
    rig_on(world, disk)
}

struct Post {
    id: HookId,
    sink: SinkNo,
    body: Vec<u8>,
    settled: Cell<Option<(Seq, Verdict, StoredState)>>,
    cut: Cell<bool>,
}

impl Item for Post {
    fn draft(&self, f: &mut dyn FnMut(&HookDraft<'_>)) {
        f(&draft(self.id, &self.body, &[self.sink]));
    }
    fn record_bytes(&self) -> usize {
        500 + self.body.len()
    }
    fn settle(&self, seq: Seq, verdict: Verdict, remains: StoredState) {
        assert!(
            self.settled
                .replace(Some((seq, verdict, remains)))
                .is_none(),
            "settled twice"
        );
    }
    fn cut(&self) {
        assert!(!self.cut.replace(true), "cut twice");
    }
    fn abandon(&self, _verdict: Verdict) {}
}

fn post_of(n: u8, bytes: usize, sink: SinkNo) -> Rc<Post> {
    Rc::new(Post {
        id: HookId([n; 16]),
        sink,
        body: (0..bytes).map(|at| (at * 7 + at / 251) as u8).collect(),
        settled: Cell::new(None),
        cut: Cell::new(false),
    })
}

impl Rig {
    fn post(&self, n: u8) -> Rc<Post> {
        self.post_of(n, 100)
    }

    fn post_of(&self, n: u8, bytes: usize) -> Rc<Post> {
        let post = post_of(n, bytes, self.sink);
        assert!(
            self.shard
                .commit
                .submit(Rc::clone(&post) as Rc<dyn Item>, self.host.mono_us())
                .is_ok()
        );
        post
    }

    /// Injects these faults into the next file syncs, in order.
    fn syncs_meet(&self, faults: &[Fault]) {
        ankusa_commit::testing::syncs_meet(&self.disk, faults);
    }

    fn run_ms(&self, ms: u64) {
        self.world.run_for(Duration::from_millis(ms));
    }

    fn verdict(&self, post: &Post) -> Option<Verdict> {
        post.settled.get().map(|(_, verdict, _)| verdict)
    }

    fn is_live(&self, n: u8) -> bool {
        self.shard
            .store
            .state()
            .slot_of_id(HookId([n; 16]))
            .is_some()
    }
}

#[test]
fn a_group_is_applied_at_once_acked_only_after_its_fsync_and_not_delivered_before_it() {
    let rig = rig();
    rig.run_ms(500);
    rig.syncs_meet(&[Fault::Hang]);
    let post = rig.post(1);
    rig.run_ms(300);
    assert!(rig.is_live(1), "applied");
    assert!(
        rig.shard.store.applied_lsn() > rig.shard.store.durable_lsn(),
        "and not durable"
    );
    assert_eq!(rig.verdict(&post), None, "and not acked");
    assert!(rig.given.0.borrow().is_empty(), "and not delivered");
    assert_eq!(rig.disk.release_hangs(), 1);
    rig.run_ms(300);
    assert_eq!(rig.verdict(&post), Some(Verdict::Committed));
    assert_eq!(*rig.given.0.borrow(), [HookId([1; 16])]);
}

#[test]
fn the_next_group_is_applied_while_the_previous_one_syncs_with_increasing_seqs() {
    let rig = rig();
    rig.run_ms(500);
    rig.syncs_meet(&[Fault::Hang]);
    let first = rig.post(1);
    rig.run_ms(50);
    let second = rig.post(2);
    rig.run_ms(50);
    assert!(rig.is_live(1) && rig.is_live(2));
    assert_eq!(
        rig.verdict(&second),
        None,
        "the second waits for the first, in LSN order"
    );
    rig.disk.release_hangs();
    rig.run_ms(100);
    let seq = |p: &Post| p.settled.get().unwrap().0;
    assert!(seq(&first) < seq(&second));
    assert_eq!(rig.verdict(&second), Some(Verdict::Committed));
}

#[test]
fn a_failed_fsync_is_fenced_nothing_is_acked_its_hooks_are_undone_and_the_retry_is_stored_once() {
    let rig = rig();
    rig.run_ms(500);
    rig.syncs_meet(&[Fault::Error(libc::EIO, Fate::Kept)]);
    let post = rig.post(1);
    rig.run_ms(20);
    assert_eq!(rig.verdict(&post), Some(Verdict::StoreUnavailable));
    assert_eq!(post.settled.get().unwrap().2, StoredState::Undone);
    assert!(!rig.is_live(1));
    rig.run_ms(2_000);
    assert!(
        rig.shard.commit.admit().is_ok(),
        "a new segment stands without a restart"
    );
    let retry = rig.post(2);
    rig.run_ms(200);
    assert_eq!(rig.verdict(&retry), Some(Verdict::Committed));
    assert_eq!(
        *rig.given.0.borrow(),
        [HookId([2; 16])],
        "the undone hook is never delivered"
    );
}

#[test]
fn a_failed_fsync_undoes_only_groups_no_fsync_covered_an_acked_group_keeps_its_rows() {
    let rig = rig();
    rig.run_ms(500);
    rig.shard.dispatch.set_paused(rig.sink, true);
    let first = rig.post(1);
    rig.world
        .run_until(|| first.settled.get().is_some())
        .unwrap();
    assert_eq!(rig.verdict(&first), Some(Verdict::Committed));
    rig.syncs_meet(&[Fault::Error(libc::EIO, Fate::Drawn)]);
    let second = rig.post(2);
    rig.world
        .run_until(|| second.settled.get().is_some())
        .unwrap();
    assert_eq!(rig.verdict(&second), Some(Verdict::StoreUnavailable));
    assert!(rig.is_live(1), "acked, and undone with what came after it");
    assert!(!rig.is_live(2), "its sync failed");
    rig.run_ms(2_000);
    rig.shard.dispatch.set_paused(rig.sink, false);
    rig.run_ms(500);
    assert_eq!(*rig.given.0.borrow(), [HookId([1; 16])]);
}

/// Whether a restart after a power failure at this moment would find hook `n`.
fn is_found_by_a_start(rig: &Rig, n: u8, mode: &CrashMode) -> bool {
    let image = rig.disk.snapshot().image(mode);
    let world = SimWorld::new(2).in_order();
    let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &image);
    rig_on(world, disk).is_live(n)
}

/// A rolled-back group may still be on disk until the fence is durable. If its key were freed earlier,
/// another core could store the retry, and a crash would leave two hooks with one key.
#[test]
fn a_fenced_hook_keeps_its_claim_until_the_cut_is_durable() {
    let rig = rig();
    rig.run_ms(500);
    let done = rig.disk.log().len() as u64;
    // The hook's write reaches the disk and its sync fails. All writes of the fence are then lost.
    let nothing = Fault::Error(libc::EIO, Fate::Lost);
    rig.disk.set_faults(
        FaultPlan::none()
            .at(done + 1, Fault::Error(libc::EIO, Fate::Kept))
            .during(done + 2..u64::MAX, nothing),
    );
    let post = rig.post(1);
    rig.run_ms(3_000);
    assert_eq!(post.settled.get().unwrap().2, StoredState::Undone);
    assert!(rig.shard.store.is_fenced());
    assert!(is_found_by_a_start(&rig, 1, &CrashMode::EVERYTHING));
    assert!(!post.cut.get(), "so nobody else may store its key");
    rig.disk.set_faults(FaultPlan::none());
    rig.world.run_until(|| post.cut.get()).unwrap();
    for mode in [&CrashMode::NOTHING, &CrashMode::EVERYTHING] {
        assert!(!is_found_by_a_start(&rig, 1, mode));
    }
}

#[test]
fn what_waits_while_the_shard_is_fenced_is_refused_at_once() {
    let rig = rig();
    rig.run_ms(500);
    let done = rig.disk.log().len() as u64;
    rig.disk
        .set_faults(FaultPlan::none().during(done..done + 60, Fault::EIO));
    let first = rig.post(1);
    rig.run_ms(20);
    assert_eq!(rig.verdict(&first), Some(Verdict::StoreUnavailable));
    assert!(rig.shard.commit.admit().is_err());
    let second = rig.post(2);
    rig.run_ms(20);
    assert_eq!(rig.verdict(&second), Some(Verdict::StoreUnavailable));
}

#[test]
fn a_write_that_hangs_makes_the_shard_unready_and_its_group_is_not_failed() {
    let rig = rig();
    rig.run_ms(500);
    rig.syncs_meet(&[Fault::Hang]);
    let post = rig.post(1);
    rig.run_ms(2_500);
    assert_eq!(rig.shard.commit.admit(), Err(ankusa_wal::Refusal::Stalled));
    assert_eq!(rig.verdict(&post), None, "nobody knows yet");
    rig.disk.release_hangs();
    rig.run_ms(200);
    assert_eq!(rig.verdict(&post), Some(Verdict::Committed));
    assert!(rig.shard.commit.admit().is_ok());
}

#[test]
fn a_probe_is_true_only_when_something_was_synced() {
    let rig = rig();
    rig.run_ms(500);
    let within = Duration::from_secs(1);
    assert!(rig.world.block_on(rig.shard.commit.probe(within)).unwrap());
    rig.syncs_meet(&[Fault::Error(libc::EIO, Fate::Lost)]);
    assert!(!rig.world.block_on(rig.shard.commit.probe(within)).unwrap());
    rig.run_ms(2_000);
    assert!(rig.world.block_on(rig.shard.commit.probe(within)).unwrap());
    let _ = &rig.host;
}

#[test]
fn what_was_acked_is_delivered_after_a_crash_that_kept_only_what_was_synced() {
    let rig = rig();
    rig.run_ms(500);
    let posts: Vec<Rc<Post>> = (1..=9).map(|n| rig.post(n)).collect();
    rig.world
        .run_until(|| posts.iter().all(|p| p.settled.get().is_some()))
        .unwrap();
    let snapshot = rig.disk.snapshot();
    for mode in snapshot.modes(7, 4) {
        let world = SimWorld::new(2).in_order();
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &snapshot.image(&mode));
        let again = rig_on(world, disk);
        again.run_ms(1_000);
        let given = again.given.0.borrow();
        for n in 1..=9 {
            assert!(given.contains(&HookId([n; 16])), "hook {n} after {mode:?}");
        }
    }
}

#[test]
fn numbers_of_sinks_are_durable_before_the_first_hook_that_is_taken() {
    let rig = rig();
    // More queued records than fit into one group.
    let sinks: Vec<SinkNo> = (0..3_000)
        .map(|n| {
            let name = format!("sink-{n}");
            rig.shard.sink_no(b"t", b"s", name.as_bytes()).unwrap()
        })
        .collect();
    let flush = rig.shard.commit.flush(Duration::from_secs(10));
    assert!(rig.world.block_on(flush).unwrap());
    let snapshot = rig.disk.snapshot();
    for mode in snapshot.modes(3, 4) {
        let world = SimWorld::new(2).in_order();
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &snapshot.image(&mode));
        let again = rig_on(world, disk);
        let state = again.shard.store.state();
        for (n, sink) in sinks.iter().enumerate() {
            let name = state.names().get(*sink).map(|s| s.name.to_vec());
            assert_eq!(name, Some(format!("sink-{n}").into_bytes()), "{mode:?}");
        }
    }
}

#[test]
fn results_wait_for_the_next_group_within_their_limits() {
    let world = SimWorld::new(1).in_order();
    let disk = SimDisk::new(&world, SimDiskConfig::new(1));
    let rig = rig_among(64, world, disk, 256 << 10);
    rig.run_ms(500);
    for n in 1..=10 {
        rig.post(n);
        rig.run_ms(600);
        assert_eq!(rig.given.0.borrow().len(), usize::from(n));
        assert!(rig.is_live(n) && !rig.is_live(n - 1));
    }
    rig.run_ms(450);
    assert!(!rig.is_live(10), "the time limit");

    rig.shard.dispatch.set_paused(rig.sink, true);
    (11..=75).for_each(|n| drop(rig.post(n)));
    rig.run_ms(100);
    rig.shard.dispatch.set_paused(rig.sink, false);
    rig.world
        .run_until(|| rig.given.0.borrow().len() == 75)
        .unwrap();
    rig.run_ms(20);
    assert!(!rig.is_live(11), "the limit on results");

    rig.post(76);
    rig.run_ms(100);
    assert!(rig.is_live(76));
    rig.world.block_on(rig.shard.commit.drain()).unwrap();
    rig.run_ms(1);
    assert!(!rig.is_live(76), "a shutdown");
}
