//! The simulated intake log: one partition that all nodes share, and from which a host can be cut off.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use ankusa_cores::log::SimulatedLog;
use ankusa_intake::{
    Answer, AskError, Asked, Bounds, Chunk, Class, Confirm, Expected, Failure, From, IntakeLog,
    Kind, Outgoing, ProgressRecord, Publisher, Readiness, Replay, ReplayRequest, Replayed, SinksOf,
    Verified, WantedSinks, question,
};

use super::{World, world};

pub(super) struct Record {
    node: String,
    hook: Replayed,
    kind: Kind,
    sinks: Vec<u8>,
}

/// The log as the host with this index reaches it.
#[derive(Clone, Copy)]
pub(super) struct HostLog(pub(super) usize);

/// A replay whose only chunk arrives after a delay.
struct Reading(Option<Asked<Chunk>>);

struct Producer {
    log: HostLog,
    node: String,
    attempts: Rc<Attempts>,
}

#[derive(Default)]
struct Attempts {
    last_key: Cell<u64>,
    /// The token and the deadline of each attempt without a result.
    open: RefCell<BTreeMap<u64, (u64, u64)>>,
    answers: RefCell<Vec<Answer>>,
    waker: RefCell<Option<Waker>>,
}

impl SimulatedLog for HostLog {
    fn publisher(&self, node: &str) -> Rc<dyn Publisher> {
        Rc::new(Producer {
            log: *self,
            node: node.into(),
            attempts: Rc::default(),
        })
    }
}

impl HostLog {
    fn is_cut(self) -> bool {
        world().hosts[self.0].log.is_cut()
    }

    fn stall_us(self) -> u64 {
        world().hosts[self.0].log_stall.left_us()
    }

    fn ask<T: 'static>(self, answer: impl FnOnce(&World) -> T + 'static) -> Asked<T> {
        let ((answering, asked), own) = (question(), world());
        let delay_us = 100 + own.below(if self.is_cut() { 500_000 } else { 3_000 });
        own.sim.after(delay_us + self.stall_us(), move || {
            answering.answer(match self.is_cut() {
                true => Err(AskError::Unreachable("the host is cut off".into())),
                false => Ok(answer(&world())),
            });
        });
        asked
    }
}

impl IntakeLog for HostLog {
    fn verify(&self, _: Expected) -> Asked<Verified> {
        self.ask(|_| Verified {
            identity: "simulated".into(),
            partitions: 1,
            replicas: 3,
            min_insync: 2,
            ..Verified::default()
        })
    }

    fn bounds(&self, _: u32) -> Asked<Bounds> {
        self.ask(|world| Bounds {
            earliest: 0,
            head: world.records.borrow().len() as u64,
        })
    }

    fn confirmed_head(&self, _: u32) -> Asked<u64> {
        self.ask(|world| world.records.borrow().len() as u64)
    }

    fn replay(&self, request: ReplayRequest) -> Box<dyn Replay> {
        Box::new(Reading(Some(self.ask(move |world| {
            let from = match request.from {
                From::Earliest => 0,
                From::Position(position) => position as usize,
            };
            let records = world.records.borrow();
            let own = records[from..].iter().filter(|r| r.node == request.node);
            let hook = |record: &Record| Replayed {
                sinks: WantedSinks::of(&record.sinks),
                ..record.hook.clone()
            };
            let progress = |record: &Record| ProgressRecord {
                position: record.hook.position,
                shard: record.hook.shard,
                value: record.hook.value.clone(),
            };
            Chunk {
                records: own
                    .clone()
                    .filter(|r| r.kind == Kind::Hook)
                    .map(hook)
                    .collect(),
                progress: own
                    .filter(|r| r.kind == Kind::Progress)
                    .map(progress)
                    .collect(),
                read_below: records.len() as u64,
                ..Chunk::default()
            }
        }))))
    }

    fn assign_partition(&self, _: &str) -> Asked<u32> {
        self.ask(|_| 0)
    }

    fn watch(&self, _: u32) {}

    fn ready(&self) -> Readiness {
        match self.is_cut() {
            true => Readiness::Unreachable,
            false => Readiness::Up,
        }
    }

    fn describe(&self) -> String {
        "a simulated log".into()
    }
}

impl Replay for Reading {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Chunk, AskError>>> {
        let Some(asked) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let chunk = std::task::ready!(std::pin::Pin::new(asked).poll(cx));
        self.0 = None;
        Poll::Ready(Some(chunk))
    }
}

impl Attempts {
    fn confirm(&self, key: u64, position: u64) {
        if let Some((token, _)) = self.open.borrow_mut().remove(&key) {
            let (position, floor, late) = (Some(position), 0, false);
            let confirm = Confirm { position, floor };
            (self.answers.borrow_mut()).push(Answer::Confirmed {
                token,
                confirm,
                late,
            });
            self.waker.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Publisher for Producer {
    /// A record can be stored after its process has ended, and without a confirmation.
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        _: u64,
        deadline_us: u64,
    ) {
        for out in records {
            let (attempts, log) = (Rc::clone(&self.attempts), self.log);
            let key = attempts.last_key.replace(attempts.last_key.get() + 1);
            attempts
                .open
                .borrow_mut()
                .insert(key, (out.token, deadline_us));
            let mut record = Record {
                node: self.node.clone(),
                kind: out.kind,
                hook: Replayed {
                    position: 0,
                    shard: out.shard,
                    seq: out.seq,
                    id: out.id,
                    incarnation: out.incarnation,
                    value: out.value.clone(),
                    sinks: Default::default(),
                    quarantine: None,
                },
                sinks: Vec::new(),
            };
            sinks(&out, &mut record.sinks);
            let stored = move || {
                let (world, is_lost) = (world(), log.is_cut());
                if is_lost && world.below(2) == 0 {
                    return;
                }
                let position = world.records.borrow().len() as u64;
                record.hook.position = position;
                world.records.borrow_mut().push(record);
                if !is_lost {
                    (world.sim).after(world.below(2_000), move || attempts.confirm(key, position));
                }
            };
            world()
                .sim
                .after(world().below(2_000) + log.stall_us(), stored);
        }
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        self.attempts.waker.replace(Some(cx.waker().clone()));
        let answers = self.attempts.answers.take();
        out.extend(&answers);
        match answers.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        }
    }

    fn tick(&self, now_us: u64, out: &mut Vec<Answer>) {
        let failure = Failure {
            class: Class::Unavailable,
            reason: "timeout",
        };
        let mut open = self.attempts.open.borrow_mut();
        let expired = open.extract_if(.., |_, (_, deadline_us)| *deadline_us <= now_us);
        out.extend(expired.map(|(_, (token, _))| Answer::Failed { token, failure }));
    }

    fn outstanding(&self) -> (usize, usize) {
        (self.attempts.open.borrow().len(), 0)
    }

    fn note_head(&self, _: u64) {}

    fn forget_head(&self) {}
}
