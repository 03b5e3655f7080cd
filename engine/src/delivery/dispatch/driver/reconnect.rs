//! Watches for the end of a sink's outage. A probe carries no hook and uses no attempt. Runs on the shard's core.

use super::*;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

impl<B: Backlog + 'static> Inner<B> {
    /// The first probe is sent at once, so that it also sees a short outage.
    pub(super) fn watch_outage(&self, sink: SinkNo) {
        let own = Weak::clone(&self.own);
        let host = Rc::clone(&self.host);
        let task = async move {
            while let Some(inner) = own.upgrade() {
                if inner.is_stopping.get() || !inner.scheduler.borrow_mut().keeps_watching(sink) {
                    return;
                }
                let has_released = (inner.scheduler.borrow_mut()).release_suspended(
                    sink,
                    inner.now_ms(),
                    &inner.backlog,
                );
                if inner.probe(sink).await || has_released {
                    inner.wake();
                }
                drop(inner);
                host.sleep(PROBE_INTERVAL).await;
            }
        };
        self.host.spawn(TaskClass::Dispatch, Box::pin(task));
    }

    /// Sends a probe if one is needed. Returns true if the sink is back.
    async fn probe(&self, sink: SinkNo) -> bool {
        let probe = self.scheduler.borrow_mut().begin_probe(sink, &self.backlog);
        let plan = self
            .plans
            .borrow()
            .get(usize::from(sink.0))
            .cloned()
            .flatten();
        let target = plan.as_ref().and_then(|plan| plan.target.as_named_sink());
        let Some((probe, target)) = probe.zip(target) else {
            return false;
        };
        let result = target.probe(probe).await;
        (self.scheduler.borrow_mut()).end_probe(sink, result, self.now_ms(), &self.backlog)
    }
}
