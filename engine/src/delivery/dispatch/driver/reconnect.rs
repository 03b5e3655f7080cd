//! Watches for the end of a sink's outage. A probe is a connection without a request. Runs on the shard's core.

use std::rc::{Rc, Weak};
use std::time::Duration;

use ankusa_wal::{SinkNo, TaskClass};

use super::Dispatcher;
use crate::delivery::dispatch::store::backlog::Backlog;
use crate::delivery::sinks::PROBE_INTERVAL_MS;

/// How soon a shard notices the success of another.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

impl<B: Backlog + 'static> Dispatcher<B> {
    /// The first probe is sent at once, so that it also sees a short outage.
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

    /// Makes the rows due whose outage is over, oldest first.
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
