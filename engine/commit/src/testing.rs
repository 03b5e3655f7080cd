//! A scripted intake log and other fixtures, for the tests of this crate and of those above it. A test chooses whether
//! records are stored, and whether they are confirmed, fail or get no response.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use ankusa_intake::{Answer, Class, Confirm, Failure, Outgoing, PermanentAbout, Publisher};
use ankusa_wal::HookId;
use ankusa_wal::disk::sim::{Fault, FaultPlan, OpKind, SimDisk};
use ankusa_wal::sim::SimWorld;

use crate::dual::DualSettings;

/// The failure of a log that is down.
pub const UNAVAILABLE: Class = Class::Unavailable;

/// The default test settings, with generous limits.
pub fn settings() -> DualSettings {
    DualSettings {
        publish_timeout_us: 2_000_000,
        reconcile_deadline_us: 20_000_000,
        breaker_failures: 1_000,
        probe_us: 1_000_000,
        offset_flush_us: 1_000_000,
        pending_max_records: 10_000,
        pending_max_bytes: 64 << 20,
        max_record_bytes: 16 << 10,
        group_bytes_max: 32 << 10,
    }
}

/// Applies these faults to the next syncs.
pub fn syncs_meet(disk: &SimDisk, faults: &[Fault]) {
    let log = disk.log();
    let done = log.iter().filter(|op| op.kind == OpKind::SyncData).count();
    let mut plan = FaultPlan::none();
    for (at, fault) in faults.iter().enumerate() {
        plan = plan.nth(OpKind::SyncData, (done + at) as u64, *fault);
    }
    disk.set_faults(plan);
}

/// How the log handles the records of a publish call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Stores them, and confirms them after this many milliseconds.
    Confirm(u64),
    /// Does not store them, and fails them after this many milliseconds.
    Fail(Class, u64),
    /// Stores them, but reports a failure after this many milliseconds.
    LandAndFail(Class, u64),
    /// Stores them, but does not respond until [`Script::let_go`].
    Silent,
    /// Neither stores them nor responds.
    Lost,
}

/// A record in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Landed {
    /// The seq of its hook.
    pub seq: u64,
    /// The ID of its hook.
    pub id: HookId,
    /// The encoded hook.
    pub value: Vec<u8>,
}

struct Attempt {
    token: u64,
    floor: u64,
    deadline_us: u64,
    expired: bool,
    /// The record's position, if it was stored.
    position: Option<u64>,
}

/// The state of the log and of its only publisher.
pub struct Script {
    world: SimWorld,
    mode: Cell<Mode>,
    /// A call that contains one of these hooks is rejected permanently.
    pub refuses: RefCell<BTreeSet<HookId>>,
    /// A call that contains one of these hooks times out.
    pub outlasts: RefCell<BTreeSet<HookId>>,
    /// The stored records, in the order of their positions.
    pub landed: RefCell<Vec<Landed>>,
    /// The seqs of each publish call.
    pub calls: RefCell<Vec<Vec<u64>>>,
    attempts: RefCell<BTreeMap<u64, Attempt>>,
    next_attempt: Cell<u64>,
    ready: RefCell<VecDeque<Answer>>,
    waker: RefCell<Option<Waker>>,
    known_head: Cell<u64>,
}

impl Script {
    /// An empty log that confirms each record after a millisecond.
    pub fn new(world: &SimWorld) -> Rc<Script> {
        Rc::new(Script {
            world: world.clone(),
            mode: Cell::new(Mode::Confirm(1)),
            refuses: RefCell::default(),
            outlasts: RefCell::default(),
            landed: RefCell::default(),
            calls: RefCell::default(),
            attempts: RefCell::default(),
            next_attempt: Cell::new(0),
            ready: RefCell::default(),
            waker: RefCell::new(None),
            known_head: Cell::new(0),
        })
    }

    /// Sets the mode for later publish calls.
    pub fn set(&self, mode: Mode) {
        self.mode.set(mode);
    }

    /// The position of the next record.
    pub fn head(&self) -> u64 {
        self.landed.borrow().len() as u64
    }

    /// How often a hook is in the log.
    pub fn count(&self, id: HookId) -> usize {
        self.landed.borrow().iter().filter(|r| r.id == id).count()
    }

    /// Empties the log, as if its topic had been recreated.
    pub fn lose_all(&self) {
        self.landed.borrow_mut().clear();
    }

    /// Confirms all stored records that have no result yet, as late if their attempts timed out.
    pub fn let_go(&self) {
        let attempts = self.attempts.borrow();
        let landed = attempts.iter().filter(|(_, a)| a.position.is_some());
        let open: Vec<u64> = landed.map(|(number, _)| *number).collect();
        drop(attempts);
        for attempt in open {
            self.finish(attempt, Ok(()));
        }
    }

    fn finish(&self, attempt: u64, result: Result<(), Class>) {
        let Some(attempt) = self.attempts.borrow_mut().remove(&attempt) else {
            return;
        };
        let token = attempt.token;
        let answer = match result {
            Ok(()) => Answer::Confirmed {
                token,
                confirm: Confirm {
                    position: attempt.position,
                    floor: attempt.floor,
                },
                late: attempt.expired,
            },
            Err(_) if attempt.expired => return,
            Err(class) => Answer::Failed {
                token,
                failure: Failure {
                    class,
                    reason: "scripted",
                },
            },
        };
        self.known_head.set(
            self.known_head
                .get()
                .max(attempt.position.map_or(0, |p| p + 1)),
        );
        self.ready.borrow_mut().push_back(answer);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }
}

/// The publisher. It shares the script, so that scheduled events can complete its attempts.
pub struct ScriptPublisher(pub Rc<Script>);

impl Publisher for ScriptPublisher {
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        _sinks: ankusa_intake::SinksOf<'_>,
        _now_us: u64,
        deadline_us: u64,
    ) {
        let script = &self.0;
        let records: Vec<_> = records
            .map(|r| (r.token, r.seq, HookId(r.id), r.value.to_vec()))
            .collect();
        let seqs = records.iter().map(|(_, seq, _, _)| *seq).collect();
        script.calls.borrow_mut().push(seqs);
        let refuses = script.refuses.borrow();
        let own = Class::Permanent(PermanentAbout::Record);
        let outlasts = script.outlasts.borrow();
        let mode = match script.mode.get() {
            _ if records.iter().any(|(_, _, id, _)| refuses.contains(id)) => Mode::Fail(own, 1),
            _ if records.iter().any(|(_, _, id, _)| outlasts.contains(id)) => Mode::Lost,
            mode => mode,
        };
        for (token, seq, id, value) in records {
            let lands = !matches!(mode, Mode::Fail(..) | Mode::Lost);
            let position = lands.then(|| {
                let mut landed = script.landed.borrow_mut();
                landed.push(Landed { seq, id, value });
                landed.len() as u64 - 1
            });
            let number = script.next_attempt.get();
            script.next_attempt.set(number + 1);
            let attempt = Attempt {
                token,
                floor: script.known_head.get(),
                deadline_us,
                expired: false,
                position,
            };
            script.attempts.borrow_mut().insert(number, attempt);
            let (result, after_ms) = match mode {
                Mode::Confirm(ms) => (Ok(()), ms),
                Mode::Fail(class, ms) | Mode::LandAndFail(class, ms) => (Err(class), ms),
                Mode::Silent | Mode::Lost => continue,
            };
            let log = Rc::clone(script);
            script
                .world
                .after(after_ms * 1000, move || log.finish(number, result));
        }
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        *self.0.waker.borrow_mut() = Some(cx.waker().clone());
        let mut ready = self.0.ready.borrow_mut();
        if ready.is_empty() {
            return Poll::Pending;
        }
        out.extend(ready.drain(..));
        Poll::Ready(())
    }

    fn tick(&self, now_us: u64, out: &mut Vec<Answer>) {
        for attempt in self.0.attempts.borrow_mut().values_mut() {
            if !attempt.expired && attempt.deadline_us <= now_us {
                attempt.expired = true;
                out.push(Answer::Failed {
                    token: attempt.token,
                    failure: Failure {
                        class: Class::Unavailable,
                        reason: "deadline",
                    },
                });
            }
        }
    }

    fn outstanding(&self) -> (usize, usize) {
        (self.0.attempts.borrow().len(), 0)
    }

    fn note_head(&self, head: u64) {
        self.0.known_head.set(self.0.known_head.get().max(head));
    }

    fn forget_head(&self) {
        self.0.known_head.set(0);
    }
}
