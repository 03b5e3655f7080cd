//! Serves the deliveries whose provider waits for the consumer's answer.
//!
//! A *row* is the delivery of one hook to one sink. The *store's queue* has the records that wait for a
//! commit group, and that the index does not show yet.
//!
//! Normally a request is answered as soon as its hook is durable. With a *reply*, it waits for the
//! first attempt, and can get the consumer's response. A *decision*, such as a card authorization, is
//! a request that is useless without that response. The row of either goes ahead of the sink's
//! backlog. It waits in the sink's queue `AWAITED` or `DECISIONS`, instead of in `UNTRIED` with the
//! other new rows.
//!
//! Invariant: a request that stops waiting does not lose its hook. An *event*, which here means any
//! hook but a decision, goes back into the normal queue, and is retried as usual. A decision cannot be
//! made later, so it becomes a dead letter.
//!
//! Runs on the shard's core.

use ankusa_net::client::Relay;
use ankusa_runtime::metrics::ReplyResult;
use ankusa_wal::state::RowId;
use ankusa_wal::{HookId, Seq, SinkNo};
use futures_channel::oneshot;

use super::plan::Report;
use super::state::waiters::Waiter;
use super::{Dispatch, Dispatcher};
use crate::dispatch::outcome::{AttemptCause, AttemptOutcome, Blame};
use crate::dispatch::queue::ready::{AWAITED, DECISIONS, UNTRIED};
use crate::dispatch::retry::verdict::DeadReason;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::scheduler::{NoRetry, Start};
use crate::dispatch::store::backlog::Backlog;
use crate::reply::{Replier, Reply, ReplyTerms};

impl<B: Backlog + 'static> Replier for Dispatch<B> {
    fn expect(&self, id: HookId, sink: SinkNo, terms: ReplyTerms) -> oneshot::Receiver<Reply> {
        let (reply, receiver) = oneshot::channel();
        // A paused sink makes no attempt, so a request does not wait for it. A decision is
        // registered anyway, so that `prioritize` makes its row a dead letter at once.
        let may_wait = matches!(self.sink_state(sink), LaneState::Live(lane) if !lane.paused || terms.is_decision);
        if may_wait && !self.inner.is_stopping() {
            let waiter = Waiter {
                sink,
                row: None,
                terms,
                reply,
            };
            self.inner.waiters.borrow_mut().insert(id, waiter);
        }
        receiver
    }

    fn forget(&self, id: HookId, sink: SinkNo, result: Option<ReplyResult>) {
        let inner = &self.inner;
        let waiter = inner.waiters.borrow_mut().remove(id);
        // Some requests, such as Stripe's checkout event, wait only until the attempt has ended, and do
        // not need the consumer's response. `status` counts them separately.
        let is_checkout = waiter.as_ref().is_some_and(|Waiter { terms, .. }| {
            !terms.is_decision && !terms.rule.replies_to_events
        });
        if let Some(waiter) = waiter {
            inner.abandon(&waiter);
        }
        let Some(result) = result else { return };
        inner.metrics.reply_result(inner.label(sink), result);
        if result != ReplyResult::Returned {
            let mut scheduler = inner.scheduler.borrow_mut();
            scheduler.health(sink).results.note_missed_reply(
                result,
                inner.host.wall_ms(),
                is_checkout,
            );
        }
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// The ID of a hook, if its request waits. Usually no request waits, and `seq` is then not
    /// called, which saves a lookup.
    pub(super) fn awaited_id(&self, seq: impl FnOnce() -> Option<Seq>) -> Option<HookId> {
        let waiters = self.waiters.borrow();
        if waiters.is_empty() {
            return None;
        }
        let seq = seq()?;
        let hook = self
            .backlog
            .with_state(|state| state.hook(state.slot_of_seq(seq)?))?;
        waiters.contains(hook.id).then_some(hook.id)
    }

    /// Moves a row that was just scheduled ahead of the backlog, if a request waits for it.
    pub(super) fn prioritize(&self, row: RowId, sink: SinkNo) {
        let Some(id) = self.awaited_id(|| self.backlog.seq_of(row)) else {
            return;
        };
        let mut waiters = self.waiters.borrow_mut();
        let Some(terms) = waiters.note_row(id, sink, row) else {
            return;
        };
        let queue = if terms.is_decision {
            DECISIONS
        } else {
            AWAITED
        };
        self.scheduler.borrow_mut().requeue(row, queue);
        if matches!(self.lane_state(sink), LaneState::Live(lane) if lane.paused)
            && let Some(waiter) = waiters.remove(id)
        {
            drop(waiters);
            self.abandon(&waiter);
        }
    }

    /// Handles the row of a request that no longer waits. An event loses its place ahead of the
    /// backlog. A decision that has not started becomes a dead letter: now if the store's queue has
    /// room, and otherwise when its attempt is about to begin, which then sends nothing.
    fn abandon(&self, waiter: &Waiter) {
        let Some(row) = waiter.row else { return };
        self.scheduler.borrow_mut().requeue(row, UNTRIED);
        if !waiter.terms.is_decision {
            return;
        }
        if self.scheduler.borrow().is_in_flight(row) {
            self.note_wait(waiter);
        } else if self.backlog.has_room() {
            let removed = self.scheduler.borrow_mut().remove(&[(row, waiter.sink)]);
            for row in removed {
                self.make_dead_letter(
                    row,
                    waiter.sink,
                    0,
                    DeadReason::Permanent,
                    Some(AttemptCause::Timeout),
                );
            }
        }
    }

    /// Tells `concurrency: auto`, which adapts the sink's limit on concurrent attempts, what part of
    /// its timeout a decision has used. A slow decision may be waiting behind other attempts in the
    /// consumer's own queue.
    fn note_wait(&self, waiter: &Waiter) {
        let now_ms = self.now_ms();
        let left_ms = (waiter.terms.deadline_us / 1000).saturating_sub(now_ms);
        let used = 1.0 - left_ms as f64 / waiter.terms.rule.timeout_ms as f64;
        let awaited = self.waiters.borrow().count() + 1;
        (self.scheduler.borrow_mut()).note_decision_time(waiter.sink, used, awaited, now_ms);
    }

    /// If a request waits for this attempt, makes `report` keep the whole response and returns the deadline.
    pub(super) fn prepare_reply(&self, seq: Seq, sink: SinkNo, report: &mut Report) -> Option<u64> {
        let id = self.awaited_id(|| Some(seq))?;
        let waiters = self.waiters.borrow();
        let terms = waiters.terms(id, sink)?;
        report.response.relay = Some(Box::new(Relay {
            body_wait_ms: terms.rule.timeout_ms,
            headers: Vec::new(),
        }));
        Some(terms.deadline_us / 1000)
    }

    /// Gives the result of an attempt to the request that waits for it. Returns the sink's status
    /// if the provider gets that response, and otherwise the reason why it does not.
    pub(super) fn reply(
        &self,
        seq: Option<Seq>,
        sink: SinkNo,
        outcome: AttemptOutcome,
        report: &Report,
    ) -> Result<u16, ReplyResult> {
        let waiter = self.take_waiter(seq, sink).ok_or(ReplyResult::Timeout)?;
        let terms = &waiter.terms;
        if terms.is_decision {
            self.note_wait(&waiter);
        }
        let reply = match outcome.failure() {
            Some(AttemptCause::Timeout) if terms.is_decision => Err(ReplyResult::Timeout),
            _ => terms.reply(&report.response, outcome == AttemptOutcome::Delivered),
        };
        let status = reply
            .as_ref()
            .map(|reply| reply.status())
            .map_err(|missed| *missed);
        let _ = waiter.reply.send(reply);
        status
    }

    /// Like [`Dispatcher::reply`], and returns the outcome to store.
    ///
    /// An event keeps the outcome of its attempt. If the provider gets a redirect, for example, it
    /// may not follow it, so the event must still be retried. A decision, however, counts as
    /// delivered exactly if the provider has got an answer. That includes a refusal, such as 403,
    /// but not an error of the handler, such as 500.
    pub(super) fn relay(
        &self,
        start: &mut Start,
        seq: Seq,
        outcome: AttemptOutcome,
        report: &Report,
    ) -> AttemptOutcome {
        match self.reply(Some(seq), start.sink, outcome, report) {
            _ if start.no_retry != Some(NoRetry::Decision) => outcome,
            Ok(status) if AttemptCause::Status(status).meaning().blame == Blame::Rejected => {
                start.no_retry = Some(NoRetry::Refused);
                AttemptOutcome::Delivered
            }
            Ok(status) if AttemptCause::Status(status).is_error_status() => outcome,
            Ok(_) => AttemptOutcome::Delivered,
            Err(_) if outcome != AttemptOutcome::Delivered => outcome,
            Err(ReplyResult::Timeout) => AttemptOutcome::retry(AttemptCause::Timeout),
            Err(_) => AttemptOutcome::retry(AttemptCause::Protocol),
        }
    }

    /// Takes the request that waits for this delivery. Dropping it lets that request go on without
    /// a reply.
    pub(super) fn take_waiter(&self, seq: Option<Seq>, sink: SinkNo) -> Option<Waiter> {
        let id = self.awaited_id(|| seq)?;
        self.waiters.borrow_mut().take(id, sink)
    }

    /// At a shutdown, answers the requests whose attempts will not start.
    pub(super) fn dismiss_waiters(&self) {
        let scheduler = self.scheduler.borrow();
        self.waiters
            .borrow_mut()
            .retain_in_flight(|row| scheduler.is_in_flight(row));
    }
}
