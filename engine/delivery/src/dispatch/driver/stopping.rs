//! Tells a stopping node when it need no longer wait for deliveries.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry.
//!
//! A node that has begun to shut down still accepts requests for a while, and its dispatcher still
//! runs. The node polls [`LastWork`] for two things: that the attempts which were running at the
//! beginning have ended, and that the hooks accepted since have been tried once, unless their sink is
//! not sending. This only reads the dispatcher's state. A row that is not delivered stays due in the
//! store.
//!
//! Runs on the shard's core.

use std::rc::Rc;

use ankusa_wal::state::RowId;
use ankusa_wal::{Seq, SinkNo};

use super::state::deadlines::Running;
use super::{Dispatch, Dispatcher};
use crate::dispatch::health::breaker::BreakerState;
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;

/// The work of one dispatcher, from the moment at which the shutdown began.
pub struct LastWork<B: Backlog> {
    inner: Rc<Dispatcher<B>>,
    /// The attempts that were running at that moment, and have not been seen to end.
    running: Vec<Running>,
    /// The hooks below this seq were scheduled before the shutdown, or have been tried since.
    untried_from: Seq,
}

impl<B: Backlog + 'static> Dispatch<B> {
    pub fn last_work(&self) -> LastWork<B> {
        let inner = &self.inner;
        let unscheduled = inner.unscheduled.borrow().first_new_hook();
        LastWork {
            inner: Rc::clone(inner),
            running: inner.deadlines.running(),
            untried_from: unscheduled.unwrap_or(inner.backlog.next_seq()),
        }
    }
}

impl<B: Backlog + 'static> LastWork<B> {
    /// Whether the attempts that were running when the shutdown began have ended.
    pub fn have_attempts_ended(&mut self) -> bool {
        self.running
            .retain(|attempt| self.inner.deadlines.is_running(attempt));
        self.running.is_empty()
    }

    /// Whether each hook that was accepted since the shutdown began has had an attempt, or cannot
    /// have one now.
    pub fn are_hooks_tried(&mut self) -> bool {
        if self.inner.unscheduled.borrow().first_new_hook().is_some() {
            return false;
        }
        while self.untried_from < self.inner.backlog.next_seq() {
            let mut rows = Vec::new();
            (self.inner.backlog).due_rows(self.untried_from, &mut |row, sink, _| {
                rows.push((row, sink))
            });
            if rows
                .into_iter()
                .any(|(row, sink)| self.will_start(row, sink))
            {
                return false;
            }
            self.untried_from = self.untried_from.next();
        }
        true
    }

    /// Whether the row has not failed yet, and its sink is sending hooks. A sink that is paused, has an
    /// open breaker or waits for consumers to fetch its hooks (it then has a `demand`) may not send for
    /// a long time, so the shutdown does not wait for it.
    fn will_start(&self, row: RowId, sink: SinkNo) -> bool {
        let scheduler = self.inner.scheduler.borrow();
        let (ready, in_flight) = scheduler.sink_load(sink);
        let is_pushed = matches!(scheduler.sink(sink), LaneState::Live(lane) if !lane.paused)
            && scheduler.breaker(sink) == BreakerState::Closed
            && scheduler.demand(sink).is_none();
        is_pushed && ready + in_flight > 0 && self.inner.attempts_of(row) == 0
    }
}
