//! The task of one publisher on the client thread: sends its messages and matches the replies.
//!
//! A reconnect loses the replies in flight, and a leader handover leaves the subject without a
//! responder for a moment. The task then sends a message again within its publish timeout. The stream
//! drops the second copy by its `Nats-Msg-Id`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ankusa_intake::attempts::{DEADLINE, Key};
use ankusa_intake::log::{Failure, PermanentAbout, Readiness};
use async_nats::client::PublishErrorKind;
use async_nats::{Client, HeaderMap, Message, Subject};
use bytes::Bytes;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender};
use futures_util::StreamExt;
use tokio::time::{MissedTickBehavior, interval};

use super::ack::{self, IN_PROCESS, NO_STREAM, Outcome, permanent, unavailable};
use super::connection::Connection;

/// How long after the publish timeout a late acknowledgement is still used.
const LATE_ACK_WINDOW: Duration = Duration::from_secs(5);
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
const RESEND_INTERVAL: Duration = Duration::from_millis(25);
/// How long a message without a responder is sent again. A handover is shorter, an election longer.
const HANDOVER_MAX: Duration = Duration::from_secs(1);

const DISCONNECTED: Failure = unavailable("no connection to a NATS server");
const NO_LEADER: Failure = unavailable("no responders (the stream has no leader)");

#[derive(Clone)]
pub(super) struct Record {
    pub key: Key,
    pub headers: HeaderMap,
    pub value: Bytes,
}

struct Open {
    record: Record,
    since: Instant,
    /// How often it was sent.
    sends: u32,
}

/// Each reply subject ends in the key of its attempt.
pub(super) struct Sender {
    connection: Arc<Connection>,
    subject: Subject,
    outcomes: UnboundedSender<(Key, Outcome)>,
    /// The messages that wait for a reply, by key.
    in_flight: HashMap<u64, Open>,
    /// The messages that wait to be sent again, each with the failure to report if time runs out.
    waiting: HashMap<u64, (Open, Failure)>,
    /// The client's count of connects when the messages in flight were sent.
    connects: u64,
}

impl Sender {
    pub(super) fn new(
        connection: Arc<Connection>,
        outcomes: UnboundedSender<(Key, Outcome)>,
    ) -> Sender {
        let settings = &connection.settings;
        Sender {
            subject: settings.subject(&settings.node).into(),
            connection,
            outcomes,
            in_flight: HashMap::new(),
            waiting: HashMap::new(),
            connects: 0,
        }
    }

    /// Runs until the publisher is dropped.
    pub(super) async fn run(mut self, mut batches: UnboundedReceiver<Vec<Record>>) {
        while let Some(batch) = batches.next().await {
            if let Some(client) = self.connection.connected_or_reconnecting().cloned()
                && let inbox = client.new_inbox()
                && let Ok(mut replies) = client.subscribe(format!("{inbox}.*")).await
            {
                self.send_batch(&client, &inbox, batch).await;
                let (mut sweeps, mut resends) =
                    (interval(SWEEP_INTERVAL), interval(RESEND_INTERVAL));
                resends.set_missed_tick_behavior(MissedTickBehavior::Delay);
                loop {
                    tokio::select! {
                        batch = batches.next() => match batch {
                            Some(batch) => self.send_batch(&client, &inbox, batch).await,
                            None => return,
                        },
                        Some(reply) = replies.next() => self.receive(&reply),
                        _ = resends.tick(), if !self.waiting.is_empty() => {
                            self.resend(&client, &inbox).await;
                        }
                        _ = sweeps.tick() => {
                            self.notice_reconnect(&client);
                            // The server drops a subscription whose permission is revoked, so make a
                            // new one once every open message has failed.
                            if self.sweep() && self.in_flight.is_empty() && self.waiting.is_empty() {
                                break;
                            }
                        }
                    }
                }
            } else {
                for record in batch {
                    self.report(record, Err(DISCONNECTED));
                }
            }
        }
    }

    async fn send_batch(&mut self, client: &Client, inbox: &str, batch: Vec<Record>) {
        self.notice_reconnect(client);
        let (since, is_connected) = (Instant::now(), self.connection.connected().is_some());
        for record in batch {
            let open = Open {
                record,
                since,
                sends: 0,
            };
            match is_connected {
                true => self.send(client, inbox, open).await,
                // The client would buffer the message for the whole outage.
                false => self.wait_or_fail(open, DISCONNECTED),
            }
        }
    }

    async fn send(&mut self, client: &Client, inbox: &str, mut open: Open) {
        let Record {
            key,
            headers,
            value,
        } = open.record.clone();
        let reply = format!("{inbox}.{}", key.0);
        let sent =
            client.publish_with_reply_and_headers(self.subject.clone(), reply, headers, value);
        match sent.await.map_err(|error| error.kind()) {
            Ok(()) => {
                open.sends += 1;
                self.in_flight.insert(key.0, open);
            }
            Err(PublishErrorKind::MaxPayloadExceeded) => {
                let failure = permanent(PermanentAbout::Record, "a record larger than max_payload");
                self.report(open.record, Err(failure));
            }
            Err(_) => self.report(open.record, Err(DISCONNECTED)),
        }
    }

    /// After a reconnect, the messages in flight may never get a reply.
    fn notice_reconnect(&mut self, client: &Client) {
        let connects = client.statistics().connects.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.connects, connects) != connects {
            for (_, open) in std::mem::take(&mut self.in_flight) {
                self.wait_or_fail(open, DISCONNECTED);
            }
        }
    }

    /// Whether a message that met `failure` may still be sent again. In a known outage it may not.
    fn may_resend(&self, open: &Open, failure: Failure) -> bool {
        let timeout = self.connection.settings.publish_timeout;
        let limit = match failure {
            NO_LEADER => timeout.min(HANDOVER_MAX),
            DISCONNECTED => timeout,
            IN_PROCESS if open.sends > 1 => timeout,
            _ => return false,
        };
        self.connection.is_up() && open.since.elapsed() + RESEND_INTERVAL < limit
    }

    fn wait_or_fail(&mut self, open: Open, failure: Failure) {
        if self.may_resend(&open, failure) {
            self.waiting.insert(open.record.key.0, (open, failure));
        } else {
            self.report(open.record, Err(failure));
        }
    }

    async fn resend(&mut self, client: &Client, inbox: &str) {
        self.notice_reconnect(client);
        let is_connected = self.connection.connected().is_some();
        for (_, (open, failure)) in std::mem::take(&mut self.waiting) {
            match is_connected && self.may_resend(&open, failure) {
                true => self.send(client, inbox, open).await,
                false => self.wait_or_fail(open, failure),
            }
        }
    }

    fn receive(&mut self, reply: &Message) {
        let key = reply.subject.rsplit('.').next();
        let Some(key) = key.and_then(|key| key.parse::<u64>().ok()) else {
            return;
        };
        let waiting = || Some(self.waiting.remove(&key)?.0);
        let Some(open) = self.in_flight.remove(&key).or_else(waiting) else {
            return;
        };
        let readiness = Readiness::from_u8(self.connection.readiness.load(Ordering::Acquire));
        let outcome = match (reply.status, readiness) {
            (None, _) => ack::parse(&reply.payload, &self.connection.settings.stream),
            (Some(_), Readiness::NotFound) => Err(NO_STREAM),
            (Some(_), _) => Err(NO_LEADER),
        };
        match outcome {
            Ok(_) => self.report(open.record, outcome),
            Err(failure) => self.wait_or_fail(open, failure),
        }
    }

    /// Fails the messages that will get no reply. Returns whether there were any.
    fn sweep(&mut self) -> bool {
        let Some(oldest) = self.in_flight.values().map(|open| open.since).min() else {
            return false;
        };
        let (age_max, failure) = match self.connection.denied(&self.subject, oldest) {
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
            .extract_if(|_, open| open.since.elapsed() >= age_max)
            .collect();
        let has_failed = !failed.is_empty();
        for (_, open) in failed {
            self.report(open.record, Err(failure));
        }
        has_failed
    }

    /// Drops the record first, so that its bytes are free when the core learns the outcome.
    fn report(&self, record: Record, outcome: Outcome) {
        let key = record.key;
        drop(record);
        let _ = self.outcomes.unbounded_send((key, outcome));
    }
}
