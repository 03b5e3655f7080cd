//! The rows whose requests wait. They go ahead of the backlog, and obey what the operator and the consumer have
//! asked for: a pause, `Retry-After`, `rate` and a fixed `concurrency`. A decision cannot be made later, so it
//! passes `Retry-After`.
//!
//! A decision also passes the automatic limit, and its attempt ends with its wait. An event's attempt goes on,
//! so a burst could fill the handler's queue. Events therefore pass the limit only while the handler answers in
//! time. After that they use a reserve, which keeps them ahead of the backlogs of all sinks of the handler.

use std::collections::BTreeMap;

use ankusa_wal::SinkNo;

use super::pacing::Waiting;
use super::{LaneState, Place, RowId, Scheduler};
use crate::delivery::dispatch::pace::{LateAttempt, ReservedPlace};
use crate::delivery::dispatch::ready::{DECISIONS, LATE, is_awaited, is_retry};

/// With this many late attempts, the handler no longer replies in time.
const LATE_MAX: u32 = 16;

/// Why an attempt may exceed the automatic limit.
pub(super) enum Exemption {
    Reply,
    Reserve(ReservedPlace),
}

/// A lane's running attempts for which a request waits, or has waited.
#[derive(Default)]
pub(in super::super) struct AwaitedAttempts {
    places: BTreeMap<RowId, ReservedPlace>,
    /// Those that have outlasted their wait.
    late: BTreeMap<RowId, LateAttempt>,
}

impl AwaitedAttempts {
    pub(super) fn start(&mut self, row: RowId, exemption: Exemption) {
        if let Exemption::Reserve(place) = exemption {
            let other = self.places.insert(row, place);
            assert!(other.is_none(), "a row is in flight once");
        }
    }

    pub(super) fn finish(&mut self, row: RowId) {
        self.places.remove(&row);
        self.late.remove(&row);
    }
}

impl Scheduler {
    /// Moves a ready, untried row to the queue `to`.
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

    /// Records that an event's request no longer waits.
    pub(crate) fn note_missed_wait(&mut self, row: RowId, sink: SinkNo) {
        if self.is_in_flight(row)
            && let lane = self.lanes.get_mut(sink)
            && let Some(auto) = &lane.pace.auto
        {
            lane.awaited.late.insert(row, auto.note_late());
        }
    }

    /// Records a reply in time. The late attempts then do not delay others.
    pub(crate) fn note_reply(&mut self, sink: SinkNo) {
        if let Some(auto) = &self.lanes.get_mut(sink).pace.auto {
            auto.note_reply();
        }
    }

    /// `None` if the first row of `queue` must obey the automatic limit of its sink.
    pub(super) fn exemption(&mut self, sink: SinkNo, queue: usize) -> Option<Exemption> {
        if !is_awaited(queue) && queue != LATE {
            return None;
        }
        let max = self.auto_limit_max();
        let lane = self.lanes.get_mut(sink);
        let auto = lane.pace.auto.as_ref().filter(|auto| auto.level() < max)?;
        if queue == DECISIONS || (queue != LATE && auto.late_attempts() < LATE_MAX) {
            return Some(Exemption::Reply);
        }
        // Only a waiting request justifies an attempt beyond the window that follows refusals.
        if queue == LATE && lane.window() < u32::MAX {
            return None;
        }
        let LaneState::Live(config) = lane.state else {
            return None;
        };
        auto.take_reserve(lane.in_force(config).concurrency)
            .map(Exemption::Reserve)
    }
}
