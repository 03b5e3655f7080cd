//! Records the result of an attempt for operators. Runs on the shard's core.

use ankusa_wal::HookId;

use super::*;
use crate::delivery::history::{Event, EventKind};

/// What the history keeps of a hook.
pub(super) struct Subject<'a> {
    pub(super) id: HookId,
    pub(super) seq: Seq,
    pub(super) key: &'a [u8],
    pub(super) body_bytes: u32,
    pub(super) sinks: u16,
}

impl<B: Backlog> Dispatch<B> {
    /// The shard's history. Never hold a borrow across an `await`.
    pub(crate) fn history(&self) -> &RefCell<History> {
        &self.inner.history
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Reads what the history needs, or `None` if it is disabled. Call it before the attempt, while
    /// the hook is in the CPU cache.
    pub(super) fn subject<'a>(&self, start: &Start, stored: &Parsed<'a>) -> Option<Subject<'a>> {
        self.history.borrow().since_ms()?;
        let hook = stored.hook.as_ref().ok()?;
        Some(Subject {
            id: hook.id,
            seq: hook.seq,
            key: hook.dedupe_key.unwrap_or_default(),
            body_bytes: hook.body.len() as u32,
            sinks: self.backlog.sink_count(start.row),
        })
    }

    /// Adds an attempt that ended at `at_ms` to the history and to the sink's status.
    pub(super) fn record(
        &self,
        (sink, attempt): (SinkNo, u32),
        subject: Option<Subject<'_>>,
        outcome: Outcome,
        report: &mut Report,
        at_ms: u64,
        took_us: u64,
    ) {
        let (error, response) = (report.error.take(), &report.response);
        if let Some(hook) = subject {
            let (status, text) = match response.status {
                0 => (0, error.as_deref().unwrap_or_default().as_bytes()),
                status => (
                    status,
                    response.location.as_deref().unwrap_or(&response.body),
                ),
            };
            let event = Event {
                id: hook.id,
                at_ms,
                kind: outcome
                    .failure()
                    .map_or(EventKind::Delivered, EventKind::Failed),
                sink,
                sinks: hook.sinks,
                attempt: attempt as u16,
                status,
                duration_ms: (took_us / 1000) as u32,
                body_bytes: hook.body_bytes,
            };
            (self.history.borrow_mut()).record_for(Some(hook.seq), event, hook.key, text);
        }
        if let Some(cause) = outcome.failure().filter(|_| !report.is_unsigned_test) {
            self.note_failure(sink, cause, error, report.excerpt());
        }
    }
}
