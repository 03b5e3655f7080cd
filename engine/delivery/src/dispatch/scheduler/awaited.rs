//! Gives priority to *awaited* rows, whose provider's request waits for the consumer's answer.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard. It
//! consists of several queues: for decisions, for other awaited rows, for untried rows and for retries.
//!
//! An awaited row goes ahead of its sink's backlog. It obeys what the operator and the consumer have
//! asked for: a pause, `Retry-After`, `rate` and a fixed `concurrency`. It passes the limits that the
//! node has only estimated: the breaker, the rate that was lowered after overload, and
//! `concurrency: auto`, the limit on attempts in flight that follows the response time, up to its
//! highest possible value. Without the node, the provider would have sent the request to the consumer
//! directly. A decision cannot be made later, so it also passes `Retry-After`.
//!
//! Runs on the shard's core.

use ankusa_wal::SinkNo;

use super::pacing::Waiting;
use super::{LaneState, Place, RowId, Scheduler};
use crate::dispatch::queue::ready::{is_awaited, is_retry};

impl Scheduler {
    /// Moves a ready row that has not failed yet to the queue `to` of its lane. That puts it ahead
    /// of the backlog when a request begins to wait, and behind it again when the request gives up.
    pub(crate) fn requeue(&mut self, row: RowId, to: usize) {
        if let Some(at) = self.links.find(row.0)
            && let Place::Ready {
                sink,
                queue,
                bucket,
            } = at.place
            && let from = usize::from(queue)
            && from != to
            && !is_retry(from)
        {
            let lane = self.lanes.get_mut(sink);
            lane.ready.remove(&mut self.links, at, from, bucket);
            lane.ready.push_to(to, &mut self.links, row.0, sink, bucket);
            if is_awaited(to) {
                // The lane may have stopped at a limit that does not apply to this row, so it must
                // try again.
                lane.full = false;
                lane.pace.waiting = Waiting::None;
            }
            self.lanes.refresh(sink);
        }
    }

    /// Adapts `concurrency: auto` to a decision that has `used` this part of its timeout, from 0 to 1.
    ///
    /// A slow decision may be waiting behind the backlog's attempts, in the consumer's own queue. The
    /// limit is then halved, by a temporary *cap*, and fast decisions raise the cap again. Halving
    /// helps, and is done, only if the backlog has attempts in flight, that is, if there are more
    /// attempts than the `awaited` requests.
    pub(crate) fn note_decision_time(
        &mut self,
        sink: SinkNo,
        used: f64,
        awaited: usize,
        now_ms: u64,
    ) {
        let lane = self.lanes.get_mut(sink);
        let (Some(auto), LaneState::Live(config)) = (&lane.pace.auto, lane.state) else {
            return;
        };
        if used < 0.25 {
            auto.raise_cap();
        } else if used > 0.6 && auto.level() as usize > awaited {
            auto.cap(lane.in_force(config).concurrency / 2, now_ms);
        }
    }

    /// Whether the first row of `queue` may exceed its sink's `concurrency: auto`. Even awaited rows
    /// stay below the highest value that this limit can have, so that one consumer that hangs cannot
    /// hold all attempts of the node.
    pub(super) fn may_exceed_limit(&mut self, sink: SinkNo, queue: usize) -> bool {
        let max = self.auto_limit_max();
        is_awaited(queue)
            && (self.lanes.get_mut(sink).pace.auto.as_ref()).is_some_and(|auto| auto.level() < max)
    }
}
