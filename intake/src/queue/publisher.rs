//! One core's publisher for an [`Appender`].
//!
//! It keeps the invariants of [`crate::log::Publisher`]. The number and size of outstanding
//! attempts are limited, and a record over the limit is reported as failed by the next poll. Runs
//! on the core that created it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::{Appender, Queued};
use crate::ask::lock;
use crate::attempts::Attempts;
use crate::log::{Answer, Class, Confirm, Failure, Outgoing, Publisher};
use crate::memory::worker::{Headers, Mailbox, Record};
use crate::record::sinks::SinksOf;
use crate::record::{HeaderRoom, RecordHead};

/// Limits on the outstanding attempts of one publisher.
const HELD_RECORDS_MAX: usize = 50_000;
const HELD_BYTES_MAX: usize = 256 << 20;
/// Results taken per poll, so that other tasks get the core.
const DRAIN_MAX: usize = 1024;

const FULL: Failure = Failure {
    class: Class::Unavailable,
    reason: "queue full",
};

/// Passes records to a log, and collects their results.
pub struct QueuePublisher {
    log: Arc<dyn Appender>,
    partition: u32,
    node: Bytes,
    mailbox: Arc<Mailbox>,
    attempts: RefCell<Attempts>,
    refused: RefCell<Vec<u64>>,
    head: Cell<u64>,
}

impl QueuePublisher {
    /// Creates one core's publisher for a partition.
    pub fn new(log: Arc<dyn Appender>, partition: u32, node: &str) -> QueuePublisher {
        QueuePublisher {
            log,
            partition,
            node: Bytes::copy_from_slice(node.as_bytes()),
            mailbox: Arc::new(Mailbox::default()),
            attempts: RefCell::default(),
            refused: RefCell::default(),
            head: Cell::new(0),
        }
    }

    fn op(
        &self,
        out: Outgoing<'_>,
        sinks: SinksOf<'_>,
        room: &mut HeaderRoom,
        now_us: u64,
        deadline_us: u64,
    ) -> Queued {
        let head = RecordHead {
            kind: out.kind,
            node: &self.node,
            shard: out.shard,
            seq: out.seq,
            id: out.id,
            incarnation: out.incarnation,
            tenant: out.tenant,
            source: out.source,
        };
        let record = Record {
            kind: out.kind,
            partition: self.partition,
            headers: Headers::of(head.headers(room), |values| sinks(&out, values)),
            value: out.value.clone(),
        };
        let floor = self.head.get();
        let key = self
            .attempts
            .borrow_mut()
            .add(out.token, floor, now_us, deadline_us, out.value);
        Queued(Arc::clone(&self.mailbox), key, record)
    }
}

impl Publisher for QueuePublisher {
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        now_us: u64,
        deadline_us: u64,
    ) {
        let mut room = HeaderRoom::default();
        let mut ops = Vec::new();
        for out in records {
            let (held, bytes) = self.attempts.borrow().held();
            if held >= HELD_RECORDS_MAX || bytes.saturating_add(out.value.len()) > HELD_BYTES_MAX {
                self.refused.borrow_mut().push(out.token);
                self.mailbox.waker.wake();
                continue;
            }
            ops.push(self.op(out, sinks, &mut room, now_us, deadline_us));
        }
        self.log.append(ops);
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        self.mailbox.waker.register(cx.waker());
        let before = out.len();
        for token in self.refused.borrow_mut().drain(..) {
            out.push(Answer::Failed {
                token,
                failure: FULL,
            });
        }
        let mut answers = lock(&self.mailbox.answers);
        let take = answers.len().min(DRAIN_MAX);
        let arrived: Vec<_> = answers.drain(..take).collect();
        let more = !answers.is_empty();
        drop(answers);
        let mut attempts = self.attempts.borrow_mut();
        for (key, outcome) in arrived {
            let answer = attempts.settle(key, outcome);
            if let Some(Answer::Confirmed {
                confirm: Confirm {
                    position: Some(at), ..
                },
                ..
            }) = answer
            {
                self.head.set(self.head.get().max(at + 1));
            }
            out.extend(answer);
        }
        if more {
            cx.waker().wake_by_ref();
        }
        match out.len() > before {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    fn tick(&self, now_us: u64, out: &mut Vec<Answer>) {
        self.attempts.borrow_mut().expire(now_us, out);
    }

    fn outstanding(&self) -> (usize, usize) {
        self.attempts.borrow().held()
    }

    fn note_head(&self, head: u64) {
        self.head.set(self.head.get().max(head));
    }

    fn forget_head(&self) {
        self.head.set(0);
    }
}
