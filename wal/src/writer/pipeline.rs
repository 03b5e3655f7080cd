//! The state machine for groups in flight: it assigns LSNs, advances the durable LSN and decides each group's
//! outcome. It does no I/O and reads no clock.
//!
//! Invariants, asserted where the values change:
//! - The last assigned LSN, `applied`, is never below the durable LSN.
//! - The durable LSN advances in order, and only over groups whose write and sync both succeeded.
//! - The first failure freezes the durable LSN. A later success does not advance it.
//! - Each group *settles*, as durable or as fenced, exactly once and in LSN order.
//! - No LSN is assigned twice. Those of fenced groups are skipped.
//!
//! Each shard's writer has its own, and uses it only on the shard's core.

use std::collections::VecDeque;

use crate::ids::Lsn;
use crate::planted;
use crate::store::{Outcome, Settled};

/// A group in flight.
#[derive(Clone, Copy, Debug)]
struct GroupInFlight {
    lsn: Lsn,
    started_us: u64,
    /// The store submitted the group itself, as for a relocation or an empty frame, so its outcome is not
    /// reported to the caller.
    is_internal: bool,
    /// Whether the write and sync succeeded, or `None` while they are running.
    result: Option<bool>,
    /// A fence has already decided the group's outcome. It stays here until its I/O ends, because a new
    /// segment may start only then.
    is_settled: bool,
}

/// The effect of one completed group on the pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The durable LSN did not change.
    Waiting,
    /// The durable LSN advanced to this value.
    Durable(Lsn),
    /// This is the first failure. Every group above the durable LSN is fenced.
    Froze {
        /// The durable LSN, which is now frozen.
        durable: Lsn,
    },
}

/// The pipeline of one shard.
#[derive(Debug)]
pub(crate) struct Pipeline {
    flights: VecDeque<GroupInFlight>,
    settled: VecDeque<Settled>,
    inflight_max: usize,
    applied: Lsn,
    durable: Lsn,
    frozen: bool,
}

impl Pipeline {
    /// Creates the pipeline after an open. Everything up to `durable` is on disk. The LSNs above it up to
    /// `given` belong to groups that a fence or a crash has removed from the WAL, and are skipped.
    pub(crate) fn new(durable: Lsn, given: Lsn, inflight_max: usize) -> Pipeline {
        assert!(given >= durable, "an LSN would be given twice");
        Pipeline {
            flights: VecDeque::with_capacity(inflight_max + 1),
            settled: VecDeque::with_capacity(inflight_max + 1),
            inflight_max,
            applied: given,
            durable,
            frozen: false,
        }
    }

    pub(crate) fn applied(&self) -> Lsn {
        self.applied
    }

    /// The LSN of the newest group in the index: the newest unfenced group in flight, or else the durable LSN. It
    /// is below [`Pipeline::applied`] after LSNs were skipped.
    pub(crate) fn visible(&self) -> Lsn {
        let holds = self.flights.iter().rev().find(|f| !f.is_settled);
        holds.map_or(self.durable, |flight| flight.lsn)
    }

    pub(crate) fn durable(&self) -> Lsn {
        self.durable
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// The number of groups in flight, including fenced groups whose I/O has not ended.
    pub(crate) fn inflight(&self) -> usize {
        self.flights.len()
    }

    /// True when another group may start.
    pub(crate) fn has_room(&self) -> bool {
        !self.frozen && self.flights.len() < self.inflight_max
    }

    /// When the oldest group in flight was started.
    pub(crate) fn oldest_us(&self) -> Option<u64> {
        self.flights.front().map(|flight| flight.started_us)
    }

    /// Assigns the next LSN to a group that is about to be applied and written.
    pub(crate) fn submit(&mut self, now_us: u64, is_internal: bool) -> Lsn {
        assert!(
            self.has_room(),
            "a group submitted without room in the pipeline"
        );
        let lsn = self.applied.next();
        self.applied = lsn;
        self.flights.push_back(GroupInFlight {
            lsn,
            started_us: now_us,
            is_internal,
            result: None,
            is_settled: false,
        });
        lsn
    }

    /// Records whether a group's write and sync succeeded. Called once per group, in any order.
    pub(crate) fn complete(&mut self, lsn: Lsn, ok: bool) -> Step {
        let Some(flight) = self.flights.iter_mut().find(|flight| flight.lsn == lsn) else {
            return Step::Waiting;
        };
        assert!(flight.result.is_none(), "the I/O of LSN {lsn} ended twice");
        flight.result = Some(ok);
        if self.frozen {
            self.drop_finished();
            return Step::Waiting;
        }
        if !ok {
            return self.freeze();
        }
        let before = self.durable;
        while let Some(flight) = self.flights.front().copied() {
            if flight.result != Some(true) {
                break;
            }
            self.flights.pop_front();
            assert!(flight.lsn > self.durable, "durable mark moves backwards");
            self.durable = flight.lsn;
            self.settle(flight, Outcome::Durable);
        }
        assert!(self.durable <= self.applied);
        if self.durable > before {
            Step::Durable(self.durable)
        } else {
            Step::Waiting
        }
    }

    fn freeze(&mut self) -> Step {
        self.frozen = true;
        for at in 0..self.flights.len() {
            let flight = self.flights[at];
            assert!(flight.lsn > self.durable, "a durable group still in flight");
            self.settle(flight, Outcome::Fenced);
            self.flights[at].is_settled = true;
        }
        self.drop_finished();
        Step::Froze {
            durable: self.durable,
        }
    }

    fn drop_finished(&mut self) {
        self.flights.retain(|flight| flight.result.is_none());
    }

    fn settle(&mut self, flight: GroupInFlight, outcome: Outcome) {
        if !flight.is_internal && !flight.is_settled {
            self.settled.push_back(Settled {
                lsn: flight.lsn,
                outcome,
            });
        }
    }

    /// Returns the next group outcome to report to the caller.
    pub(crate) fn take_settled(&mut self) -> Option<Settled> {
        self.settled.pop_front()
    }

    /// Ends the freeze after a new segment has been started, so that groups can be submitted again.
    pub(crate) fn thaw(&mut self) {
        assert!(
            self.frozen && self.flights.is_empty(),
            "thawed with I/O in flight"
        );
        self.frozen = false;
    }

    /// The LSN above which a fence rolls back groups. It is `durable`, unless the planted bug `undo_at_mark` is
    /// active.
    pub(crate) fn undo_above(durable: Lsn) -> Lsn {
        if planted!(UndoAtMark) {
            durable.prev()
        } else {
            durable
        }
    }
}

#[cfg(test)]
mod tests;
