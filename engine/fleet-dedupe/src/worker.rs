//! Sends the cores' requests to Redis and returns the answers.
//!
//! Claims are sent on arrival, without waiting for earlier calls. Other writes follow from the
//! ledger's backlog. Runs on the Redis thread.
//!
//! A *claim* reserves a dedupe key, and a request waits for its answer. Nothing waits for the other writes, which
//! promote, release or renew a claim. A *rewrite* stores the recent keys again after Redis has lost them. A *session*
//! is a connection that the supervisor has tested.

use std::time::Duration;

use ankusa_commit::claims::FleetAnswer;
use ankusa_runtime::metrics::{Metric, Registry};
use ankusa_wal::HookId;
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, mpsc, watch};

use super::FleetError;
use super::ledger::{Ledger, Request};
use super::protocol::{CALL_OPS_MAX, Op, Protocol, parse_reply};
use super::recent::RecentKeys;
use super::supervisor::Session;
use super::timer::sleep;

/// Writes kept during an outage, 56 bytes each.
const BACKLOG_MAX: usize = 1_000_000;

/// Keys kept for a rewrite, 40 bytes each.
const RECENT_KEYS_MAX: usize = 1_000_000;

/// How often a postponed rewrite is checked.
const REWRITE_INTERVAL: Duration = Duration::from_secs(1);

/// Background writes in flight. Limits how long a claim can wait behind them.
const WRITES_IN_FLIGHT_MAX: usize = 4 * CALL_OPS_MAX;

/// Renewal rounds per `fleet.pending_ttl_ms`. A claim is first renewed in its second round.
const RENEWALS_PER_TTL: u32 = 6;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

type ReplyTo = mpsc::UnboundedSender<Vec<(HookId, FleetAnswer)>>;

/// Requests of one core. Each claim is answered exactly once, within `fleet.timeout_ms`.
pub(super) struct Batch {
    pub(super) requests: Vec<Request>,
    pub(super) reply_to: ReplyTo,
}

pub(super) enum Message {
    Batch(Batch),
    /// Answered when no call is in flight, with whether the backlog is empty.
    Flush(std::sync::mpsc::Sender<bool>),
    /// Stops the renewal of the open claims.
    AbandonClaims,
    /// Stops the renewal of the lease. Answered with the leases that the next process may end.
    StopLease {
        is_drained: bool,
        done: std::sync::mpsc::Sender<Vec<u32>>,
    },
}

/// A finished call.
struct Call {
    session: Session,
    ops: Vec<Op>,
    /// Where the answers to claims go. `None` for background writes.
    reply_to: Option<ReplyTo>,
    result: Result<Vec<Vec<u8>>, FleetError>,
}

pub(super) struct Worker<'a> {
    protocol: &'a Protocol,
    registry: &'a Registry,
    ledger: Ledger,
    recent: RecentKeys,
    session: Option<Session>,
    calls: FuturesUnordered<LocalBoxFuture<'a, Call>>,
    writes_in_flight: usize,
}

impl<'a> Worker<'a> {
    pub(super) fn new(protocol: &'a Protocol, registry: &'a Registry) -> Self {
        Worker {
            protocol,
            registry,
            ledger: Ledger::new(BACKLOG_MAX),
            recent: RecentKeys::new(RECENT_KEYS_MAX),
            session: None,
            calls: FuturesUnordered::new(),
            writes_in_flight: 0,
        }
    }

    /// Runs until `messages` is closed. `keys_lost` requests a rewrite of the recent keys.
    pub(super) async fn run(
        mut self,
        mut messages: mpsc::UnboundedReceiver<Message>,
        mut sessions: watch::Receiver<Option<Session>>,
        keys_lost: &Notify,
    ) {
        let pending_ttl = Duration::from_millis(self.protocol.pending_ttl_ms);
        let (system, renewal_interval) = (&self.protocol.system, pending_ttl / RENEWALS_PER_TTL);
        let mut renewal = std::pin::pin!(sleep(system, renewal_interval));
        let mut rewrite = std::pin::pin!(sleep(system, REWRITE_INTERVAL));
        let mut keys_lost_once = std::pin::pin!(keys_lost.notified());
        let mut flushes = Vec::new();
        loop {
            tokio::select! {
                biased;
                Ok(()) = sessions.changed() => self.session = sessions.borrow_and_update().clone(),
                () = &mut renewal, if self.session.is_some() => {
                    renewal.set(sleep(system, renewal_interval));
                    self.ledger.renew();
                }
                () = &mut keys_lost_once => {
                    keys_lost_once.set(keys_lost.notified());
                    self.recent.request_rewrite();
                }
                () = &mut rewrite, if self.recent.has_work() => rewrite.set(sleep(system, REWRITE_INTERVAL)),
                Some(call) = self.calls.next() => self.finish(call),
                message = messages.recv() => match message {
                    Some(Message::Batch(batch)) => self.accept(batch),
                    Some(Message::Flush(done)) => flushes.push(done),
                    Some(Message::AbandonClaims) => self.ledger.abandon(),
                    Some(Message::StopLease { is_drained, done }) => {
                        let connection = self.session.as_ref().map(|session| &session.connection);
                        let _ = done.send(self.protocol.stop_lease(connection, is_drained).await);
                    }
                    None => return,
                },
            }
            self.write_backlog();
            if self.calls.is_empty() {
                for done in flushes.drain(..) {
                    let _ = done.send(self.ledger.backlog_len() == 0);
                }
            }
        }
    }

    fn accept(&mut self, batch: Batch) {
        let (is_connected, now_ms) = (self.session.is_some(), self.protocol.now_ms());
        let record = |request| self.ledger.record(request, is_connected, now_ms);
        let claims: Vec<Op> = batch.requests.into_iter().filter_map(record).collect();
        if claims.is_empty() {
            return;
        }
        match self.session.clone() {
            Some(session) => self.begin(session, claims, Some(batch.reply_to)),
            None => self.answer(&claims, &[], &batch.reply_to),
        }
    }

    fn write_backlog(&mut self) {
        while self.ledger.backlog_len() > 0
            && self.writes_in_flight < WRITES_IN_FLIGHT_MAX
            && let Some(session) = self.session.clone()
        {
            let ops = self.ledger.take(CALL_OPS_MAX);
            self.writes_in_flight += ops.len();
            self.begin(session, ops, None);
        }
        if self.recent.has_work()
            && self.writes_in_flight < CALL_OPS_MAX
            && let Some(session) = self.session.clone()
        {
            let ops = self.recent.take(CALL_OPS_MAX, self.protocol.now_ms());
            if !ops.is_empty() {
                self.writes_in_flight += ops.len();
                self.begin(session, ops, None);
            }
        }
        let dropped = self.ledger.trim();
        if dropped > 0 {
            self.registry
                .node_add(Metric::DedupeFleetDropped, 0, dropped as u64);
            ankusa_limits::log_limited!(
                warn,
                LOG_INTERVAL,
                "more than {BACKLOG_MAX} dedupe keys are waiting for Redis; the oldest will be \
                 known only to this node"
            );
        }
        let backlog = self.ledger.backlog_len() + self.writes_in_flight;
        self.registry
            .node_set(Metric::DedupeFleetBacklog, backlog as u64);
    }

    fn begin(&mut self, session: Session, ops: Vec<Op>, reply_to: Option<ReplyTo>) {
        let (protocol, registry) = (self.protocol, self.registry);
        self.calls.push(Box::pin(async move {
            let started = protocol.system.now();
            let result = protocol.run(&session.connection, &ops).await;
            let micros = (protocol.system.now() - started).as_micros() as u64;
            registry.node_observe(Metric::DedupeFleetDuration, 0, micros);
            Call {
                session,
                ops,
                reply_to,
                result,
            }
        }));
    }

    fn finish(&mut self, call: Call) {
        if let Some(reply_to) = &call.reply_to {
            self.answer(
                &call.ops,
                call.result.as_deref().unwrap_or_default(),
                reply_to,
            );
        } else {
            self.writes_in_flight -= call.ops.len();
            if call.result.is_err() {
                self.ledger.retry(call.ops);
            } else {
                self.recent.remember(&call.ops, self.protocol.now_ms());
            }
        }
        if let Err(error) = call.result {
            let failures = call.session.failures;
            self.session
                .take_if(|current| current.failures.same_channel(&failures));
            // The supervisor needs only the first failure of a session.
            let _ = failures.try_send(error);
        }
    }

    /// Answers `claims`. A claim without a usable reply is `Unavailable`.
    fn answer(&mut self, claims: &[Op], replies: &[Vec<u8>], reply_to: &ReplyTo) {
        let answers = claims.iter().enumerate().map(|(index, claim)| {
            let answer = match replies.get(index).map(|reply| parse_reply(reply)) {
                Some(Ok(answer)) => answer,
                Some(Err(error)) => {
                    ankusa_limits::log_limited!(error, LOG_INTERVAL, "{error}");
                    FleetAnswer::Unavailable
                }
                None => FleetAnswer::Unavailable,
            };
            self.ledger.answered(claim.id, answer);
            (claim.id, answer)
        });
        // The core is gone only when the process exits.
        let _ = reply_to.send(answers.collect());
    }
}
