//! The rows whose requests wait for a reply. They obey what the operator and the consumer have asked for: a
//! pause, `Retry-After`, `rate` and a fixed `concurrency`. They pass the limits that the node has estimated,
//! because the provider would have sent these requests to the consumer directly. A decision cannot be made later, so it
//! also passes `Retry-After`.

use ankusa_wal::SinkNo;

use super::pacing::Waiting;
use super::{LaneState, Place, RowId, Scheduler};
use crate::delivery::dispatch::queue::ready::{is_awaited, is_retry};

impl Scheduler {
    /// Moves a ready, untried row to the queue `to`: ahead of its sink's backlog, or behind it again.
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
                // What has stopped the backlog may not apply to this row.
                lane.full = false;
                lane.pace.waiting = Waiting::None;
            }
            self.lanes.refresh(sink);
        }
    }

    /// Adapts the automatic limit to a decision that has `used` this part of its time. At most `awaited` of
    /// the attempts in flight have a waiting request.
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

    /// Whether the first row of `queue` may exceed the automatic limit of its sink.
    pub(super) fn may_exceed_limit(&mut self, sink: SinkNo, queue: usize) -> bool {
        let max = self.auto_limit_max();
        is_awaited(queue)
            && (self.lanes.get_mut(sink).pace.auto.as_ref()).is_some_and(|auto| auto.level() < max)
    }
}
