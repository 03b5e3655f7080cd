//! The fleet simulation: three whole nodes in one thread, on a virtual clock.
//!
//! Each node runs the production code from its restore to its exit, with its cores, its blocking threads
//! and its admin API. The scheduler, the backup store, the intake log, Redis, the sockets and the consumers are
//! simulated. A seed determines the configuration and every other choice. `drills/simulation.md`
//! lists the actions and the invariants.

#![allow(clippy::unwrap_used)]

mod actions;
mod balancer;
mod batches;
mod bucket;
mod cancel;
mod consumers;
mod decisions;
pub(crate) mod disk;
mod ends;
mod features;
mod groups;
mod hosts;
mod invariants;
mod keys;
mod ledger;
pub(crate) mod log;
mod mismatches;
mod mistakes;
mod network;
mod operator;
mod order;
mod process;
mod progress;
mod provider;
mod pull;
mod quarantine;
mod redis;
mod refusals;
mod replacements;
mod report;
mod searches;
mod second_loss;
mod sending_again;
mod settle;
mod setup;
mod sizes;
mod small_volume;
mod spares;
mod store;
mod stored;
mod tests;
mod verdict;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::Hasher;
use std::rc::Rc;
use std::time::Instant;

use ankusa_net::dns::ResolverThreads;
use ankusa_wal::sim::SimWorld;
use siphasher::sip::SipHasher13;

use self::consumers::Behavior;
use self::hosts::Host;
use self::ledger::Ledger;
use self::process::Process;
use self::setup::Setup;

const NODES: [&str; 3] = ["a", "b", "c"];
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
    setup: Setup,
    origin: Instant,
    /// Holds the data directories.
    dir: tempfile::TempDir,
    /// By data directory.
    devices: RefCell<BTreeMap<std::path::PathBuf, Rc<disk::Device>>>,
    /// Never asked. Its threads are real, so all seeds share them.
    resolver: ResolverThreads,
    hosts: [Host; 3],
    /// Every process that was started.
    processes: RefCell<Vec<Rc<Process>>>,
    objects: RefCell<BTreeMap<String, bytes::Bytes>>,
    store_faults: bucket::StoreFaults,
    /// The bucket of the archive.
    archived: RefCell<BTreeMap<String, bytes::Bytes>>,
    records: RefCell<Vec<log::Record>>,
    redis: RefCell<redis::Redis>,
    behavior: Cell<Behavior>,
    are_backups_slow: Cell<bool>,
    /// The faults have ended.
    is_settling: Cell<bool>,
    /// When the latest release from quarantine began.
    release_ms: Cell<u64>,
    /// Replaces `behavior` and the ledger in the runs of [`groups`].
    consumers: std::cell::OnceCell<Rc<groups::Consumers>>,
    ledger: RefCell<Ledger>,
    /// Each line with the provider's events that it is about.
    trace: RefCell<Vec<(Vec<usize>, String)>>,
    /// How often each kind of line has occurred.
    counts: RefCell<BTreeMap<&'static str, u64>>,
}

/// The result of one seed.
#[derive(Default)]
struct Report {
    violations: Vec<String>,
    trace: Vec<(Vec<usize>, String)>,
    counts: BTreeMap<&'static str, u64>,
    /// The number of events whose request was acknowledged.
    acked: u64,
}

impl Report {
    /// A hash of the trace and the counts. A change that keeps the behaviour of the nodes keeps this hash.
    fn hash(&self) -> u64 {
        let mut hasher = SipHasher13::new();
        for (_, line) in &self.trace {
            hasher.write(format!("{line}\n").as_bytes());
        }
        for (kind, count) in &self.counts {
            hasher.write(format!("{kind}: {count}\n").as_bytes());
        }
        hasher.finish()
    }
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

    fn note(&self, kind: &'static str, detail: impl std::fmt::Display) {
        self.note_events([], kind, detail);
    }

    fn note_events(
        &self,
        events: impl IntoIterator<Item = usize>,
        kind: &'static str,
        detail: impl std::fmt::Display,
    ) {
        self.count(kind);
        let events = Vec::from_iter(events);
        let line = match events.is_empty() {
            true => format!("{:>6} ms {kind}: {detail}", self.now_ms()),
            false => format!("{:>6} ms {kind} {events:?}: {detail}", self.now_ms()),
        };
        tracing::warn!("{line}");
        self.trace.borrow_mut().push((events, line));
    }

    fn has_failed(&self) -> bool {
        !self.ledger.borrow().violations.is_empty()
    }

    fn violate(&self, text: String) {
        self.explain(None, &text);
    }

    /// `text` continues the sentence "event 7 ...".
    fn violate_for(&self, event: usize, text: String) {
        let (source, body) = (
            self.source_of(event).name,
            self.ledger
                .borrow()
                .request_of(event)
                .body
                .replace(provider::PADDING, ""),
        );
        self.explain(
            Some(event),
            &format!("event {event} of {source} {text}\nrequest: {body}"),
        );
    }

    /// Records a violation with the drawn settings, the faults and commands so far, and the story of its event.
    fn explain(&self, event: Option<usize>, text: &str) {
        let file = setup::File {
            is_revised: self.setup.choices.has("rollout"),
            ..Default::default()
        };
        let (mut drawn, common) = (
            self.setup.file(0, file),
            setup::node_settings(0, false, true),
        );
        drawn
            .as_object_mut()
            .unwrap()
            .retain(|key, value| key != "sources" && common[key] != *value);
        for source in &self.setup.sources {
            drawn[format!("source {}", source.name)] = source.settings(&self.setup, file);
        }
        let mut lines = vec![text.into(), setup::to_yaml(&drawn)];
        for (events, line) in self.trace.borrow().iter() {
            if events.is_empty() || event.is_some_and(|event| events.contains(&event)) {
                lines.push(line.clone());
            }
        }
        self.note("violation", text);
        self.ledger.borrow_mut().violations.push(lines.join("\n"));
    }

    /// Creates the world of this thread.
    fn enter(seed: u64, setup: Setup, resolver: &ResolverThreads) -> Rc<World> {
        // The nodes sync their metadata, which is slow on a disk.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let world = Rc::new(World {
            sim: SimWorld::new(seed),
            origin: Instant::now(),
            dir: dir.unwrap(),
            devices: RefCell::default(),
            resolver: resolver.clone(),
            hosts: NODES.map(Host::new),
            processes: RefCell::default(),
            objects: RefCell::default(),
            store_faults: Default::default(),
            archived: RefCell::default(),
            records: RefCell::default(),
            redis: RefCell::default(),
            setup,
            behavior: Cell::new(Behavior::Confirm),
            are_backups_slow: Cell::new(false),
            is_settling: Cell::new(false),
            release_ms: Cell::new(0),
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
    let world = World::enter(seed, Setup::draw(seed), resolver);
    // After a panic, the tasks are leaked, because dropping them could panic again.
    let leak = std::mem::ManuallyDrop::new(Rc::clone(&world));
    if let Err(stuck) = world.sim.block_on(world.play()) {
        world.violate(stuck.to_string());
    }
    world.counts.borrow_mut().extend([
        ("simulated ms", world.now_ms()),
        ("scheduler steps", world.sim.steps()),
    ]);
    world.leave();
    drop(std::mem::ManuallyDrop::into_inner(leak));
    let ledger = world.ledger.take();
    let acked = ledger
        .requests
        .iter()
        .filter(|request| request.acks().next().is_some());
    Report {
        acked: acked.map(|request| request.events.len() as u64).sum(),
        violations: ledger.violations,
        trace: world.trace.take(),
        counts: world.counts.take(),
    }
}
