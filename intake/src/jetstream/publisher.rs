//! One core's publisher. The core tracks attempts and deadlines; a task on the client thread sends
//! the messages and returns one outcome for each.
//!
//! The channels between the two are bounded by the limits on unsettled attempts.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_nats::client::PublishErrorKind;
use async_nats::header::NATS_MESSAGE_ID;
use async_nats::{Client, HeaderMap, Message, Subject};
use bytes::Bytes;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;

use super::JetstreamLog;
use super::ack::{self, NO_STREAM, Outcome, permanent, unavailable};
use super::connection::{Connection, header_map};
use crate::attempts::{Attempts, DEADLINE, Key};
use crate::log::{Answer, Failure, Outgoing, PermanentAbout, Publisher, Readiness};
use crate::record::{HeaderRoom, NAMES, RecordHead};

/// Limits on the unsettled attempts of one core.
const HELD_RECORDS_MAX: usize = 50_000;
const HELD_BYTES_MAX: usize = 256 << 20;
/// Outcomes taken per poll, so that other tasks get the core.
const DRAIN_MAX: usize = 1024;
/// How long after the publish timeout a late acknowledgement is still used.
const LATE_ACK_WINDOW: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

const DISCONNECTED: Failure = unavailable("no connection to a NATS server");

struct Record {
    key: Key,
    headers: HeaderMap,
    value: Bytes,
}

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
        let settings = &log.connection.settings;
        let sender = Sender {
            subject: settings.subject(&settings.node).into(),
            connection: Arc::clone(&log.connection),
            outcomes: rejected.clone(),
            in_flight: HashMap::new(),
        };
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

    fn headers(&self, hook: &Outgoing<'_>) -> HeaderMap {
        let node = &self.log.connection.settings.node;
        let Outgoing {
            shard,
            seq,
            id,
            incarnation,
            tenant,
            source,
            ..
        } = *hook;
        let head = RecordHead {
            node: node.as_bytes(),
            shard,
            seq,
            id,
            incarnation,
            tenant,
            source,
        };
        let mut room = HeaderRoom::default();
        let mut headers = header_map(NAMES.into_iter().zip(head.headers(&mut room)));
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
        now_us: u64,
        deadline_us: u64,
    ) {
        let mut attempts = self.attempts.borrow_mut();
        let mut batch = Vec::new();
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
                batch.push(Record {
                    key,
                    headers: self.headers(&hook),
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

/// The publisher's task on the client thread. Each reply subject ends in the key of its attempt.
struct Sender {
    connection: Arc<Connection>,
    subject: Subject,
    outcomes: UnboundedSender<(Key, Outcome)>,
    /// When each unacknowledged message was sent, by key.
    in_flight: HashMap<u64, Instant>,
}

impl Sender {
    /// Runs until the publisher is dropped.
    async fn run(mut self, mut batches: UnboundedReceiver<Vec<Record>>) {
        while let Some(batch) = batches.next().await {
            if let Some(client) = self.connection.connected().cloned()
                && let inbox = client.new_inbox()
                && let Ok(mut replies) = client.subscribe(format!("{inbox}.*")).await
            {
                self.send(&client, &inbox, batch).await;
                let mut sweeps = tokio::time::interval(SWEEP_INTERVAL);
                loop {
                    tokio::select! {
                        batch = batches.next() => match batch {
                            Some(batch) => self.send(&client, &inbox, batch).await,
                            None => return,
                        },
                        Some(reply) = replies.next() => self.receive(&reply),
                        // The server drops a subscription whose permission is revoked, so make a
                        // new one once every open message has failed.
                        _ = sweeps.tick() => if self.sweep() && self.in_flight.is_empty() {
                            break;
                        },
                    }
                }
            } else {
                self.fail(&batch, DISCONNECTED);
            }
        }
    }

    async fn send(&mut self, client: &Client, inbox: &str, batch: Vec<Record>) {
        // The client would buffer the messages for the whole outage.
        if self.connection.connected().is_none() {
            return self.fail(&batch, DISCONNECTED);
        }
        for Record {
            key,
            headers,
            value,
        } in batch
        {
            let reply = format!("{inbox}.{}", key.0);
            let sent =
                client.publish_with_reply_and_headers(self.subject.clone(), reply, headers, value);
            match sent.await.map_err(|error| error.kind()) {
                Ok(()) => {
                    self.in_flight.insert(key.0, Instant::now());
                }
                Err(PublishErrorKind::MaxPayloadExceeded) => {
                    let failure =
                        permanent(PermanentAbout::Record, "a record larger than max_payload");
                    self.report(key, Err(failure));
                }
                Err(_) => self.report(key, Err(DISCONNECTED)),
            }
        }
    }

    fn receive(&mut self, reply: &Message) {
        let key = reply
            .subject
            .rsplit('.')
            .next()
            .and_then(|key| key.parse::<u64>().ok());
        let Some(key) = key.filter(|key| self.in_flight.remove(key).is_some()) else {
            return;
        };
        let readiness = Readiness::from_u8(self.connection.readiness.load(Ordering::Acquire));
        let outcome = match (reply.status, readiness) {
            (None, _) => ack::parse(&reply.payload, &self.connection.settings.stream),
            (Some(_), Readiness::NotFound) => Err(NO_STREAM),
            (Some(_), _) => Err(unavailable("no responders (the stream has no leader)")),
        };
        self.report(Key(key), outcome);
    }

    /// Fails the messages that will get no reply. Returns whether there were any.
    fn sweep(&mut self) -> bool {
        let Some(oldest) = self.in_flight.values().min() else {
            return false;
        };
        let (age_max, failure) = match self.connection.denied(&self.subject, *oldest) {
            Some(_) => (
                Duration::ZERO,
                permanent(PermanentAbout::Access, "a NATS permissions violation"),
            ),
            None => (
                self.connection.settings.publish_timeout + LATE_ACK_WINDOW,
                DEADLINE,
            ),
        };
        let failed: Vec<_> = self
            .in_flight
            .extract_if(|_, sent| sent.elapsed() >= age_max)
            .collect();
        for (key, _) in &failed {
            self.report(Key(*key), Err(failure));
        }
        !failed.is_empty()
    }

    fn fail(&self, batch: &[Record], failure: Failure) {
        for record in batch {
            self.report(record.key, Err(failure));
        }
    }

    fn report(&self, key: Key, outcome: Outcome) {
        let _ = self.outcomes.unbounded_send((key, outcome));
    }
}
