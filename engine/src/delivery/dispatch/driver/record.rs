//! Records the result of an attempt for operators. Runs on the shard's core.

use ankusa_wal::format::Envelope;

use super::*;
use crate::delivery::dispatch::Target;
use crate::delivery::history::{Event, EventKind};

impl<B: Backlog> Dispatch<B> {
    /// The shard's history. Never hold a borrow across an `await`.
    pub(crate) fn history(&self) -> &RefCell<History> {
        &self.inner.history
    }
}

impl<B: Backlog + 'static> Inner<B> {
    /// Adds the attempt that `target` just completed to the history and to the sink's status.
    pub(super) fn record(
        &self,
        start: &Start,
        target: &dyn Target,
        envelope: &[u8],
        outcome: Outcome,
        took_us: u64,
    ) {
        let (error, response) = (target.take_error(), target.take_response());
        let mut history = self.history.borrow_mut();
        if history.since_ms().is_some()
            && let Ok(hook) = Envelope::parse(envelope)
        {
            let (status, text) = match &response {
                Some((status, body)) => (*status, &body[..]),
                None => (0, error.as_deref().unwrap_or_default().as_bytes()),
            };
            let event = Event {
                id: hook.id,
                at_ms: self.host.wall_ms(),
                kind: outcome
                    .failure()
                    .map_or(EventKind::Delivered, EventKind::Failed),
                sink: start.sink,
                sinks: self.backlog.sink_count(start.row),
                attempt: start.attempt as u16,
                status,
                duration_ms: (took_us / 1000) as u32,
                body_bytes: hook.body.len() as u32,
            };
            history.record(event, hook.dedupe_key.unwrap_or_default(), text);
        }
        if let Some(cause) = outcome.failure() {
            self.note_failure(start.sink, cause, error);
        }
    }
}
