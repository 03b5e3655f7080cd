//! The *reconciler* decides which carried records of a shard to retry next. A retry is a republish to the intake
//! log, or a *local write* to the WAL. The `PendingSet` holds the records and their queues.
//!
//! At most one republish and one local write are in progress, each with its own backoff. The backoff doubles from
//! [`BACKOFF_MIN_US`] up to `intake.probe_ms` while attempts fail, and a success resets it. If the log throttles
//! the node, its requested delay is honoured. The breaker does not stop retries, because it refuses only new hooks,
//! and a confirmed retry closes it.
//!
//! It also marks records as *stuck* once they have been carried past their deadline. A *fleet claim* is the copy of
//! a hook's dedupe claim in Redis. It is freed when the hook is stuck, so that another node can accept the provider's
//! retry.
//!
//! Does no I/O. The task in `work.rs` calls it once per *turn* and carries out the decisions, on the shard's core.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ankusa_intake::{Class, PermanentAbout};
use ankusa_wal::{LogOffset, Seq};

use super::pending::{FailureCause, PendingSet, Refused};
use crate::claims::CarriedClaim;

/// The maximum number of records in one republish or one local write.
pub(crate) const BATCH_RECORDS_MAX: usize = 256;

/// The maximum number of records marked as stuck in one turn.
const STUCK_MAX: usize = 256;

/// The backoff after the first failure.
pub(crate) const BACKOFF_MIN_US: u64 = 100_000;

/// The minimum interval between log messages about stuck hooks with the same cause.
const LOG_INTERVAL_US: u64 = 60_000_000;

/// The wait before the next attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pause {
    until_us: u64,
    failures: u32,
}

impl Pause {
    fn fail(&mut self, now_us: u64, most_us: u64) {
        let backoff = ankusa_limits::Backoff {
            first_ms: BACKOFF_MIN_US / 1000,
            max_ms: most_us.max(BACKOFF_MIN_US) / 1000,
        };
        self.failures = self.failures.saturating_add(1);
        self.until_us = now_us + backoff.delay_ms(self.failures) * 1000;
    }

    fn wait(&mut self, now_us: u64, us: u64) {
        self.until_us = self.until_us.max(now_us + us);
    }
}

/// A republish in progress.
#[derive(Debug, Default)]
struct Batch {
    records: usize,
    /// The records that have no result yet.
    open: BTreeSet<Seq>,
    is_alone: bool,
    is_any_confirmed: bool,
    /// The batch has had a failure that no record caused. Later ones do not count for the breaker, or one failed
    /// batch would be enough to open it.
    is_failed: bool,
    throttled_us: Option<u64>,
}

/// The work for one turn of the reconciler task.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Actions {
    /// Records to republish in one call, with one attempt each.
    pub republish: Vec<Seq>,
    /// Records to write locally, in one group.
    pub complete_local: Vec<Seq>,
    /// Fleet claims to free: their records are stuck.
    pub release: Vec<CarriedClaim>,
    /// More work is due. Yield, then decide again.
    pub more: bool,
}

/// The consequences of a failed republish of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Failed {
    /// The failure counts for the breaker. At most one per batch does.
    pub counts: bool,
    /// The log denies this node access.
    pub is_denied: bool,
    /// How the record will be retried.
    pub refused: Refused,
}

/// Why a record is stuck. Log messages are rate-limited separately for each cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stuck {
    /// The log rejects the record permanently.
    Refused,
    /// The record keeps timing out while the log confirms others.
    Unanswered,
    /// The record is past the reconcile deadline.
    Late,
}

/// The reconciler of one shard.
#[derive(Debug, Default)]
pub(crate) struct Reconciler {
    batch: Option<Batch>,
    is_writing: bool,
    log_pause: Pause,
    /// How many times the batch size is halved. One record can make its whole batch fail, and
    /// smaller batches isolate it.
    halved: u32,
    local_pause: Pause,
    /// When a stuck hook was last logged, for each cause.
    logged_us: [Option<u64>; 3],
}

impl Reconciler {
    /// Returns the actions due at `now_us`, and marks their records as in progress.
    pub(crate) fn decide(
        &mut self,
        set: &mut PendingSet,
        now_us: u64,
        deadline_us: u64,
        bytes_max: usize,
    ) -> Actions {
        let (release, more) = set.expire(now_us, deadline_us, STUCK_MAX);
        let mut actions = Actions {
            release,
            more,
            ..Actions::default()
        };
        if !self.is_writing && now_us >= self.local_pause.until_us {
            actions.complete_local = set.take_local(BATCH_RECORDS_MAX, bytes_max);
            self.is_writing = !actions.complete_local.is_empty();
        }
        if self.batch.is_none() && now_us >= self.log_pause.until_us {
            let records_max = (BATCH_RECORDS_MAX >> self.halved).max(1);
            let (seqs, is_alone) = set.take_log(now_us, records_max, bytes_max);
            if !seqs.is_empty() {
                self.batch = Some(Batch {
                    records: seqs.len(),
                    open: seqs.iter().copied().collect(),
                    is_alone: is_alone || seqs.len() == 1,
                    ..Batch::default()
                });
            }
            actions.republish = seqs;
        }
        actions
    }

    /// Whether the republish in progress is waiting for the result of `seq`.
    pub(crate) fn is_republishing(&self, seq: Seq) -> bool {
        self.batch.as_ref().is_some_and(|b| b.open.contains(&seq))
    }

    /// The republish of `seq` was confirmed.
    pub(crate) fn confirmed(&mut self, seq: Seq, now_us: u64, pause_max_us: u64) {
        if let Some(batch) = &mut self.batch {
            batch.is_any_confirmed = true;
            batch.open.remove(&seq);
        }
        self.end_batch(now_us, pause_max_us);
    }

    /// Handles a failed republish of `seq`. `head` is the known end of the log, which shows whether other records
    /// are being confirmed.
    pub(crate) fn failed(
        &mut self,
        set: &mut PendingSet,
        seq: Seq,
        (class, head): (Class, Option<LogOffset>),
        now_us: u64,
        pause_max_us: u64,
    ) -> Failed {
        let Some(batch) = &mut self.batch else {
            return Failed {
                counts: false,
                is_denied: false,
                refused: Refused::No,
            };
        };
        batch.open.remove(&seq);
        let cause = match class {
            Class::Permanent(PermanentAbout::Record) => FailureCause::Record,
            Class::Unavailable => FailureCause::Unknown(head),
            _ => FailureCause::Log,
        };
        let is_own = cause == FailureCause::Record;
        let is_changed = !is_own && !std::mem::replace(&mut batch.is_failed, true);
        // A *doubtful* record has failed so often in a batch of its own that it may be the cause, and not the log.
        let counts = is_changed && !set.is_doubtful(seq);
        if let Class::Throttled { retry_after_ms } = class {
            let us = retry_after_ms.map_or(BACKOFF_MIN_US, |ms| u64::from(ms) * 1000);
            batch.throttled_us = Some(batch.throttled_us.map_or(us, |had| had.max(us)));
        }
        let refused = set.failed(seq, cause, batch.is_alone, now_us);
        self.end_batch(now_us, pause_max_us);
        Failed {
            counts,
            is_denied: class == Class::Permanent(PermanentAbout::Access),
            refused,
        }
    }

    fn end_batch(&mut self, now_us: u64, pause_max_us: u64) {
        let Some(batch) = self.batch.take_if(|batch| batch.open.is_empty()) else {
            return;
        };
        if batch.is_any_confirmed {
            self.log_pause = Pause::default();
            self.halved = self.halved.saturating_sub(1);
        } else if batch.is_failed {
            self.log_pause.fail(now_us, pause_max_us);
            if batch.records > 1 {
                let half = batch.records / 2;
                self.halved = (BATCH_RECORDS_MAX / half).ilog2();
            }
        }
        if let Some(us) = batch.throttled_us {
            self.log_pause.wait(now_us, us);
        }
    }

    /// Handles the end of the local write, and backs off if it failed.
    pub(crate) fn wrote(&mut self, is_durable: bool, now_us: u64, pause_max_us: u64) {
        self.is_writing = false;
        match is_durable {
            true => self.local_pause = Pause::default(),
            false => self.local_pause.fail(now_us, pause_max_us),
        }
    }

    /// Whether a log message about this cause is due. If so, starts the next interval.
    pub(crate) fn is_warning_due(&mut self, why: Stuck, now_us: u64) -> bool {
        let logged_us = &mut self.logged_us[why as usize];
        let is_due = logged_us.is_none_or(|at| now_us - at >= LOG_INTERVAL_US);
        if is_due {
            *logged_us = Some(now_us);
        }
        is_due
    }
}
