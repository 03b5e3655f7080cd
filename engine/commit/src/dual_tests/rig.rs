//! One run of an engine in `dual` mode, from its start until a crash.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use ankusa_intake::Class;
use ankusa_wal::disk::sim::{Fate, Fault, SimDisk, SimDiskConfig};
use ankusa_wal::sim::{SimHost, SimWorld};
use ankusa_wal::{HookId, Host, SinkNo, StoreConfig};

use super::clients::{self, Consumer, HASH_KEY};
pub(super) use super::clients::{Reply, Sent};
use crate::claims::ClaimRouter;
use crate::dual::{CoreLog, CoreLogParts, DualSettings, Half, LogObserver, NodeLog, ShardLog};
use crate::group::{GroupLimits, QueueLimits};
use crate::testing::{Mode, Script, ScriptPublisher, UNAVAILABLE, settings};
use crate::{Engine, EngineParts};

/// The log lines that contain `words` and are emitted during `run`.
///
/// `tracing` caches whether a call site is enabled, based on the first thread that reaches it. A
/// parallel test without a subscriber could disable the line for this test too. A global subscriber
/// prevents that.
pub(super) fn logged_while(words: &str, run: impl FnOnce()) -> Vec<String> {
    static LISTENS: Once = Once::new();
    LISTENS.call_once(|| {
        tracing::subscriber::set_global_default(tracing_subscriber::registry()).unwrap();
        tracing::callsite::rebuild_interest_cache();
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_writer(Mutex::new(file.reopen().unwrap()))
        .with_ansi(false)
        .finish();
    tracing::subscriber::with_default(subscriber, run);
    let text = std::fs::read_to_string(file.path()).unwrap();
    let said = text.lines().filter(|line| line.contains(words));
    said.map(str::to_owned).collect()
}

struct Unobserved;

impl LogObserver for Unobserved {
    fn published(&self, _: Result<(), Class>, _micros: u64) {}

    fn reconciled(&self, _: Half) {}
}

pub(super) struct Rig {
    pub world: SimWorld,
    pub host: Rc<SimHost>,
    pub disk: SimDisk,
    pub engine: Rc<Engine<SimDisk>>,
    pub node: Arc<NodeLog>,
    pub claims: Rc<ClaimRouter>,
    pub script: Rc<Script>,
    pub consumer: Rc<Consumer>,
    sent_count: Cell<u32>,
}

pub(super) fn rig() -> Rig {
    rig_with(settings())
}

pub(super) fn rig_with(settings: DualSettings) -> Rig {
    let world = SimWorld::new(1).in_order();
    let disk = SimDisk::new(&world, SimDiskConfig::new(1));
    let script = Script::new(&world);
    Rig::boot(world, disk, script, settings)
}

impl Rig {
    /// Starts from the disk's content, without replaying the log.
    pub(super) fn boot(
        world: SimWorld,
        disk: SimDisk,
        script: Rc<Script>,
        settings: DualSettings,
    ) -> Rig {
        let host = world.host();
        let claims = Rc::new(ClaimRouter::new(
            0,
            1,
            1000,
            15_000_000,
            Box::new(|_, _| {}),
        ));
        claims.rows_done();
        let node = NodeLog::new(settings, 1);
        node.note_head(script.head(), node.ask_head());
        let log = CoreLog::new(CoreLogParts {
            node: Arc::clone(&node),
            core: 0,
            publisher: Rc::new(ScriptPublisher(Rc::clone(&script))),
            host: host.clone(),
            claims: claims.clone(),
            observer: Rc::new(Unobserved),
        });
        log.start();
        let consumer = Consumer::new(&host);
        let opened = Engine::open(EngineParts {
            disk: disk.clone(),
            host: host.clone(),
            store: StoreConfig {
                store_uuid: [5; 16],
                hash_key: HASH_KEY,
                segment_bytes: 256 << 10,
                group_bytes_max: 32 << 10,
                min_free_bytes: 0,
                ..StoreConfig::default()
            },
            queue: QueueLimits {
                records_max: 1000,
                bytes_max: 8 << 20,
                deadline_us: 15_000_000,
            },
            group: GroupLimits {
                bytes_max: 32 << 10,
                records_max: 64,
            },
            log: Some(log),
            listener: consumer.clone(),
        });
        let engine = Rc::new(world.block_on(opened).unwrap().unwrap());
        consumer.engine.get_or_init(|| Rc::clone(&engine));
        let restored = engine.restore_claims(&claims, host.steady_ms() / 1000, || async {});
        world.block_on(restored).unwrap().unwrap();
        clients::sink(&engine);
        assert!(
            world
                .block_on(engine.commit.flush(Duration::from_secs(5)))
                .unwrap()
        );
        Rig {
            world,
            host,
            disk,
            engine,
            node,
            claims,
            script,
            consumer,
            sent_count: Cell::new(0),
        }
    }

    /// Completes startup: republishes the hooks that the log lacks, then starts delivery.
    pub(super) fn serve(self) -> Rig {
        self.log().offset_may_move();
        let republished = self.engine.republish_local(None, |_| false);
        self.world.block_on(republished).unwrap();
        self.consumer.start();
        self.run_ms(50);
        self
    }

    /// Simulates a crash and restarts from the data that was durable.
    pub(super) fn crash(&self) -> Rig {
        self.crash_drawn(SimWorld::new(2).in_order(), 0)
    }

    /// Like `crash`, with different settings after the restart.
    pub(super) fn crash_with(&self, settings: DualSettings) -> Rig {
        self.next_life(SimWorld::new(2).in_order(), 0, settings)
    }

    /// Like `crash`, in a new simulation. `draw` selects which unsynced writes are lost.
    pub(super) fn crash_drawn(&self, world: SimWorld, draw: u64) -> Rig {
        self.next_life(world, draw, settings())
    }

    fn next_life(&self, world: SimWorld, draw: u64, settings: DualSettings) -> Rig {
        let snapshot = self.disk.snapshot();
        let modes = snapshot.modes(draw, 4);
        let image = snapshot.image(&modes[draw as usize % modes.len()]);
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(2), &image);
        let script = Script::new(&world);
        *script.landed.borrow_mut() = self.script.landed.borrow().clone();
        Rig::boot(world, disk, script, settings)
    }

    pub(super) fn log(&self) -> &Rc<ShardLog> {
        self.engine.log().unwrap()
    }

    pub(super) fn run_ms(&self, ms: u64) {
        self.world.run_for(Duration::from_millis(ms));
    }

    pub(super) fn until(&self, reached: impl FnMut() -> bool) {
        self.world.run_until(reached).unwrap();
    }

    /// Injects these faults into the next file syncs, one per sync.
    pub(super) fn syncs_meet(&self, faults: &[Fault]) {
        crate::testing::syncs_meet(&self.disk, faults);
    }

    /// Fails the next sync, which fences its group.
    pub(super) fn next_sync_fails(&self) {
        self.syncs_meet(&[Fault::Error(libc::EIO, Fate::Kept)]);
    }

    /// Ids in the log, in order.
    pub(super) fn logged(&self) -> Vec<HookId> {
        self.script.landed.borrow().iter().map(|r| r.id).collect()
    }

    /// Makes every publish fail after a millisecond.
    pub(super) fn log_down(&self) {
        self.script.set(Mode::Fail(UNAVAILABLE, 1));
    }

    pub(super) fn log_up(&self) {
        self.script.set(Mode::Confirm(1));
    }

    /// The watermark and offset as the store has them.
    pub(super) fn stored_marks(&self) -> (u64, Vec<u64>, Option<u64>) {
        let state = self.engine.store.state();
        let meta = state.meta();
        let exceptions = meta.watermark.exceptions.iter().map(|s| s.0).collect();
        (
            meta.watermark.seq.0,
            exceptions,
            meta.offset.offset.map(|o| o.0),
        )
    }

    pub(super) fn sink(&self) -> SinkNo {
        clients::sink(&self.engine)
    }

    pub(super) fn post(&self, key: &str) -> Rc<Sent> {
        self.sent_count.update(|count| count + 1);
        Sent::start(
            &self.host,
            &self.engine,
            &self.claims,
            key,
            self.sent_count.get(),
        )
    }

    /// Posts a hook and runs the simulation until its reply.
    pub(super) fn posted(&self, key: &str) -> Rc<Sent> {
        let sent = self.post(key);
        self.until(|| !sent.is_open());
        sent
    }

    /// The IDs of the delivered hooks, in delivery order.
    pub(super) fn delivered(&self) -> Vec<HookId> {
        self.consumer.delivered.borrow().clone()
    }

    /// Runs until `count` hooks are delivered, and returns their IDs.
    pub(super) fn delivered_after(&self, count: usize) -> Vec<HookId> {
        self.until(|| self.consumer.delivered.borrow().len() >= count);
        self.delivered()
    }
}
