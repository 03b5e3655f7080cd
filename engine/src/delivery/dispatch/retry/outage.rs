//! Decides which rows need not wait for their next retry, because their sink is back. Pure.
//!
//! A handler gets no request that is not a hook, so only two things show the end of an outage:
//!
//! - A connection succeeds after one was refused.
//! - An adopted handler accepts a hook after several have failed in a row. A single one may be at fault itself.

use std::collections::{BTreeMap, BTreeSet};

use ankusa_wal::state::RowId;

use super::verdict::Persistence;
use crate::delivery::dispatch::health::failures::{Run, SharedRun};
use crate::delivery::dispatch::outcome::{Cause, Outcome};

/// The limit of each set of rows. Further rows keep their delay.
const ROWS_MAX: usize = 4096;
/// A hook that crashes its handler causes an outage and a recovery with each attempt.
const EARLY_FAILURES_MAX: u8 = 3;

/// Whether a handler that is down can cause this. A rejection and `Retry-After` have their own delays.
pub(crate) fn may_be_outage(outcome: Outcome) -> bool {
    let is_unavailable = matches!(
        outcome.failure(),
        Some(
            Cause::Status(500..600)
                | Cause::Connect
                | Cause::Resolve
                | Cause::Tls
                | Cause::Protocol
                | Cause::Timeout
        )
    );
    is_unavailable && outcome.requested_pause_ms().unwrap_or(0) == 0
}

/// Whether the handler's code has run and failed.
pub(crate) fn is_handler_error(outcome: Outcome) -> bool {
    outcome.failure() == Some(Cause::Status(500))
}

/// Whether bringing this attempt forward would shorten the hook's retries noticeably.
pub(crate) fn is_scarce(attempt: u32, attempts_max: u32) -> bool {
    2 * attempt >= attempts_max
}

#[derive(Default)]
struct EarlyRetries {
    failures: u8,
    is_pending: bool,
}

/// The state of one sink on one shard.
#[derive(Default)]
pub(crate) struct Outage {
    pub(crate) has_task: bool,
    /// The rows whose connection was refused. `None` if no probe is needed.
    unconnected: Option<BTreeSet<RowId>>,
    /// The rows that have failed in `run`, and whether their last attempt allows an early retry.
    failed: BTreeMap<RowId, bool>,
    run: Run,
    /// The rows whose outage is over, until the scheduler takes them.
    pub(crate) recovered: BTreeSet<RowId>,
    early: BTreeMap<RowId, EarlyRetries>,
    /// The rows that only `outage_ms` keeps from becoming dead letters.
    pub(crate) suspended: BTreeSet<RowId>,
}

impl Outage {
    pub(crate) fn needs_task(&self) -> bool {
        self.needs_probe() || !self.failed.is_empty() || !self.suspended.is_empty()
    }

    pub(crate) fn needs_probe(&self) -> bool {
        self.unconnected.is_some()
    }

    pub(crate) fn suspend(&mut self, row: RowId) {
        if self.suspended.len() < ROWS_MAX {
            self.suspended.insert(row);
        }
    }

    /// Withdraws the early retry that the row's last failure has allowed.
    pub(crate) fn keep_delay(&mut self, row: RowId) {
        self.failed
            .entry(row)
            .and_modify(|allows_early| *allows_early = false);
    }

    pub(crate) fn is_early(&self, row: RowId) -> bool {
        self.early.get(&row).is_some_and(|early| early.is_pending)
    }

    /// Returns whether the row may be retried early, and records that.
    pub(crate) fn allow_early(&mut self, row: RowId) -> bool {
        if self.early.len() >= ROWS_MAX && !self.early.contains_key(&row) {
            return false;
        }
        let early = self.early.entry(row).or_default();
        early.is_pending = early.failures < EARLY_FAILURES_MAX;
        early.is_pending
    }

    /// Forgets the early retries of the rows that were finished without an attempt.
    pub(crate) fn prune(&mut self, is_due: impl Fn(RowId) -> bool) {
        self.early.retain(|row, _| is_due(*row));
    }

    /// Stops looking for the end of an outage if neither a row nor the breaker waits for it.
    pub(crate) fn end_if_idle(&mut self, is_breaker_open: bool, is_due: impl Fn(RowId) -> bool) {
        self.unconnected
            .take_if(|rows| !is_breaker_open && !rows.iter().copied().any(&is_due));
        if !self.failed.keys().copied().any(&is_due) {
            self.failed.clear();
        }
    }

    pub(crate) fn note_attempt(
        &mut self,
        row: RowId,
        outcome: Outcome,
        is_retried: bool,
        sink: &Persistence,
        shared: &SharedRun,
    ) {
        if outcome == Outcome::Delivered {
            shared.end();
        }
        self.follow(shared);
        self.recovered.remove(&row);
        if sink.is_probed && outcome == Outcome::retry(Cause::Connect) {
            let rows = self.unconnected.get_or_insert_default();
            if rows.len() < ROWS_MAX {
                rows.insert(row);
            }
        } else if let Some(rows) = &mut self.unconnected {
            rows.remove(&row);
        }
        if sink.recovers_early() && outcome != Outcome::Delivered {
            self.note_failure(row, outcome, shared);
        }
        if !is_retried {
            self.early.remove(&row);
            self.failed.remove(&row);
            self.suspended.remove(&row);
        } else if let Some(early) = self.early.get_mut(&row)
            && std::mem::take(&mut early.is_pending)
        {
            let was_sent = outcome.failure().is_some_and(Cause::may_depend_on_hook);
            early.failures = match is_handler_error(outcome) {
                true => EARLY_FAILURES_MAX,
                false => early.failures + u8::from(was_sent),
            };
        }
    }

    fn note_failure(&mut self, row: RowId, outcome: Outcome, shared: &SharedRun) {
        // After a timeout, the node's or a proxy's, the handler may still be processing the hook.
        let is_timeout = matches!(
            outcome.failure(),
            Some(Cause::Timeout | Cause::Status(504 | 524))
        );
        let allows_early = may_be_outage(outcome) && !is_timeout;
        if let Some(known) = self.failed.get_mut(&row) {
            *known = allows_early;
        } else if may_be_outage(outcome) && self.failed.len() < ROWS_MAX {
            self.enter(shared.add_hook());
            self.failed.insert(row, allows_early);
        }
    }

    /// Catches up with the successes of all shards.
    pub(crate) fn follow(&mut self, shared: &SharedRun) {
        if !self.failed.is_empty() {
            self.enter(shared.current());
        }
    }

    fn enter(&mut self, run: Run) {
        let before = std::mem::replace(&mut self.run, run);
        if run.outages_before != before.outages_before {
            let allowed = self
                .failed
                .iter()
                .filter(|(_, allows_early)| **allows_early);
            self.recovered.extend(allowed.map(|(row, _)| *row));
        }
        if run.number != before.number {
            self.failed.clear();
        }
    }

    /// Records that a probe has connected.
    pub(crate) fn note_connection(&mut self) {
        self.recovered
            .extend(self.unconnected.take().into_iter().flatten());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is a hook's letter and its result. Hooks `a` and `c` are on one shard, and `b` and `d` on another.
    /// Returns the hooks that are retried early.
    fn early_retries(history: &str, sink: &Persistence) -> String {
        let shared = SharedRun::default();
        let mut shards = [Outage::default(), Outage::default()];
        let mut retried = String::new();
        for step in history.split_whitespace() {
            let hook = step.as_bytes()[0];
            let outcome = match &step[1..] {
                "200" => Outcome::Delivered,
                "-late" => Outcome::retry(Cause::Timeout),
                "-pause" => Outcome::Retry {
                    cause: Cause::Status(503),
                    retry_after_ms: Some(1_000),
                },
                status => Outcome::retry(Cause::Status(status.parse().expect("a status"))),
            };
            let is_retried = outcome != Outcome::Delivered;
            shards[usize::from(hook - b'a') % 2].note_attempt(
                RowId(hook.into()),
                outcome,
                is_retried,
                sink,
                &shared,
            );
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
        let plain = Persistence {
            is_probed: true,
            ..Persistence::default()
        };
        let mut adopted = plain;
        adopted.handler.is_adopted = true;
        let with_breaker_times = Persistence {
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
            (&"a502 b502 c200 ".repeat(10), "ababab"),
            (&"a500 b500 c200 ".repeat(10), "ab"),
        ] {
            assert_eq!(early_retries(history, &adopted), expected, "{history}");
            for other in [plain, with_breaker_times] {
                assert_eq!(early_retries(history, &other), "", "{history}");
            }
        }
    }
}
