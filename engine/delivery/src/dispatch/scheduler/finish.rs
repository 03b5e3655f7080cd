//! Ends an attempt: tells the pacer, the sink's records and the breaker, and schedules the retry.
//!
//! A *row* is the delivery of one hook to one sink. The *pacer* slows a sink down when its consumer is
//! overloaded. The *verdict* says whether the row is delivered, is retried or becomes a dead letter.
//! The sink's *records* are the recent failures that `status` and the verdict use.
//!
//! The order of these steps matters. The pacer comes first, because a failure that it diagnoses as
//! overload neither uses an attempt nor opens the breaker. The verdict comes before the breaker,
//! because it depends on whether the sink was failing during the attempt.
//!
//! A *lane* is the queue of one sink on this shard, and its *gate* has the breaker. A `Start` is the
//! record of an attempt in flight, and its *ticket* has the state of the gate when it started.
//! `ForSink` is what a result tells the breaker and the pacer, and a `Finding` is the pacer's
//! conclusion.
//!
//! Invariant: each [`Start`] is consumed by exactly one method of this file, which frees its place in
//! every limit on concurrent attempts. The row is then either scheduled again or has left the
//! scheduler. Runs on the shard's core.

use super::lanes::LaneState;
use super::pacing::Finding;
use super::{Scheduler, Start};
use crate::dispatch::outcome::{AttemptOutcome, Attempted, Blame, Early, FailedAttempt, ForSink};
use crate::dispatch::retry::decide::{Circumstances, decide};
use crate::dispatch::retry::outage::Timing;
use crate::dispatch::retry::verdict::{DeadReason, Verdict};

/// Why a delivery has no retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoRetry {
    /// A decision, such as a card authorization, whose request waits or which an operator replays.
    Decision,
    /// A decision that the handler has refused with a 4xx, which the provider has received.
    Refused,
    /// A decision whose request has ended. It is not sent.
    Expired,
    /// A test hook that lacks the provider's signature, which the handler checks.
    UnsignedTest,
    /// An event that `ankusa send` has made up, and that the handler cannot process.
    RejectedTest,
}

impl Scheduler {
    /// Ends an attempt and returns the verdict to persist. `random` is 64 random bits for the backoff.
    pub(crate) fn finish(
        &mut self,
        start: Start,
        outcome: AttemptOutcome,
        now_ms: u64,
        random: u64,
    ) -> Verdict {
        match Attempted::of(outcome) {
            Attempted::Delivered => self.finish_delivered(start, now_ms),
            result => self.finish_undelivered(start, result, now_ms, random),
        }
    }

    fn finish_delivered(&mut self, start: Start, now_ms: u64) -> Verdict {
        let results = &self.health(start.sink).results;
        results.note_redirect(None, start.attempt);
        results.note_success(start.ticket.is_retry);
        self.end_attempt(start, ForSink::DELIVERED, now_ms);
        Verdict::Delivered
    }

    fn finish_undelivered(
        &mut self,
        start: Start,
        result: Attempted,
        now_ms: u64,
        random: u64,
    ) -> Verdict {
        let Start {
            row,
            sink,
            attempt,
            bucket,
            ..
        } = start;
        self.sync(sink, now_ms);
        let for_sink = result.for_sink(self.lanes.get_mut(sink).retry_options.handler);
        let finding = self.report(&start, for_sink, now_ms);
        let verdict = result.failure().map_or(Verdict::Unchanged, |failure| {
            self.judge(&start, failure, finding, now_ms, random)
        });
        self.release(start, for_sink, finding, now_ms);
        let again = match (verdict, result) {
            (Verdict::RetryIn { delay_ms, attempts }, _) => Some((delay_ms, attempts)),
            (_, Attempted::Unsent { again_ms, .. }) => Some((again_ms, attempt - 1)),
            _ => None,
        };
        let lane = self.lanes.get_mut(sink);
        if let Some((again_ms, attempts)) = again {
            // The row of a removed sink becomes a dead letter at once, like the rest of its backlog.
            if lane.state == LaneState::Gone
                || !self
                    .wheel
                    .insert(&mut self.links, row.0, now_ms + again_ms, now_ms)
            {
                self.enqueue(row, sink, attempts, bucket);
            }
        } else {
            lane.pace.forget(row);
        }
        self.lanes.refresh(sink);
        verdict
    }

    /// Adds the failure to the sink's records, and decides the verdict. The breaker has not seen it yet.
    fn judge(
        &mut self,
        start: &Start,
        failure: FailedAttempt,
        finding: Finding,
        now_ms: u64,
        random: u64,
    ) -> Verdict {
        let lane = self.lanes.get_mut(start.sink);
        let results = &lane.gate.health.results;
        let was_sink_failing = lane.gate.was_failing(start.ticket);
        let rejects_every_hook = results.rejects_every_hook();
        let stalls_group =
            start.has_followers && (was_sink_failing || lane.gate.has_counted(start.row));
        // An outage is recognized by a *run* of at least two hooks that fail in a way that an outage
        // would explain. The next hook of this group cannot be tried, so a repeated failure of this
        // one counts in its place.
        if stalls_group && failure.early() != Early::Never {
            results.failures.add_to_run();
        }
        if lane.retry_options.handler.expects_provider() {
            results.note_rejection(failure, start.attempt);
        }
        if failure.meaning.blame == Blame::Slow && lane.pace.is_slow_beside(start, now_ms) {
            results.note_slow_timeout(now_ms);
        }
        results.note_redirect(Some(failure.cause), start.attempt);
        // A handler that rejects an event type which it does not use is not broken, so that does
        // not count toward the sink's share of rejections.
        if start.is_unwanted_type {
            results.failures.begin(now_ms);
        } else {
            results.note(Attempted::Failed(failure), start.ticket.is_retry, now_ms);
        }
        let failing_ms = results.outage_ms(0, now_ms).unwrap_or(0);
        let timing = Timing {
            is_early_probe: lane.gate.is_early_probe(start.ticket, &self.limits.breaker),
            is_long_outage: failing_ms >= self.limits.breaker.open_ms,
        };
        // An *early* attempt came before the hook's delay was over, because the sink seemed to be
        // back.
        let is_early = lane.retry_options.recovers_early()
            && lane
                .outage
                .note_timing(start.row, failure, timing, &results.failures);
        let circumstances = Circumstances {
            retry: lane.retry(),
            sink: lane.retry_options,
            breaker: self.limits.breaker,
            attempt: start.attempt,
            age_ms: start.age_ms,
            was_sink_failing,
            rejects_every_hook,
            // A hook that keeps being refused while others succeed is probably bad itself, so overload
            // no longer excuses it.
            load: match finding.record.is_excused() {
                true => finding.diagnosis,
                false => Default::default(),
            },
            refusals: finding.record.refusals,
            has_followers: start.has_followers,
            stalls_group,
            outage_ms: results.outage_ms(lane.retry().max_ms, now_ms),
            is_early,
            ahead_ms: (start.ticket.held_until_ms).map(|until_ms| until_ms.saturating_sub(now_ms)),
            random,
        };
        let decided = decide(failure, &circumstances);
        if decided.is_suspended {
            lane.outage.suspend(start.row);
        }
        decided.verdict
    }

    /// Like [`Scheduler::finish`], for a delivery that has no retries.
    pub(crate) fn finish_without_retry(
        &mut self,
        start: Start,
        no_retry: NoRetry,
        outcome: AttemptOutcome,
        now_ms: u64,
    ) -> Verdict {
        let attempts = start.attempt - u32::from(no_retry == NoRetry::Expired);
        let result = Attempted::of(outcome);
        let is_unseen = result
            .failure()
            .is_some_and(|failure| !failure.meaning.was_seen);
        // The breaker has sent this decision during its first open period, to test the sink. Such a try
        // uses no attempt. The handler has not seen the decision, so it can safely be sent again.
        if no_retry == NoRetry::Decision && is_unseen && start.ticket.held_until_ms.is_some() {
            return self.finish_undelivered(start, result, now_ms, 0);
        }
        let lane = self.lanes.get_mut(start.sink);
        let results = &lane.gate.health.results;
        let for_sink = match no_retry {
            NoRetry::Expired | NoRetry::UnsignedTest => ForSink::NOTHING,
            NoRetry::RejectedTest => {
                results.note_rejected_test();
                ForSink::NOTHING
            }
            NoRetry::Refused => {
                results
                    .failures
                    .change(|failures| failures.refused_decisions += 1);
                ForSink::ANSWERED
            }
            NoRetry::Decision => {
                results.note(result, false, now_ms);
                // A decision has a short deadline and runs other code in the handler than ordinary
                // hooks do. If the handler has seen it, its failure therefore does not count against
                // the sink.
                match result.failure() {
                    Some(failure) if failure.meaning.was_seen => ForSink::NOTHING,
                    _ => result.for_sink(lane.retry_options.handler),
                }
            }
        };
        self.end_attempt(start, for_sink, now_ms);
        match result {
            Attempted::Delivered => Verdict::Delivered,
            _ => Verdict::Dead {
                attempts,
                reason: DeadReason::Permanent,
            },
        }
    }

    /// Ends an attempt whose row must not be scheduled again, for example because its hook was erased.
    /// Frees its capacity and updates the sink's breaker, but decides nothing about the row.
    pub(crate) fn let_go(&mut self, start: Start, outcome: AttemptOutcome, now_ms: u64) {
        let handler = self.lanes.get_mut(start.sink).retry_options.handler;
        self.end_attempt(start, Attempted::of(outcome).for_sink(handler), now_ms);
    }

    /// Ends an attempt whose row leaves the scheduler. `for_sink` is what the pacer and the breaker
    /// learn from it.
    pub(crate) fn end_attempt(&mut self, start: Start, for_sink: ForSink, now_ms: u64) {
        let sink = start.sink;
        self.sync(sink, now_ms);
        let finding = self.report(&start, for_sink, now_ms);
        self.lanes.get_mut(sink).pace.forget(start.row);
        self.release(start, for_sink, finding, now_ms);
        self.lanes.refresh(sink);
    }

    /// Frees the attempt's place in every limit, and reports its result to the sink's breaker.
    fn release(&mut self, start: Start, for_sink: ForSink, finding: Finding, now_ms: u64) {
        let Start {
            row,
            sink,
            bytes,
            ticket,
            ..
        } = start;
        self.links.release(row.0);
        self.inflight.remove(bytes);
        if let Some(windows) = &mut self.windows {
            windows.each(sink, ticket.is_retry, |lease| lease.finish(bytes.into()));
        }
        // `end_lease` returns `Some` for a *pull sink*, whose consumers fetch its hooks. Its breaker
        // never opens, because one consumer's failure must not stop others.
        let for_sink = self
            .end_lease(sink)
            .map_or(for_sink, |()| ForSink::DELIVERED);
        self.change_gate(sink, now_ms, |gate, policy| {
            let may_open = !finding.diagnosis.defers_breaker;
            gate.finish(ticket, row, for_sink, may_open, policy, now_ms);
        });
        let lane = self.lanes.get_mut(sink);
        lane.inflight.remove(bytes);
        if let Some(auto) = &lane.pace.auto {
            auto.finish(1);
        }
        lane.retries_inflight -= u32::from(ticket.is_retry);
        lane.full = false;
        lane.retries_full &= !ticket.is_retry;
        let tenant = lane.tenant();
        let tenant = self.lanes.tenant_mut(tenant);
        tenant.inflight.remove(bytes);
        tenant.full = false;
    }
}
