//! Runs one seed: a history of operations, faults, crashes and recoveries, followed by the final checks.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use ankusa_wal::disk::sim::{FaultPlan, SimCounters, SimDisk};
use ankusa_wal::sim::{SimRng, SimWorld};
use ankusa_wal::{StoreConfig, SyncMode};

use super::book::{Book, Kind, Violation};
use super::client::Client;
use super::dual::Dual;
use super::log::{LogCounters, SimLog};
use super::node::{Node, SHARDS, Shape};
use super::sinks::{Mood, SINKS, Sinks};
use super::trace::Trace;
use super::{faults, judge};

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed, which determines every choice.
    pub seed: u64,
    /// The number of operations.
    pub ops: u32,
    /// The minimum number of disk faults.
    pub faults: u32,
    /// Print the trace.
    pub trace: bool,
    /// Whether to check a sample of acks and deliveries against the disks' durable content.
    pub probes: bool,
    /// Whether to run in `dual` mode.
    pub dual: bool,
}

impl Plan {
    /// The default plan for a seed, as used in CI.
    pub fn of(seed: u64) -> Plan {
        Plan {
            seed,
            ops: 200,
            faults: 5,
            trace: false,
            probes: true,
            dual: false,
        }
    }
}

macro_rules! tally {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// The event counts of a run.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Tally {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl std::ops::AddAssign for Tally {
            fn add_assign(&mut self, other: Tally) {
                $(self.$name += other.$name;)*
            }
        }

        impl std::fmt::Display for Tally {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                $(write!(f, "{}={} ", stringify!($name), self.$name)?;)*
                Ok(())
            }
        }
    };
}

tally! {
    /// Requests sent.
    sent,
    /// Requests acked.
    acked,
    /// Acks that named an earlier hook.
    duplicates,
    /// 429 responses that must not count as attempts.
    overloads,
    /// Deliveries.
    delivered,
    /// Dead letters.
    dead,
    /// Power cuts.
    cuts,
    /// Kills without a power cut.
    kills,
    /// Power cuts and kills during startup.
    boots_killed,
    /// Startups that failed on a disk fault and were repeated.
    boots_failed,
    /// Clean stops.
    stops,
    /// Fences.
    fences,
    /// Checkpoints requested.
    checkpoints,
    /// Groups written.
    groups,
    /// Batches of keyed rows and quarantined hooks that were committed.
    row_batches,
    /// Hosts lost with their disks.
    hosts_lost,
    /// Hooks that became unreadable or were lost before their commit completed.
    gave_up,
    /// Flushed sectors corrupted, each in a copy of a disk.
    damaged,
    /// Corrupted copies on which the store refused to open.
    damage_refused,
}

/// The result of a seed.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The violations. Empty if the seed passed.
    pub violations: Vec<Violation>,
    /// The injected disk faults.
    pub counters: SimCounters,
    /// The intake log's event counts.
    pub log: LogCounters,
    /// The run's event counts.
    pub tally: Tally,
    /// Hash of the trace.
    pub hash: u64,
}

/// Runs a seed and checks the result.
pub fn run_seed(plan: &Plan) -> Report {
    with_run(plan, &Book::new(), Run::history)
}

fn with_run(plan: &Plan, book: &Rc<Book>, body: impl FnOnce(&mut Run)) -> Report {
    let world = SimWorld::new(plan.seed);
    let trace = Rc::new(Trace::new(&world, plan.trace));
    let mut run = Run::new(plan, &world, book, &trace);
    let ended = catch_unwind(AssertUnwindSafe(|| body(&mut run)));
    if let Err(panic) = ended {
        let text = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        book.broken(Kind::Panicked, text.unwrap_or_default());
    }
    let counters = run.counters_now();
    let tally = run.tally_now();
    let log = run.dual.as_ref().map(|dual| dual.log.counters());
    // A panic may have left a cell borrowed. The rest of the world is then leaked.
    let _ = catch_unwind(AssertUnwindSafe(|| run.tear_down()));
    Report {
        seed: plan.seed,
        violations: book.violations(),
        counters,
        log: log.unwrap_or_default(),
        tally,
        hash: trace.hash(),
    }
}

/// Runs a short history without crashes, with `faults` on one disk from its first operation. Also returns
/// each disk's number of operations.
pub(super) fn run_short(plan: &Plan, faults: Option<(usize, FaultPlan)>) -> (Report, Vec<u64>) {
    let mut ops = Vec::new();
    let report = with_run(plan, &Book::new(), |run| {
        if let Some((shard, faults)) = faults {
            run.disks[shard].set_faults(faults);
        }
        run.keeps_faults = true;
        let over = run.short();
        ops = run.disks.iter().map(SimDisk::ops).collect();
        run.keeps_faults = false;
        if over.is_ok() && run.finish().is_ok() {
            judge::judge(&run.book);
        }
    });
    (report, ops)
}

/// Runs a short history that ends after `steps` steps with a kill, or a power cut if `by_power`. The node
/// then restarts and the run finishes. Also returns the number of steps taken.
pub(super) fn run_dying(plan: &Plan, steps: u64, by_power: bool) -> (Report, u64) {
    let mut made = 0;
    let report = with_run(plan, &Book::new(), |run| {
        run.steps_left = Some(steps);
        if run.short().is_err() {
            return;
        }
        made = steps - run.steps_left.take().unwrap_or(0);
        match by_power {
            true => run.cut(),
            false => run.kill(),
        }
        if run.boot().is_ok() && run.finish().is_ok() {
            judge::judge(&run.book);
        }
    });
    (report, made)
}

/// Runs a short history with silent sinks, and passes each disk to `watch` before its first operation. Also
/// returns a function that gives each shard's store settings.
pub(super) fn run_watched(
    plan: &Plan,
    book: &Rc<Book>,
    watch: &dyn Fn(usize, &SimDisk),
) -> (Report, impl Fn(usize) -> StoreConfig + use<>) {
    let mut shape = None;
    let report = with_run(plan, book, |run| {
        shape = Some(run.shape);
        for (shard, disk) in run.disks.iter().enumerate() {
            watch(shard, disk);
        }
        for sink in 0..SINKS.len() {
            run.sinks.set_mood(sink, Mood::Silent);
        }
        let over = run.short();
        if over.is_ok() {
            let _ = run.stop();
        }
    });
    let store =
        move |shard| shape.map_or_else(StoreConfig::default, |shape: Shape| shape.store(shard));
    (report, store)
}

pub(super) struct Run {
    pub(super) plan: Plan,
    pub(super) rng: SimRng,
    pub(super) world: SimWorld,
    pub(super) book: Rc<Book>,
    pub(super) trace: Rc<Trace>,
    pub(super) sinks: Rc<Sinks>,
    pub(super) client: Rc<Client>,
    pub(super) shape: Shape,
    pub(super) disks: Vec<SimDisk>,
    pub(super) node: Option<Node>,
    pub(super) dual: Option<Dual>,
    /// Whether the log may lose records in this run. Otherwise the host may be lost.
    pub(super) log_goes_back: bool,
    pub(super) past: SimCounters,
    pub(super) tally: Tally,
    pub(super) has_boot_faults: bool,
    pub(super) is_over: bool,
    /// Whether startups leave the disks' fault plans unchanged.
    pub(super) keeps_faults: bool,
    pub(super) paused: [bool; 2],
    /// The steps that remain until the node crashes, if they are limited.
    pub(super) steps_left: Option<u64>,
}

/// The run cannot continue. The book has the violation.
pub(super) struct Over;

impl Run {
    fn new(plan: &Plan, world: &SimWorld, book: &Rc<Book>, trace: &Rc<Trace>) -> Run {
        let mut rng = SimRng::stream(plan.seed, 20);
        let shape = Shape {
            segment_bytes: [64 << 10, 128 << 10, 256 << 10][rng.below(3) as usize],
            groups_inflight: rng.between(1, 4) as usize,
            sync: if rng.below(4) == 0 {
                SyncMode::Dsync
            } else {
                SyncMode::Fdatasync
            },
            cache_bytes_max: [0, 8 << 10, 1 << 20][rng.below(3) as usize],
            checkpoint_segments: rng.between(2, 6) as u32,
            archive: plan.seed.is_multiple_of(3),
        };
        let disks = (0..SHARDS)
            .map(|_| SimDisk::new(world, faults::disk_config(&mut rng)))
            .collect::<Vec<_>>();
        ankusa_wal::disk::sim::share_cache(&disks);
        let dual = plan
            .dual
            .then(|| Dual::new(SimLog::new(world, trace, plan.seed), book));
        let log = dual.as_ref().map(|dual| dual.log.clone());
        let client = Client::new(book, trace, plan.seed, plan.probes, log);
        *client.disks.borrow_mut() = disks.clone();
        Run {
            plan: plan.clone(),
            rng,
            world: world.clone(),
            book: Rc::clone(book),
            trace: Rc::clone(trace),
            sinks: Sinks::new(world, book, trace, plan.seed),
            client,
            shape,
            disks,
            node: None,
            dual,
            log_goes_back: plan.seed.is_multiple_of(4),
            past: SimCounters::default(),
            tally: Tally::default(),
            has_boot_faults: false,
            is_over: false,
            keeps_faults: false,
            paused: [false; 2],
            steps_left: None,
        }
    }

    fn history(&mut self) {
        self.trace
            .note(format_args!("seed {} {:?}", self.plan.seed, self.shape));
        let Ok(()) = self.operations().and_then(|()| self.finish()) else {
            return;
        };
        judge::judge(&self.book);
        if self.plan.seed.is_multiple_of(3) && self.plan.faults > 0 {
            // A failure is recorded in the book.
            let _ = self.rows();
        }
    }

    /// Resumes all paused sinks.
    pub(super) fn resume_all(&mut self) {
        self.paused = [false; 2];
        self.set_paused();
    }

    pub(super) fn counters_now(&self) -> SimCounters {
        let mut all = self.past;
        for disk in &self.disks {
            all += disk.counters();
        }
        all
    }

    fn tally_now(&self) -> Tally {
        let mut tally = self.tally;
        for sent in self.book.requests.borrow().values() {
            tally.sent += u64::from(sent.sent_count);
            tally.acked += u64::from(sent.is_acked());
            tally.duplicates += sent.answers.iter().filter(|a| a.duplicate).count() as u64;
        }
        tally.overloads = self.book.overloads.get();
        tally.hosts_lost = self.book.host_losses.borrow().len() as u64;
        tally.gave_up = self.book.given_up.borrow().len() as u64;
        tally.delivered = self.book.deliveries.borrow().len() as u64;
        tally
    }

    pub(super) fn contract(&self) {
        let met = self.counters_now();
        for (count, what) in [
            (met.overlapping_writes, "writes over a write in flight"),
            (
                met.syncs_after_failure,
                "syncs of a descriptor whose sync had failed",
            ),
            (
                met.writes_after_failure,
                "writes to a descriptor whose sync had failed",
            ),
        ] {
            if count > 0 {
                self.book.broken(Kind::Contract, format!("{count} {what}"));
            }
        }
    }

    fn tear_down(&mut self) {
        self.world.crash();
        if let Some(node) = self.node.take() {
            node.forget();
        }
        self.sinks.probe.borrow_mut().take();
        self.client.disks.borrow_mut().clear();
    }
}
