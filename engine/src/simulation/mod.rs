//! The fleet simulation: three whole nodes in one thread, on a virtual clock.
//!
//! Each node runs the production code from its restore to its exit, with its cores, its blocking threads
//! and its admin API. The scheduler, the backup store, the intake log, the sockets and the consumers are
//! simulated. A seed determines every choice. `docs/internals/simulation.md` lists the actions and the
//! invariants.

#![allow(clippy::unwrap_used)]

mod actions;
pub(crate) mod disk;
mod groups;
mod hosts;
mod ledger;
pub(crate) mod log;
mod network;
mod process;
pub(crate) mod redis;
mod store;
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use ankusa_net::dns::ResolverThreads;
use ankusa_wal::sim::SimWorld;

use self::hosts::Host;
use self::ledger::Ledger;
use self::network::Response;
use self::process::Process;

const HEARTBEAT_MS: u64 = 300;
const RESCUE_AFTER_MS: u64 = 1500;

thread_local! {
    /// The handles that a node holds must be `Send`, so they find their world here.
    static WORLD: RefCell<Option<Rc<World>>> = const { RefCell::new(None) };
}

fn world() -> Rc<World> {
    WORLD.with_borrow(|world| Rc::clone(world.as_ref().unwrap()))
}

struct World {
    sim: SimWorld,
    origin: Instant,
    /// Holds the data directories.
    dir: tempfile::TempDir,
    /// Never asked. Its threads are real, so all seeds share them.
    resolver: ResolverThreads,
    hosts: [Host; 3],
    /// Every process that was started.
    processes: RefCell<Vec<Rc<Process>>>,
    objects: RefCell<BTreeMap<String, bytes::Bytes>>,
    /// The bucket of the archive.
    archived: RefCell<BTreeMap<String, bytes::Bytes>>,
    records: RefCell<Vec<log::Record>>,
    redis: RefCell<redis::Redis>,
    /// What the consumers answer.
    response: Cell<Response>,
    /// Replaces `response` and the ledger in the runs of [`groups`].
    consumers: std::cell::OnceCell<Rc<groups::Consumers>>,
    ledger: RefCell<Ledger>,
    trace: RefCell<Vec<String>>,
    /// How often each event of the trace has occurred.
    counts: RefCell<BTreeMap<&'static str, u64>>,
}

/// The result of one seed.
struct Report {
    violations: Vec<String>,
    trace: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
}

impl World {
    fn now_ms(&self) -> u64 {
        self.sim.now_us() / 1000
    }

    fn below(&self, bound: u64) -> u64 {
        self.sim.random() % bound
    }

    fn pick<T: Clone>(&self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len() as u64) as usize].clone())
    }

    async fn sleep_ms(&self, ms: u64) {
        self.sim.sleep_us(ms * 1000).await;
    }

    /// Waits up to `timeout_ms` for a condition, and returns whether it holds.
    async fn until(&self, timeout_ms: u64, holds: impl Fn() -> bool) -> bool {
        let end_ms = self.now_ms() + timeout_ms;
        while !holds() && self.now_ms() < end_ms {
            self.sleep_ms(20).await;
        }
        holds()
    }

    fn count(&self, event: &'static str) {
        *self.counts.borrow_mut().entry(event).or_default() += 1;
    }

    fn note(&self, event: &'static str, detail: impl std::fmt::Display) {
        self.count(event);
        let line = format!("{:>6} ms {event}: {detail}", self.now_ms());
        tracing::warn!("{line}");
        self.trace.borrow_mut().push(line);
    }

    fn violate(&self, text: String) {
        self.note("violation", &text);
        self.ledger.borrow_mut().violations.push(text);
    }

    /// Creates the world of this thread.
    fn enter(seed: u64, resolver: &ResolverThreads) -> Rc<World> {
        // The nodes sync their metadata, which is slow on a disk.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let world = Rc::new(World {
            sim: SimWorld::new(seed),
            origin: Instant::now(),
            dir: dir.unwrap(),
            resolver: resolver.clone(),
            hosts: ["a", "b", "c"].map(Host::new),
            processes: RefCell::default(),
            objects: RefCell::default(),
            archived: RefCell::default(),
            records: RefCell::default(),
            redis: RefCell::default(),
            response: Cell::new(Response::Confirm),
            consumers: Default::default(),
            ledger: RefCell::default(),
            trace: RefCell::default(),
            counts: RefCell::default(),
        });
        WORLD.set(Some(Rc::clone(&world)));
        world
    }

    fn leave(&self) {
        for process in self.processes.borrow().iter() {
            process.kill();
        }
        self.sim.crash();
        WORLD.set(None);
    }
}

fn run(seed: u64, resolver: &ResolverThreads) -> Report {
    let world = World::enter(seed, resolver);
    if let Err(stuck) = world.sim.block_on(world.play()) {
        world.violate(stuck.to_string());
    }
    world.leave();
    Report {
        violations: world.ledger.take().violations,
        trace: world.trace.take(),
        counts: world.counts.take(),
    }
}
