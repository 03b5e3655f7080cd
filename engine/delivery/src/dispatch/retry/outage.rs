//! Decides which failed rows need not wait for their next retry, because their sink is back.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! The node sends a handler no health checks, because many handlers would run their code for them.
//! Only two signs therefore show the end of an outage:
//!
//! - A *probe*, which is a connection without a request, succeeds after one has failed.
//! - An adopted handler accepts a hook after a *run* of at least two failed hooks. A single failed
//!   hook may be at fault itself.
//!
//! A row that is retried because of such a sign has an *early retry*. That normally uses none of its
//! attempts. `breaker_open_ms` is the time for which a breaker first opens, 30 seconds by default.
//!
//! The kind of failure decides whether the end of a run releases a row (`Early`). `Retried`, as for
//! 503, always does. `Once`, as for 500, does until an early retry has failed among successes.
//! `Others`, as for a timeout, counts toward the run but keeps its own delay, because the handler
//! may still be processing the hook. `Never`, as for a 4xx, is no sign of an outage.
//!
//! Invariant: a hook that crashes its handler gets only a few early retries. Otherwise this would
//! never end:
//!
//! 1. The hook crashes the handler, and other hooks fail too.
//! 2. The handler restarts, and accepts a hook. That looks like the end of an outage.
//! 3. The hook is retried at once, and crashes the handler again.
//!
//! Each lane has one [`Outage`], which does no I/O and reads no clock.
//!
//! Each shard has its own state, and uses it only on its core.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_wal::state::RowId;

use super::verdict::RetryOptions;
use crate::dispatch::health::failures::{Run, SharedFailures};
use crate::dispatch::outcome::{Blame, Early, FailedAttempt, Probe};

/// The limit of each table of rows. Further rows keep their delay.
const ROWS_MAX: usize = 4096;
/// A row gets no further early retry after this many have failed.
const EARLY_FAILURES_MAX: u8 = 3;

/// The signs for which a failed row waits.
#[derive(Default, PartialEq, Eq)]
struct Waiting {
    /// A successful probe *releases* the row, that is, ends its delay.
    for_connection: bool,
    /// Set if the row has failed in the current run. The value says whether the end of the run
    /// releases it.
    in_run: Option<bool>,
    /// The row has used all its attempts, and is no dead letter only because every attempt to the sink
    /// has failed, for less than its setting `outage_ms`. Any success makes it due.
    is_suspended: bool,
}

/// The early retries of a row. Unlike [`Waiting`], this record outlasts an outage, and ends with
/// the row.
#[derive(Default)]
struct EarlyRetries {
    /// How many of them have failed.
    failures: u8,
    /// The row has been released, so its next attempt is early.
    is_pending: bool,
    /// An early attempt has failed, although another hook had succeeded since the attempt before it.
    /// The hook is then probably at fault, and has been sent once more than `max_attempts` allows.
    has_extra_run: bool,
    /// The row has failed when nothing had succeeded for `breaker_open_ms`. It may then be sent more than
    /// once beyond `max_attempts`, because its delay is long, and a handler can fail again while it is
    /// starting.
    has_seen_outage: bool,
}

impl EarlyRetries {
    /// Whether the row has had the one attempt beyond `max_attempts` that a hook gets if it may be at
    /// fault.
    fn is_spent(&self) -> bool {
        self.has_extra_run && !self.has_seen_outage
    }
}

/// The state of the sink when an attempt has failed.
pub(crate) struct Timing {
    /// The attempt was the breaker's test of the sink, and came sooner than `breaker_open_ms` after
    /// the opening.
    pub(crate) is_early_probe: bool,
    /// Nothing has succeeded for `breaker_open_ms`.
    pub(crate) is_long_outage: bool,
}

/// The state of one sink on one shard.
#[derive(Default)]
pub(crate) struct Outage {
    /// Whether the dispatcher runs a task that watches this outage.
    pub(crate) has_task: bool,
    /// How the sink is being probed. With `Yes`, connections are known to fail, so the next
    /// successful probe ends the outage. With `Twice`, a probe must fail first.
    pub(crate) probe: Probe,
    /// The run to which `waiting` refers. Another shard may have ended it since.
    run: Run,
    waiting: BTreeMap<RowId, Waiting>,
    early: BTreeMap<RowId, EarlyRetries>,
    /// The rows whose outage is over. The dispatcher takes them at once, and makes them due.
    pub(crate) recovered: BTreeSet<RowId>,
}

impl Outage {
    pub(crate) fn needs_task(&self) -> bool {
        self.probe != Probe::No || !self.waiting.is_empty()
    }

    /// The row's entry in `waiting`, which is added if necessary. `None` if that table is full.
    fn record(&mut self, row: RowId) -> Option<&mut Waiting> {
        (self.waiting.len() < ROWS_MAX || self.waiting.contains_key(&row))
            .then(|| self.waiting.entry(row).or_default())
    }

    /// Changes every record, and drops those that wait for nothing.
    fn change_all(
        waiting: &mut BTreeMap<RowId, Waiting>,
        mut change: impl FnMut(RowId, &mut Waiting),
    ) {
        waiting.retain(|row, wait| {
            change(*row, wait);
            *wait != Waiting::default()
        });
    }

    /// Notes that the row has used all its attempts, and is kept only because of the outage.
    pub(crate) fn suspend(&mut self, row: RowId) {
        if let Some(wait) = self.record(row) {
            wait.is_suspended = true;
        }
    }

    pub(crate) fn take_suspended(&mut self) -> Vec<RowId> {
        let mut rows = Vec::new();
        Self::change_all(&mut self.waiting, |row, wait| {
            rows.extend(std::mem::take(&mut wait.is_suspended).then_some(row));
        });
        rows
    }

    /// Keeps the end of the current run from releasing the row.
    pub(crate) fn keep_delay(&mut self, row: RowId) {
        if let Some(wait) = self.waiting.get_mut(&row) {
            wait.in_run = wait.in_run.map(|_| false);
        }
    }

    /// The row's entry in `early`, which is added if necessary. `None` if that table is full.
    fn early_retries(&mut self, row: RowId) -> Option<&mut EarlyRetries> {
        (self.early.len() < ROWS_MAX || self.early.contains_key(&row))
            .then(|| self.early.entry(row).or_default())
    }

    /// Returns whether the failed attempt counts as early, and records that. Call it before [`Outage::note_failure`].
    pub(crate) fn note_timing(
        &mut self,
        row: RowId,
        failure: FailedAttempt,
        timing: Timing,
        shared: &SharedFailures,
    ) -> bool {
        let is_released = self.early.get(&row).is_some_and(|early| early.is_pending);
        let sees_outage = timing.is_long_outage && failure.early() != Early::Never;
        if !is_released && !timing.is_early_probe && !sees_outage {
            return false;
        }
        self.follow(shared);
        let follows_success = self
            .waiting
            .get(&row)
            .is_none_or(|wait| wait.in_run.is_none());
        let is_extra = follows_success
            && matches!(failure.early(), Early::Once | Early::Others)
            && !failure.may_be_overload();
        let Some(early) = self.early_retries(row) else {
            return timing.is_early_probe;
        };
        early.has_seen_outage |= sees_outage;
        let is_early = is_released || (timing.is_early_probe && !(is_extra && early.is_spent()));
        early.has_extra_run |= is_early && is_extra;
        is_early
    }

    /// Returns whether the row may be retried early, and records that.
    pub(crate) fn allow_early(&mut self, row: RowId) -> bool {
        self.early_retries(row).is_some_and(|early| {
            early.is_pending = early.failures < EARLY_FAILURES_MAX;
            early.is_pending
        })
    }

    /// Forgets the early retries of the rows that were finished without an attempt.
    pub(crate) fn prune(&mut self, is_due: impl Fn(RowId) -> bool) {
        self.early.retain(|row, _| is_due(*row));
    }

    /// Stops looking for the end of an outage if neither a row nor the breaker waits for it.
    pub(crate) fn end_if_idle(&mut self, is_breaker_open: bool, is_due: impl Fn(RowId) -> bool) {
        let has_due = |waits: fn(&Waiting) -> bool| {
            (self.waiting.iter()).any(|(row, wait)| waits(wait) && is_due(*row))
        };
        let keeps_run = has_due(|wait| wait.in_run.is_some());
        if !is_breaker_open && !has_due(|wait| wait.for_connection) {
            self.probe = Probe::No;
        }
        Self::change_all(&mut self.waiting, |_, wait| {
            wait.for_connection &= self.probe != Probe::No;
            wait.in_run.take_if(|_| !keeps_run);
        });
    }

    #[inline]
    pub(crate) fn note_success(&mut self, row: RowId, shared: &SharedFailures) {
        shared.end_run();
        if !self.waiting.is_empty() || !self.early.is_empty() {
            self.forget(row);
            self.follow(shared);
        }
    }

    /// Forgets a row that is not retried.
    pub(crate) fn forget(&mut self, row: RowId) {
        self.waiting.remove(&row);
        self.early.remove(&row);
    }

    /// Notes the signs for which a row waits after this failure.
    pub(crate) fn note_failure(
        &mut self,
        row: RowId,
        failure: FailedAttempt,
        sink: &RetryOptions,
        shared: &SharedFailures,
    ) {
        self.follow(shared);
        let probe = sink.probe(failure.meaning.probe);
        self.probe = self.probe.max(probe);
        let was_in_run = self.record(row).map(|wait| wait.in_run.is_some());
        let joins_run =
            was_in_run == Some(false) && sink.recovers_early() && failure.early() != Early::Never;
        if joins_run {
            self.enter(shared.add_to_run());
        }
        self.recovered.remove(&row);
        let is_released_by_success = match failure.early() {
            Early::Retried => true,
            Early::Once => !self.early.get(&row).is_some_and(EarlyRetries::is_spent),
            Early::Never | Early::Others => false,
        };
        if let Some(wait) = self.record(row) {
            wait.for_connection = probe != Probe::No;
            if joins_run || wait.in_run.is_some() {
                wait.in_run = Some(is_released_by_success);
            }
            if *wait == Waiting::default() {
                self.waiting.remove(&row);
            }
        }
        if let Some(early) = self.early.get_mut(&row)
            && std::mem::take(&mut early.is_pending)
        {
            // After a 500, the hook is probably at fault, and gets no further early retry. Other
            // failures count only if the consumer may have seen the hook.
            early.failures = match failure.meaning.blame {
                Blame::Error => EARLY_FAILURES_MAX,
                _ => early.failures + u8::from(failure.meaning.was_seen),
            };
        }
    }

    /// Takes over the node's current run, which a success on any shard can have ended.
    pub(crate) fn follow(&mut self, shared: &SharedFailures) {
        if !self.waiting.is_empty() {
            self.enter(shared.current().run);
        }
    }

    /// Makes `run` the current one. If the previous run has ended and was an outage, its rows are
    /// released.
    fn enter(&mut self, run: Run) {
        let before = std::mem::replace(&mut self.run, run);
        if run.number != before.number {
            let was_outage = run.outages_before != before.outages_before;
            Self::change_all(&mut self.waiting, |row, wait| {
                if wait.in_run.take() == Some(true) && was_outage {
                    self.recovered.insert(row);
                }
            });
        }
    }

    /// Records the result of a probe. Returns whether it shows the end of an outage.
    pub(crate) fn note_probe(&mut self, has_connected: bool) -> bool {
        if !has_connected {
            self.probe = Probe::Yes;
            return false;
        }
        let has_ended = std::mem::take(&mut self.probe) == Probe::Yes;
        Self::change_all(&mut self.waiting, |row, wait| {
            if std::mem::take(&mut wait.for_connection) && has_ended {
                self.recovered.insert(row);
            }
        });
        has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::outcome::{AttemptCause, AttemptOutcome, Attempted};

    /// Each step is a hook's letter and its result. Hooks `a` and `c` are on one shard, and `b` and `d` on another.
    /// Returns the hooks that are retried early.
    fn early_retries(history: &str, sink: &RetryOptions) -> String {
        let shared = SharedFailures::default();
        let mut shards = [Outage::default(), Outage::default()];
        let mut retried = String::new();
        for step in history.split_whitespace() {
            let hook = step.as_bytes()[0];
            let outcome = match &step[1..] {
                "200" => AttemptOutcome::Delivered,
                "-long" => AttemptOutcome::retry(AttemptCause::Status(502)),
                "-late" => AttemptOutcome::retry(AttemptCause::Timeout),
                "-pause" => AttemptOutcome::Retry {
                    cause: AttemptCause::Status(503),
                    retry_after_ms: Some(1_000),
                },
                status => {
                    AttemptOutcome::retry(AttemptCause::Status(status.parse().expect("a status")))
                }
            };
            let shard = &mut shards[usize::from(hook - b'a') % 2];
            match Attempted::of(outcome).failure() {
                Some(failure) => {
                    let timing = Timing {
                        is_early_probe: false,
                        is_long_outage: step.ends_with("-long"),
                    };
                    shard.note_timing(RowId(hook.into()), failure, timing, &shared);
                    shard.note_failure(RowId(hook.into()), failure, sink, &shared);
                }
                None => shard.note_success(RowId(hook.into()), &shared),
            }
            for shard in &mut shards {
                shard.follow(&shared);
                let rows = std::mem::take(&mut shard.recovered).into_iter();
                retried.extend(
                    rows.filter(|row| shard.allow_early(*row))
                        .map(|row| char::from(row.0 as u8)),
                );
            }
        }
        assert!(!shards.iter().any(Outage::needs_task), "{history}");
        retried
    }

    #[test]
    fn a_success_releases_hooks_only_if_several_have_failed_in_a_row() {
        let plain = RetryOptions {
            is_probed: true,
            ..RetryOptions::default()
        };
        let mut adopted = plain;
        adopted.handler.is_adopted = true;
        let with_breaker_times = RetryOptions {
            is_probed: false,
            ..adopted
        };
        for (history, expected) in [
            ("a502 b500 c200", "ab"),
            ("a502 b502 a200", "b"),
            ("a500 a500 a500 c200", ""),
            ("a500 a-late a500 c200", ""),
            ("a500 c200 b500 d200", ""),
            ("a500 c200 b500 d500 c200", "bd"),
            ("a404 b400 c200", ""),
            ("a-pause b429 c200", ""),
            ("a-late b502 c200", "b"),
            ("a504 b524 c200", ""),
            ("a502 b502 a400 c200", "b"),
            (&"a502 b502 c200 ".repeat(10), "ab"),
            (&"a503 b503 c200 ".repeat(10), "ababab"),
            (&format!("a-long {}", "a502 b502 c200 ".repeat(10)), "abaa"),
            (&"a500 b500 c200 ".repeat(10), "ab"),
        ] {
            assert_eq!(early_retries(history, &adopted), expected, "{history}");
            for other in [plain, with_breaker_times] {
                assert_eq!(early_retries(history, &other), "", "{history}");
            }
        }
    }
}
