//! The rate of a job, and the rule by which it pauses itself.
//!
//! A job with a fixed rate gets a *budget* of deliveries in each *tick* of 100 ms. A job with [`RATE_AUTO`] follows the
//! speed of its sinks. If a job has parts in several shards, they send in common *rounds*, and the rate decides when
//! the next round begins and how large it is. A *row* is one delivery.
//!
//! This file does no I/O and reads no clock. The job's task calls it on the shard's core.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ankusa_routing::order::Round;
use ankusa_wal::format::filter_mark;
use ankusa_wal::state::RowState;
use ankusa_wal::{Seq, SinkNo, State};

/// How often a job gets a new budget.
pub(super) const TICK: Duration = Duration::from_millis(100);
const TICKS_PER_SECOND: u64 = 10;
/// How many recently moved rows are monitored for new failures.
const WATCHED_MAX: usize = 256;
/// The minimum number of monitored rows that must be dead again before a job pauses itself.
const DIED_MIN: usize = 10;

/// The value of `per_second` that means no fixed rate: the job follows the speed of its sinks.
pub const RATE_AUTO: u16 = u16::MAX;
/// How often a job with [`RATE_AUTO`] checks the queues of its sinks.
pub(super) const AUTO_TICK: Duration = Duration::from_millis(5);
/// The limit on a job's wait for one delivery, which may never succeed.
pub(super) const ROW_WAIT_US: u64 = 30_000_000;

/// The pace of a job with [`RATE_AUTO`]. It adds rows only when its sinks have none waiting, and about
/// as many as they take in 100 ms, so a new hook waits behind no more than those.
#[derive(Default)]
pub(super) struct AutoPace {
    rows: usize,
}

impl AutoPace {
    /// Returns the number of rows for the next step. The sinks needed `waited_us` to take the rows of the last step.
    /// The number at most halves or doubles from one step to the next.
    pub(super) fn take(&mut self, waited_us: u64, rows_max: usize) -> usize {
        let fitting = self.rows as u64 * 100_000 / waited_us.max(1);
        self.rows = (fitting as usize)
            .clamp(self.rows / 2, 2 * self.rows)
            .clamp(1, rows_max);
        self.rows
    }
}

/// When the round after `last` may begin.
pub(super) fn next_round_ms(last: Round, per_second: u16) -> u64 {
    match per_second {
        RATE_AUTO => last.began_ms,
        _ => last.began_ms + last.hooks as u64 * 1000 / u64::from(per_second.max(1)),
    }
}

/// The most hooks that one round can have. With a fixed rate, this is the budget of one tick. With `RATE_AUTO`, it is
/// `STEP_HOOKS_MAX`.
pub(super) fn round_hooks_max(per_second: u16) -> usize {
    (usize::from(per_second) / TICKS_PER_SECOND as usize).clamp(1, super::STEP_HOOKS_MAX)
}

/// The number of hooks in the round after `last`, or `None` if that round is not due yet.
pub(super) fn next_round(last: Round, per_second: u16, now_ms: u64) -> Option<usize> {
    let hooks_max = round_hooks_max(per_second);
    if per_second == RATE_AUTO {
        let waited_us = now_ms.saturating_sub(last.began_ms) * 1000;
        return Some(AutoPace { rows: last.planned }.take(waited_us, hooks_max));
    }
    (now_ms >= next_round_ms(last, per_second)).then_some(hooks_max)
}

/// One shard's share of a node-wide rate. Fractions of a row carry over to the next tick.
#[derive(Default)]
pub(super) struct Pace {
    /// The remainder, in units of `1 / (TICKS_PER_SECOND * shards)` rows.
    credit: u64,
    /// Rows that were moved beyond the budget, because all events of a split request are moved in one step.
    debt: usize,
}

impl Pace {
    /// Returns the number of dead letters that may be moved in this tick.
    pub(super) fn take(&mut self, per_second: u16, shards: u64) -> usize {
        let letter = TICKS_PER_SECOND * shards;
        self.credit += u64::from(per_second);
        let whole = (self.credit / letter) as usize;
        self.credit %= letter;
        let repaid = whole.min(self.debt);
        self.debt -= repaid;
        whole - repaid
    }

    pub(super) fn overdraw(&mut self, rows: usize) {
        self.debt += rows;
    }
}

/// The deliveries that a job has moved most recently.
#[derive(Default)]
pub(super) struct Watched {
    rows: VecDeque<(Seq, SinkNo)>,
    /// For each sink, an upper bound on the job's deliveries that wait in its queue.
    queued: BTreeMap<SinkNo, usize>,
}

impl Watched {
    pub(super) fn add(&mut self, seq: Seq, sink: SinkNo) {
        if self.rows.len() == WATCHED_MAX {
            self.rows.pop_front();
        }
        self.rows.push_back((seq, sink));
        *self.queued.entry(sink).or_default() += 1;
    }

    /// Notes how many deliveries wait at each sink. No more than those can be the job's.
    pub(super) fn note_queues(&mut self, waiting: impl Fn(SinkNo) -> usize) {
        self.queued.retain(|sink, queued| {
            *queued = waiting(*sink).min(*queued);
            *queued > 0
        });
    }

    /// An upper bound on the job's deliveries that wait at `sink`.
    pub(super) fn queued(&self, sink: SinkNo) -> usize {
        self.queued.get(&sink).copied().unwrap_or(0)
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = (Seq, SinkNo)> {
        self.rows.iter().rev().copied()
    }

    /// The newest delivery to each sink.
    pub(super) fn newest(&self) -> BTreeMap<SinkNo, Seq> {
        let mut newest = BTreeMap::new();
        newest.extend(self.rows.iter().map(|(seq, sink)| (*sink, *seq)));
        newest
    }

    /// Whether most of the watched deliveries that have ended are dead letters, and at least `DIED_MIN` are.
    pub(super) fn keeps_dying(&self, state: &State) -> bool {
        let (mut died, mut ended) = (0, 0);
        for (seq, sink) in &self.rows {
            match state.row_of(*seq, *sink).map(|row| state.row(row).state) {
                Some(RowState::Due { .. }) => {}
                // A filter has held it back, which says nothing about the consumer.
                Some(RowState::Failed { reason, .. }) if reason == filter_mark::DEAD_REASON => {}
                Some(RowState::Failed { .. }) => (died, ended) = (died + 1, ended + 1),
                _ => ended += 1,
            }
        }
        died >= DIED_MIN && died * 2 > ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_backlog_of_other_hooks_is_not_taken_for_that_of_the_job() {
        let (mut watched, sink) = (Watched::default(), SinkNo(1));
        (0..1000).for_each(|seq| watched.add(Seq(seq), sink));
        for (waiting, own) in [(5000, 1000), (3, 3), (5000, 3)] {
            watched.note_queues(|_| waiting);
            assert_eq!(watched.queued(sink), own);
        }
    }

    /// Regression test: with one row per shard and tick as a minimum, a rate of 1 per second became 160.
    #[test]
    fn all_shards_together_keep_the_pace() {
        for (per_second, shards) in [(1, 16), (5, 2), (200, 16), (200, 64), (1_000, 1)] {
            let mut pace = Pace::default();
            let ticks = 100 * TICKS_PER_SECOND;
            let moved: usize = (0..ticks).map(|_| pace.take(per_second, shards)).sum();
            let asked = 100 * u64::from(per_second) / shards;
            assert_eq!(moved as u64, asked, "{per_second}/s over {shards} shards");
        }
    }
}
