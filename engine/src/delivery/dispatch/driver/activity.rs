//! Counts the attempts and delays of each sink for the timeline. Runs on the shard's core.

use std::cell::RefMut;

use super::*;
use crate::routing::yield_if_due;

impl<B: Backlog + 'static> Dispatch<B> {
    /// The counts since the last call and the current backlog, by `TENANT/SOURCE/SINK`. Omits idle sinks.
    pub(crate) async fn take_activity(&self) -> Vec<(String, Minute)> {
        let Dispatcher { backlog, host, .. } = &*self.inner;
        let mut samples = Vec::new();
        for sink in backlog.sinks() {
            let mut sample = std::mem::take(&mut *self.inner.activity(sink));
            let waiting = backlog.with_state(|state| Some(state.sink_counts(sink).waiting));
            sample.waiting = waiting.unwrap_or(0);
            if let (Some(oldest_ms), 1..) = (self.inner.oldest.of_sink(sink), sample.waiting) {
                let age_ms = host.wall_ms().saturating_sub(oldest_ms);
                sample.delay_ms = sample.delay_ms.max(age_ms);
            }
            if sample != Minute::default()
                && let Some(name) = backlog.sink_name(sink)
            {
                let name = [&*name.tenant, &*name.source, &*name.name].join(&b'/');
                samples.push((String::from_utf8_lossy(&name).into_owned(), sample));
            }
            yield_if_due(&**host).await;
        }
        samples
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    pub(super) fn activity(&self, sink: SinkNo) -> RefMut<'_, Minute> {
        RefMut::map(self.activity.borrow_mut(), |all| {
            let at = usize::from(sink.0);
            if all.len() <= at {
                all.resize(at + 1, Minute::default());
            }
            &mut all[at]
        })
    }
}
