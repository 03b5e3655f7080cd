//! Watches a failing sink, so that its rows can be retried as soon as it is back.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! After a long outage, the failed rows have delays of several minutes. While such rows wait, one
//! task per sink looks for a sign that the outage is over: a *probe*, which is a connection without
//! a request, succeeds, or another shard delivers a hook. `retry::outage` decides which rows are
//! then retried. A successful probe also ends the wait of an open breaker, so the task ends only when
//! neither a row nor the breaker waits for such a sign.
//!
//! Runs on the shard's core.

use std::rc::{Rc, Weak};
use std::time::Duration;

use ankusa_wal::{SinkNo, TaskClass};

use super::Dispatcher;
use crate::dispatch::store::backlog::Backlog;
use crate::sinks::PROBE_INTERVAL_MS;

/// How often the task looks whether another shard has delivered a hook.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Spawns the task. It sends its first probe at once, because the outage may be short, and for a
    /// broker a successful probe counts only after one has failed. If the first connects, the
    /// connection was not the problem.
    pub(super) fn watch_outage(&self, sink: SinkNo) {
        let this = Weak::clone(&self.this);
        let host = Rc::clone(&self.host);
        let task = async move {
            let mut next_probe_ms = 0;
            while let Some(inner) = this.upgrade() {
                if inner.is_stopping()
                    || !inner
                        .scheduler
                        .borrow_mut()
                        .keeps_watching(sink, &inner.backlog)
                {
                    return;
                }
                let needs_probe = inner.scheduler.borrow_mut().needs_probe(sink);
                if needs_probe && inner.now_ms() >= next_probe_ms {
                    inner.probe(sink).await;
                    next_probe_ms = inner.now_ms() + PROBE_INTERVAL_MS;
                }
                inner.release_recovered(sink);
                drop(inner);
                host.sleep(WATCH_INTERVAL).await;
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(task));
    }

    /// Makes the rows due whose outage is over, in the order in which their hooks arrived.
    pub(super) fn release_recovered(&self, sink: SinkNo) {
        let mut scheduler = self.scheduler.borrow_mut();
        let mut rows = scheduler.take_recovered(sink, self.now_ms(), &self.backlog);
        rows.sort_by_cached_key(|row| self.backlog.seq_of(*row));
        scheduler.end_delays(sink, &rows, &self.backlog);
        drop(scheduler);
        if !rows.is_empty() {
            self.wake();
        }
    }

    /// Tries a connection, or a login to a broker, and tells the scheduler the result.
    async fn probe(&self, sink: SinkNo) {
        let plan = self.plans.borrow().plan(sink).cloned();
        if let Some(target) = plan.as_ref().and_then(|plan| plan.target.as_named_sink())
            && let Some(has_connected) = target.can_connect().await
        {
            self.scheduler
                .borrow_mut()
                .note_probe(sink, has_connected, self.now_ms());
            self.wake();
        }
    }
}
