//! A simulated intake log with one partition, which survives the node's restarts.
//!
//! It keeps the contract of the log interface: each attempt gets a result by its deadline, and at most one
//! late confirmation after that. Within this contract it confirms late, out of order or never, stores records
//! twice or despite reporting a failure, goes down, throttles, rejects records permanently, loses its tail,
//! or is recreated under the same name.
//!
//! The outcome of an attempt is drawn when it is submitted, and takes effect even if the node dies.

mod ask;
mod publisher;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ankusa_intake::{Class, Failure, PermanentAbout};
use ankusa_wal::sim::{SimRng, SimWorld};
use bytes::Bytes;

pub use publisher::SimPublisher;

use super::trace::Trace;

/// The simulated node's id.
pub const NODE: &str = "simulated";

/// The record size limit while the log rejects large records.
const PICKY_BYTES_MAX: usize = 12_000;

/// One record as the log holds it.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The record's position in the log.
    pub position: u64,
    /// The hook's shard.
    pub shard: u16,
    /// The hook's seq.
    pub seq: u64,
    /// Hook id.
    pub id: [u8; 16],
    /// The incarnation of the store that published the record.
    pub incarnation: u32,
    /// The encoded hook.
    pub value: Bytes,
}

/// The log's current behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weather {
    /// Confirms promptly.
    Sound,
    /// Confirms within tens of milliseconds.
    Slow,
    /// Stores every record, but confirms after the deadline.
    Stalled,
    /// Stores nothing and never responds.
    Away,
    /// Draws a random outcome for each attempt.
    Mixed,
}

/// How the log loses records.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// It loses this many records at its end.
    Tail(u64),
    /// It is recreated empty under the same name.
    All,
}

/// The log's event counts over a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounters {
    /// Records submitted.
    pub handed: u64,
    /// Records stored, including duplicates.
    pub landed: u64,
    /// Records that the log itself stored twice.
    pub doubled: u64,
    /// Records stored although their publish failed or was never answered.
    pub landed_failed: u64,
    /// Records confirmed after the deadline.
    pub late: u64,
    /// Records that were neither stored nor answered.
    pub swallowed: u64,
    /// Records rejected with an error.
    pub refused: u64,
    /// How often the log lost its tail or was recreated.
    pub went_back: u64,
}

impl LogCounters {
    /// The total number of injected faults.
    pub fn faults(&self) -> u64 {
        self.doubled
            + self.landed_failed
            + self.late
            + self.swallowed
            + self.refused
            + self.went_back
    }
}

impl std::ops::AddAssign for LogCounters {
    fn add_assign(&mut self, other: LogCounters) {
        self.handed += other.handed;
        self.landed += other.landed;
        self.doubled += other.doubled;
        self.landed_failed += other.landed_failed;
        self.late += other.late;
        self.swallowed += other.swallowed;
        self.refused += other.refused;
        self.went_back += other.went_back;
    }
}

impl std::fmt::Display for LogCounters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "handed={} landed={} doubled={} landed_failed={} late={} swallowed={} refused={} \
             went_back={}",
            self.handed,
            self.landed,
            self.doubled,
            self.landed_failed,
            self.late,
            self.swallowed,
            self.refused,
            self.went_back
        )
    }
}

pub(super) struct Inner {
    world: SimWorld,
    trace: Rc<Trace>,
    rng: RefCell<SimRng>,
    weather: Cell<Weather>,
    is_picky: Cell<bool>,
    /// Every id that was ever stored.
    ever: RefCell<BTreeSet<[u8; 16]>>,
    /// Missing ids that the node cannot know to republish: retention removed them, or the log lost them and
    /// regrew to its old head before the node noticed.
    forgotten: RefCell<BTreeSet<[u8; 16]>>,
    /// The ids that the log lost, and the number of losses that the node had detected before.
    lost: RefCell<(BTreeSet<[u8; 16]>, u64)>,
    /// A loss to inject once, when the next startup republishes.
    goes_back_in_boot: Cell<Option<Loss>>,
    identity: Cell<u32>,
    earliest: Cell<u64>,
    head: Cell<u64>,
    records: RefCell<Vec<Stored>>,
    /// The sinks that each hook had in its latest publish.
    sinks: RefCell<BTreeMap<[u8; 16], Vec<u8>>>,
    counters: Cell<LogCounters>,
}

/// The simulated log. Clones share their state.
#[derive(Clone)]
pub struct SimLog(pub(super) Rc<Inner>);

/// The outcome of a publish attempt.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    /// Stored after `land_us`, and confirmed `answer_us` later.
    Confirm {
        land_us: u64,
        answer_us: u64,
        twice: bool,
    },
    /// Stored, but reported as failed.
    LandFail {
        land_us: u64,
        answer_us: u64,
        failure: Failure,
    },
    /// Reported as failed and not stored.
    Fail { answer_us: u64, failure: Failure },
    /// Stored and never answered.
    LandSilent { land_us: u64 },
    /// Neither stored nor answered.
    Swallow,
}

impl SimLog {
    /// An empty log.
    pub fn new(world: &SimWorld, trace: &Rc<Trace>, seed: u64) -> SimLog {
        SimLog(Rc::new(Inner {
            world: world.clone(),
            trace: Rc::clone(trace),
            rng: RefCell::new(SimRng::stream(seed, 31)),
            weather: Cell::new(Weather::Sound),
            is_picky: Cell::new(false),
            ever: RefCell::default(),
            forgotten: RefCell::default(),
            lost: RefCell::default(),
            goes_back_in_boot: Cell::new(None),
            identity: Cell::new(1),
            earliest: Cell::new(0),
            head: Cell::new(0),
            records: RefCell::default(),
            sinks: RefCell::default(),
            counters: Cell::default(),
        }))
    }

    /// Creates a publisher for one core.
    pub fn publisher(&self) -> Rc<SimPublisher> {
        SimPublisher::new(self)
    }

    /// Sets the log's behavior.
    pub fn set_weather(&self, weather: Weather) {
        self.0.trace.note(format_args!("log: {weather:?}"));
        self.0.weather.set(weather);
    }

    /// Sets whether the log permanently rejects large records.
    pub fn set_picky(&self, is_picky: bool) {
        self.0.trace.note(format_args!("log: picky {is_picky}"));
        self.0.is_picky.set(is_picky);
    }

    /// Whether the log has ever stored this hook.
    pub fn ever_held(&self, id: &[u8; 16]) -> bool {
        self.0.ever.borrow().contains(id)
    }

    /// Whether the log holds this hook now.
    pub fn holds(&self, id: &[u8; 16]) -> bool {
        self.0.records.borrow().iter().any(|r| r.id == *id)
    }

    /// The log's current behavior.
    pub fn weather(&self) -> Weather {
        self.0.weather.get()
    }

    /// Adds a line to the run's trace.
    pub fn note(&self, line: std::fmt::Arguments<'_>) {
        self.0.trace.note(line);
    }

    /// The event counts so far.
    pub fn counters(&self) -> LogCounters {
        self.0.counters.get()
    }

    /// Every record held, in order.
    pub fn records(&self) -> Vec<Stored> {
        self.0.records.borrow().clone()
    }

    /// The position that the next record gets.
    pub fn head(&self) -> u64 {
        self.0.head.get()
    }

    /// Whether the log dropped this hook in a way that the node cannot detect.
    pub fn has_forgotten(&self, id: &[u8; 16]) -> bool {
        self.0.forgotten.borrow().contains(id)
    }

    /// Takes the number of losses that the node has durably recorded, at the end of a life or before a check.
    /// If the latest loss is not among them, its hooks count as undetectably lost.
    pub fn losses_noted(&self, noted: u64) {
        let (lost, seen) = std::mem::take(&mut *self.0.lost.borrow_mut());
        if noted <= seen {
            self.0.forgotten.borrow_mut().extend(lost);
        }
    }

    /// Schedules a loss for when the next startup republishes, if it does.
    pub fn go_back_in_boot(&self, loss: Option<Loss>) {
        self.0.goes_back_in_boot.set(loss);
    }

    /// Injects the scheduled loss, if any. Called when a startup begins to republish.
    pub fn boot_publishes(&self) {
        if let Some(loss) = self.0.goes_back_in_boot.take() {
            self.go_back(loss, 0);
        }
    }

    /// Loses records. `seen` is the number of losses that the node has detected so far.
    pub fn go_back(&self, loss: Loss, seen: u64) {
        let before: BTreeSet<_> = self.0.records.borrow().iter().map(|r| r.id).collect();
        match loss {
            Loss::Tail(records) => self.lose_tail(records),
            Loss::All => self.recreate(),
        }
        let mut lost = self.0.lost.borrow_mut();
        lost.0
            .extend(before.into_iter().filter(|id| !self.holds(id)));
        lost.1 = seen;
    }

    /// Removes the last `records` records, even if they were confirmed.
    fn lose_tail(&self, records: u64) {
        let head = self
            .head()
            .saturating_sub(records)
            .max(self.0.earliest.get());
        self.0
            .trace
            .note(format_args!("log: head {} back to {head}", self.head()));
        self.0.records.borrow_mut().retain(|r| r.position < head);
        self.0.head.set(head);
        self.count(|c| c.went_back += 1);
    }

    /// Deletes the log and recreates it with a new identity.
    fn recreate(&self) {
        self.0.trace.note(format_args!("log: recreated"));
        self.0.records.borrow_mut().clear();
        self.0.head.set(0);
        self.0.earliest.set(0);
        self.0.identity.set(self.0.identity.get() + 1);
        self.count(|c| c.went_back += 1);
    }

    /// Removes all records below `position`, as retention does.
    pub fn forget_below(&self, position: u64) {
        let position = position.min(self.head());
        self.0
            .trace
            .note(format_args!("log: nothing below {position}"));
        let mut forgotten = self.0.forgotten.borrow_mut();
        self.0.records.borrow_mut().retain(|r| {
            let is_held = r.position >= position;
            if !is_held {
                forgotten.insert(r.id);
            }
            is_held
        });
        self.0.earliest.set(self.0.earliest.get().max(position));
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut LogCounters)) {
        let mut counters = self.0.counters.get();
        change(&mut counters);
        self.0.counters.set(counters);
    }

    pub(super) fn is_away(&self) -> bool {
        self.0.weather.get() == Weather::Away
    }

    /// Stores a record and returns its position, or `None` if the log was recreated since it was sent.
    pub(super) fn land(&self, identity: u32, mut record: Stored) -> Option<u64> {
        if identity != self.0.identity.get() {
            return None;
        }
        let position = self.0.head.get();
        record.position = position;
        self.0.ever.borrow_mut().insert(record.id);
        self.0.trace.note(format_args!(
            "log: {}/{} at {position}",
            record.shard, record.seq
        ));
        self.0.records.borrow_mut().push(record);
        self.0.head.set(position + 1);
        self.count(|c| c.landed += 1);
        Some(position)
    }

    /// Draws the outcome for a record of this size.
    pub(super) fn fate(&self, bytes: usize) -> Fate {
        let mut rng = self.0.rng.borrow_mut();
        if self.0.is_picky.get() && bytes > PICKY_BYTES_MAX {
            return Fate::Fail {
                answer_us: rng.between(100, 2_000),
                failure: failure(Class::Permanent(PermanentAbout::Record)),
            };
        }
        let soon = |rng: &mut SimRng| Fate::Confirm {
            land_us: rng.between(10, 1_000),
            answer_us: rng.between(10, 1_000),
            twice: false,
        };
        match self.0.weather.get() {
            Weather::Sound => soon(&mut rng),
            Weather::Slow => Fate::Confirm {
                land_us: rng.between(500, 30_000),
                answer_us: rng.between(500, 40_000),
                twice: false,
            },
            Weather::Stalled => Fate::Confirm {
                land_us: rng.between(10, 4_000_000),
                answer_us: rng.between(2_000_000, 9_000_000),
                twice: false,
            },
            Weather::Away => Fate::Swallow,
            Weather::Mixed => mixed(&mut rng, soon),
        }
    }
}

fn mixed(rng: &mut SimRng, soon: impl Fn(&mut SimRng) -> Fate) -> Fate {
    let unavailable = failure(Class::Unavailable);
    let answer_us = rng.between(50, 60_000);
    match rng.below(20) {
        0..9 => soon(rng),
        9 | 10 => Fate::Confirm {
            land_us: rng.between(10, 60_000),
            answer_us,
            twice: true,
        },
        11 | 12 => Fate::LandFail {
            land_us: rng.between(10, 3_000_000),
            answer_us,
            failure: unavailable,
        },
        13 | 14 => Fate::Confirm {
            land_us: rng.between(10, 3_000_000),
            answer_us: rng.between(2_000_000, 6_000_000),
            twice: false,
        },
        15 => Fate::LandSilent {
            land_us: rng.between(10, 3_000_000),
        },
        16 => Fate::Swallow,
        17 => Fate::Fail {
            answer_us,
            failure: failure(Class::Throttled {
                retry_after_ms: rng.coin().then(|| rng.between(1, 2_000) as u32),
            }),
        },
        18 => Fate::Fail {
            answer_us,
            failure: failure(match rng.below(3) {
                0 => Class::Permanent(PermanentAbout::Access),
                _ => Class::NotFound,
            }),
        },
        _ => Fate::Fail {
            answer_us,
            failure: unavailable,
        },
    }
}

pub(super) fn failure(class: Class) -> Failure {
    Failure {
        class,
        reason: "simulated",
    }
}
