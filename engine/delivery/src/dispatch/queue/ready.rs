//! The rows of one lane that are due, and wait only for their turn.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard.
//!
//! There are separate queues for rows with no, one, two and more failed attempts, and these queues are
//! served in rotation. A new hook therefore does not wait behind a whole backlog of retries. Two
//! further queues have the *awaited* rows, whose provider's request waits for the answer. They go
//! before all others.
//!
//! Within a queue, the groups take turns too: each is hashed into a *bucket*, and `Turns` serves
//! the buckets in rotation. Runs on the shard's core.

use ankusa_wal::SinkNo;

use super::links::{Links, Place, Position};
use super::turns::Turns;
use crate::dispatch::outcome::BreakerScope;

/// The number of queues in the rotation: for rows with no, one, two and more failed attempts.
pub(crate) const QUEUES: usize = 4;
/// The queue of rows that have not been tried.
pub(crate) const UNTRIED: usize = 0;
/// The queue of untried rows whose requests wait for a reply. It goes before the others.
pub(crate) const AWAITED: usize = QUEUES;

/// The queue of awaited rows that are decisions, such as card authorizations. It goes first of all.
pub(crate) const DECISIONS: usize = QUEUES + 1;

pub(crate) fn is_awaited(queue: usize) -> bool {
    matches!(queue, AWAITED | DECISIONS)
}

pub(crate) fn is_retry(queue: usize) -> bool {
    queue != UNTRIED && !is_awaited(queue)
}

/// The queues of one lane.
#[derive(Default)]
pub(crate) struct ReadyRows {
    queues: [Turns; QUEUES + 2],
    /// For each queue, how many rows at its front have already waited through an open breaker. If a
    /// few bad hooks open the breaker again, it does not hold these rows a second time.
    overdue: [u32; QUEUES + 2],
    /// The queue whose turn is next.
    turn: usize,
}

impl ReadyRows {
    pub(crate) fn count(&self) -> u32 {
        self.queues.iter().map(Turns::count).sum()
    }

    pub(crate) fn head(&self, queue: usize) -> Option<u32> {
        self.queues[queue].head()
    }

    pub(crate) fn heads(&self) -> impl Iterator<Item = u32> {
        self.queues.iter().flat_map(Turns::heads)
    }

    pub(crate) fn push(
        &mut self,
        links: &mut Links,
        row: u32,
        sink: SinkNo,
        attempts: u32,
        bucket: u16,
    ) {
        self.push_to(
            (attempts as usize).min(QUEUES - 1),
            links,
            row,
            sink,
            bucket,
        );
    }

    pub(crate) fn push_to(
        &mut self,
        queue: usize,
        links: &mut Links,
        row: u32,
        sink: SinkNo,
        bucket: u16,
    ) {
        self.queues[queue].push(
            links,
            row,
            bucket,
            Place::Ready {
                sink,
                queue: queue as u8,
                bucket,
            },
        );
    }

    pub(crate) fn pop(&mut self, links: &mut Links, queue: usize) -> Option<u32> {
        if !is_awaited(queue) {
            self.turn = (queue + 1) % QUEUES;
        }
        self.overdue[queue] = self.overdue[queue].saturating_sub(1);
        self.queues[queue].pop(links)
    }

    pub(crate) fn remove(&mut self, links: &mut Links, at: Position, queue: usize, bucket: u16) {
        self.queues[queue].remove(links, at, bucket);
        self.overdue[queue] = self.overdue[queue].min(self.queues[queue].count());
    }

    /// Marks all queued rows as having waited through an open breaker. The scheduler calls it when
    /// the breaker closes.
    pub(crate) fn mark_overdue(&mut self) {
        self.overdue = self.queues.each_ref().map(Turns::count);
    }

    pub(crate) fn clear_overdue(&mut self) {
        self.overdue = [0; QUEUES + 2];
    }

    /// The non-empty queue with the fewest attempts: its rows are the most likely to succeed.
    pub(crate) fn least_tried(&self) -> Option<usize> {
        self.queues.iter().position(|queue| !queue.is_empty())
    }

    /// The next queue in the rotation whose first row may start. `scope` is what an open breaker
    /// holds back, and `may_retry` says whether a retry may start, which the limit on concurrent
    /// retries or the sink's rate can forbid.
    ///
    /// The scope `All` holds every row. `Recent` lets the `overdue` rows pass, which have already waited
    /// through an open breaker. `Retries` also lets the untried rows pass.
    pub(crate) fn next_in_turn(
        &self,
        scope: Option<BreakerScope>,
        may_retry: bool,
    ) -> Option<usize> {
        let mut rotation = (0..QUEUES).map(|step| (self.turn + step) % QUEUES);
        rotation.find(|&queue| {
            let passes = match scope {
                None => true,
                Some(BreakerScope::All) => false,
                Some(BreakerScope::Retries) if queue == UNTRIED => true,
                Some(BreakerScope::Recent | BreakerScope::Retries) => self.overdue[queue] > 0,
            };
            passes && !self.queues[queue].is_empty() && (may_retry || queue == UNTRIED)
        })
    }
}
