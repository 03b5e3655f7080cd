//! Decides, from the results of earlier attempts, which deliveries one shard may send to a sink.
//!
//! A *row* is the delivery of one hook to one sink. The *streak* is the series of failures that count
//! toward opening the breaker. An *added try* is a hook that the breaker sends during its first open
//! period, in addition to the probe at its end.
//!
//! The failures of all shards are counted in the shared [`SinkHealth`], which opens and closes the
//! breaker for the node. A [`Gate`] is one shard's copy of that state, with a local [`Breaker`]
//! that times the shard's *probes*: the hooks that it sends to test the sink. Each shard probes
//! with its own hooks, because a single probe for the node could always come from a shard that has
//! only bad ones.
//!
//! An error status or a timeout may be caused by the hook, and the only way to find out is to send
//! other hooks. Such failures therefore count once per hook, and after one of them fails a probe,
//! the breaker no longer holds back first attempts.
//!
//! An open breaker has a *scope*, which says what it holds back. `All` holds every row. `Recent`
//! lets those pass that have already waited through an earlier open period, and `Retries` also lets
//! first attempts pass. A *pause* is separate: it stops the sink until the end of a `Retry-After`.
//!
//! Invariant: an attempt that started before the breaker last closed does not count, so a late
//! timeout from an outage that is over cannot open it again.
//!
//! It does no I/O and reads no clock. Runs on the shard's core.

use std::sync::Arc;

use ankusa_wal::state::RowId;

use super::added_tries::AddedTries;
use super::breaker::{Breaker, BreakerPolicy, BreakerState};
use super::shared::{Phase, SinkHealth, Streak};
use crate::dispatch::outcome::{BreakerScope, ForBreaker, ForSink};

/// The state of the gate when an attempt started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// The gate's `closings` at that time.
    closings: u64,
    pub(crate) is_retry: bool,
    is_probe: bool,
    /// The breaker was not closed, so a success closes it. Besides the probe, that is so for any row
    /// that an open breaker lets pass, such as a first attempt.
    is_trial: bool,
    /// Set if the attempt is one of the [`AddedTries`]: the end of the open period, until which its
    /// hook would otherwise have been held.
    pub(crate) held_until_ms: Option<u64>,
}

/// One shard's view of a sink's health.
#[derive(Default)]
pub(crate) struct Gate {
    pub(crate) health: Arc<SinkHealth>,
    /// These three are the shared state as of the last [`Gate::sync`]. `seen_reconnects` counts the
    /// outages whose end a test connection has found.
    seen: Streak,
    seen_pause_ms: u64,
    seen_reconnects: u64,
    /// Whether a `Retry-After` pause is in force.
    is_paused: bool,
    breaker: Breaker,
    /// Set during the first open period.
    added: Option<AddedTries>,
    /// Which rows the open breaker holds back. `None` while it is closed.
    scope: Option<BreakerScope>,
    /// This shard's rows whose failures the shared streak has counted, so that none counts twice.
    counted: Vec<RowId>,
    /// How often the breaker has closed or was reset.
    closings: u64,
    /// The value of `closings` after the last reset by an operator or a reload. The `Retry-After`
    /// of an earlier attempt is ignored, because the reset has ended the pause on purpose.
    reset_at: u64,
}

impl Gate {
    pub(crate) fn state(&self) -> BreakerState {
        self.breaker.state()
    }

    pub(crate) fn scope(&self) -> Option<BreakerScope> {
        self.scope
    }

    pub(crate) fn closings(&self) -> u64 {
        self.closings
    }

    /// The end of the `Retry-After` pause, if one is in force.
    pub(crate) fn paused_until_ms(&self) -> Option<u64> {
        self.is_paused.then_some(self.seen_pause_ms)
    }

    /// When [`Gate::sync`] must be called because a pause or an open period ends.
    pub(crate) fn wake_ms(&self) -> Option<u64> {
        match self.state() {
            BreakerState::Open { until_ms } if !self.is_paused => Some(until_ms),
            _ => self.paused_until_ms(),
        }
    }

    /// Whether another shard changed the shared state since the last [`Gate::sync`].
    pub(crate) fn is_outdated(&self) -> bool {
        self.health.streak() != self.seen
            || self.health.paused_until_ms() != self.seen_pause_ms
            || self.health.reconnects() != self.seen_reconnects
    }

    /// Catches up with the shared state and the time. `adds_tries` says whether the sink gets added
    /// tries. A new `epoch` of the streak means that some shard has ended it.
    pub(crate) fn sync(&mut self, policy: &BreakerPolicy, adds_tries: bool, now_ms: u64) {
        let streak = self.health.streak();
        if streak.epoch != self.seen.epoch {
            self.counted.clear();
            self.breaker = Breaker::new();
            self.added = None;
            self.closings += u64::from(self.scope.take().is_some());
        }
        if let (Phase::Open { since_ms, scope }, None) = (streak.phase, self.scope) {
            let at_once = BreakerPolicy {
                failures: 1,
                ..*policy
            };
            let until_ms = self.breaker.failure(&at_once, false, since_ms);
            // If first attempts pass the breaker, they show the end of an outage. Added tries would
            // then only repeat known bad hooks.
            let holds_first_attempts = scope != BreakerScope::Retries;
            self.added = until_ms
                .filter(|_| adds_tries && holds_first_attempts)
                .map(AddedTries::until);
            self.plan_added_try(since_ms);
            self.scope = Some(scope);
        }
        let reconnects = self.health.reconnects();
        if std::mem::replace(&mut self.seen_reconnects, reconnects) != reconnects {
            self.breaker.end_period();
            self.added = None;
        }
        self.seen = streak;
        self.seen_pause_ms = self.health.paused_until_ms();
        self.is_paused = self.seen_pause_ms > now_ms;
        self.breaker.tick(now_ms);
    }

    fn plan_added_try(&mut self, failed_ms: u64) {
        if let Some(added) = &mut self.added {
            self.breaker.open_until(added.next_ms(failed_ms));
        }
    }

    /// Starts over with `health`. The results of attempts in flight will be ignored.
    pub(crate) fn attach(&mut self, health: Arc<SinkHealth>) {
        let closings = self.closings + 1;
        *self = Gate {
            health,
            closings,
            reset_at: closings,
            ..Gate::default()
        };
    }

    /// Records the start of an attempt.
    pub(crate) fn start(&mut self, is_retry: bool, now_ms: u64) -> Ticket {
        self.added.take_if(|added| now_ms >= added.until_ms);
        let is_half_open = self.state() == BreakerState::HalfOpen;
        let held_until_ms = self
            .added
            .filter(|_| is_half_open)
            .map(|added| added.until_ms);
        if let Some(until_ms) = held_until_ms {
            // A try that hangs must not delay the probe at the end of the period.
            self.breaker.open_until(until_ms);
        }
        Ticket {
            held_until_ms,
            closings: self.closings,
            is_retry,
            is_probe: self.breaker.start(),
            is_trial: self.scope.is_some(),
        }
    }

    /// Whether the breaker was open at some time during the attempt.
    pub(crate) fn was_failing(&self, ticket: Ticket) -> bool {
        self.scope.is_some() || ticket.closings != self.closings
    }

    /// Whether the attempt is a retry that probes the sink sooner than `policy`, the node's
    /// settings, would. The breaker of an adopted sink does that, because it first opens for only a
    /// second.
    pub(crate) fn is_early_probe(&self, ticket: Ticket, policy: &BreakerPolicy) -> bool {
        ticket.is_probe && ticket.is_retry && self.breaker.period_ms() < policy.open_ms
    }

    /// Whether the current streak has counted a failure of this row.
    pub(crate) fn has_counted(&self, row: RowId) -> bool {
        self.counted.contains(&row)
    }

    /// Records the result of an attempt. Call [`Gate::sync`] before, so that the result meets the
    /// current shared state, and after, so that this gate follows what the result has changed.
    ///
    /// `may_open` is false while the consumer may be overloaded instead of down. The failure is then
    /// counted, but the breaker opens only at a later one.
    pub(crate) fn finish(
        &mut self,
        ticket: Ticket,
        row: RowId,
        result: ForSink,
        may_open: bool,
        policy: &BreakerPolicy,
        now_ms: u64,
    ) {
        if let Some(pause_ms) = result.pause_ms
            && ticket.closings >= self.reset_at
        {
            self.health.pause(now_ms + pause_ms);
        }
        if ticket.closings != self.closings {
            return;
        }
        if ticket.held_until_ms.is_some() {
            self.plan_added_try(now_ms);
        }
        let (scope, is_once_per_hook, is_retry) = match result.breaker {
            ForBreaker::Nothing => return self.breaker.forget(ticket.is_probe),
            ForBreaker::Success => return self.health.end_streak(ticket.is_trial),
            ForBreaker::Failure {
                scope,
                is_once_per_hook,
                counts_as_retry,
            } => (scope, is_once_per_hook, ticket.is_retry || counts_as_retry),
        };
        // A failure that no hook can cause, such as a refused connection, has the scope `All`, and
        // makes the breaker hold back every row.
        if ticket.is_trial {
            self.breaker.failure(policy, ticket.is_probe, now_ms);
            if scope == BreakerScope::All {
                self.scope = Some(BreakerScope::All);
            } else if ticket.is_probe {
                self.scope = Some(BreakerScope::Retries);
            }
        } else if self.scope.is_none() {
            let is_due = matches!(self.seen.phase, Phase::Closed { failures, .. } if failures >= policy.failures);
            let is_counted = is_once_per_hook && self.counted.contains(&row);
            if (is_due && !may_open) || (is_counted && !is_due) {
                return;
            }
            let limit = if may_open { policy.failures } else { u32::MAX };
            self.counted.push(row);
            self.health.count_failure(limit, scope, is_retry, now_ms);
        }
    }
}
