//! One core's publisher. The core tracks attempts and deadlines; a task on the client thread sends
//! the messages and returns one outcome for each.
//!
//! The channels between the two are bounded by the limits on unsettled attempts.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::task::{Context, Poll};

use ankusa_intake::attempts::{Attempts, Key};
use ankusa_intake::log::{Answer, Outgoing, Publisher};
use ankusa_intake::record::sinks::{self, SinksOf};
use ankusa_intake::record::{HeaderRoom, NAMES, RecordHead};
use async_nats::HeaderMap;
use async_nats::header::NATS_MESSAGE_ID;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;

use super::JetstreamLog;
use super::ack::{Outcome, unavailable};
use super::connection::header_map;
use super::sender::{Record, Sender};

/// Limits on the unsettled attempts of one core.
const HELD_RECORDS_MAX: usize = 50_000;
const HELD_BYTES_MAX: usize = 256 << 20;
/// Outcomes taken per poll, so that other tasks get the core.
const DRAIN_MAX: usize = 1024;

/// See [`JetstreamLog::publisher`].
pub struct JetstreamPublisher {
    log: JetstreamLog,
    attempts: RefCell<Attempts>,
    head: Cell<u64>,
    batches: UnboundedSender<Vec<Record>>,
    /// Reports attempts that fail on the core through the same channel as the others.
    rejected: UnboundedSender<(Key, Outcome)>,
    outcomes: RefCell<UnboundedReceiver<(Key, Outcome)>>,
}

impl JetstreamPublisher {
    pub(super) fn start(log: JetstreamLog) -> JetstreamPublisher {
        let (batches, queued) = unbounded();
        let (rejected, outcomes) = unbounded();
        let sender = Sender::new(Arc::clone(&log.connection), rejected.clone());
        log.runtime.spawn(sender.run(queued));
        JetstreamPublisher {
            log,
            attempts: RefCell::default(),
            head: Cell::new(0),
            batches,
            rejected,
            outcomes: RefCell::new(outcomes),
        }
    }

    fn headers(&self, hook: &Outgoing<'_>, sinks: &[u8]) -> HeaderMap {
        let node = &self.log.connection.settings.node;
        let Outgoing {
            kind,
            shard,
            seq,
            id,
            incarnation,
            tenant,
            source,
            ..
        } = *hook;
        let head = RecordHead {
            kind,
            node: node.as_bytes(),
            shard,
            seq,
            id,
            incarnation,
            tenant,
            source,
        };
        let mut room = HeaderRoom::default();
        let sinks = (!sinks.is_empty()).then_some((sinks::NAME, sinks));
        let mut headers = header_map(NAMES.into_iter().zip(head.headers(&mut room)).chain(sinks));
        // IMPORTANT: the hook id is part of the message id. A restored store can reuse a seq, and the
        // server acknowledges a repeated message id without storing the message.
        let id = u128::from_be_bytes(id);
        headers.insert(NATS_MESSAGE_ID, format!("{node}:{shard}:{seq}:{id:032x}"));
        headers
    }
}

impl Publisher for JetstreamPublisher {
    fn publish(
        &self,
        records: &mut dyn Iterator<Item = Outgoing<'_>>,
        sinks: SinksOf<'_>,
        now_us: u64,
        deadline_us: u64,
    ) {
        let mut attempts = self.attempts.borrow_mut();
        let (mut batch, mut names) = (Vec::new(), Vec::new());
        for hook in records {
            let key = attempts.add(
                hook.token,
                self.head.get(),
                now_us,
                deadline_us,
                hook.value.clone(),
            );
            let (held, bytes) = attempts.held();
            if held > HELD_RECORDS_MAX || bytes > HELD_BYTES_MAX {
                let _ = self
                    .rejected
                    .unbounded_send((key, Err(unavailable("queue full"))));
            } else {
                names.clear();
                sinks(&hook, &mut names);
                batch.push(Record {
                    key,
                    headers: self.headers(&hook, &names),
                    value: hook.value,
                });
            }
        }
        // The task runs as long as `self.log` exists.
        let _ = self.batches.unbounded_send(batch);
    }

    fn poll_answers(&self, cx: &mut Context<'_>, out: &mut Vec<Answer>) -> Poll<()> {
        let (before, mut taken) = (out.len(), 0);
        let mut outcomes = self.outcomes.borrow_mut();
        while let Poll::Ready(Some((key, outcome))) = outcomes.poll_next_unpin(cx) {
            if let Ok(Some(position)) = outcome {
                self.note_head(position + 1);
            }
            out.extend(self.attempts.borrow_mut().settle(key, outcome));
            taken += 1;
            if taken == DRAIN_MAX {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if out.len() > before {
            Poll::Ready(())
        } else {
            Poll::Pending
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
