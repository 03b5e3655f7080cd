//! Records the result of an attempt for operators: in the history, the sink's status and the metrics.
//!
//! A *row* is the delivery of one hook to one sink.
//!
//! This file has no state of its own, and nothing in it affects the delivery. Runs on the shard's core.

use std::cell::RefCell;

use ankusa_wal::{HookId, Seq, SinkNo};

use super::plan::{Parsed, Report};
use super::{Dispatch, Dispatcher};
use crate::dispatch::outcome::AttemptOutcome;
use crate::dispatch::scheduler::Start;
use crate::dispatch::store::backlog::Backlog;
use crate::history::{Event, EventKind, History};

/// What the history keeps of the hook that an attempt was for.
pub(super) struct Subject<'a> {
    pub(super) id: HookId,
    pub(super) seq: Seq,
    /// The dedupe key, or empty if the hook has none.
    pub(super) key: &'a [u8],
    pub(super) body_bytes: u32,
    /// How many sinks the hook has.
    pub(super) sinks: u16,
}

/// An attempt that has succeeded or failed.
pub(super) struct MadeAttempt {
    pub(super) sink: SinkNo,
    /// Which attempt of its row it was, from 1.
    pub(super) number: u32,
    pub(super) outcome: AttemptOutcome,
    /// When the hook was received, on the wall clock. `None` if the hook can no longer be read.
    pub(super) received_ms: Option<u64>,
    /// On the wall clock.
    pub(super) ended_ms: u64,
    pub(super) took_us: u64,
}

impl<B: Backlog> Dispatch<B> {
    /// The shard's history. Never hold a borrow across an `await`.
    pub fn history(&self) -> &RefCell<History> {
        &self.inner.history
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    pub(super) fn has_history(&self) -> bool {
        self.history.borrow().since_ms().is_some()
    }

    /// Adds an event other than an attempt to the history.
    pub(super) fn record_event(&self, event: Event, key: &[u8], text: &[u8]) {
        self.history.borrow_mut().record(event, key, text);
    }

    /// Reads what the history needs, or returns `None` if the history is disabled. Call it before the hook is
    /// sent, while it is in the CPU cache.
    pub(super) fn subject<'a>(&self, start: &Start, stored: &Parsed<'a>) -> Option<Subject<'a>> {
        if !self.has_history() {
            return None;
        }
        let hook = stored.hook.as_ref().ok()?;
        Some(Subject {
            id: hook.id,
            seq: hook.seq,
            key: hook.dedupe_key.unwrap_or_default(),
            body_bytes: hook.body.len() as u32,
            sinks: self.backlog.sink_count(start.row),
        })
    }

    /// Records an attempt, with the response or the error text in `report`.
    pub(super) fn record(
        &self,
        made: &MadeAttempt,
        subject: Option<Subject<'_>>,
        report: &mut Report,
    ) {
        let error = report.error.take();
        let response = &report.response;
        let failure = made.outcome.failure();
        if let Some(hook) = subject {
            let text = match response.status {
                0 => error.as_deref().unwrap_or_default().as_bytes().into(),
                _ => report.response_text(),
            };
            let event = Event {
                id: hook.id,
                at_ms: made.ended_ms,
                kind: failure.map_or(EventKind::Delivered, EventKind::Failed),
                sink: made.sink,
                sinks: hook.sinks,
                attempt: made.number as u16,
                status: response.status,
                duration_ms: (made.took_us / 1000) as u32,
                within_ms: None,
                body_bytes: hook.body_bytes,
            };
            (self.history.borrow_mut()).record_for(Some(hook.seq), event, hook.key, &text);
        }
        // A handler is expected to reject a test hook without the provider's signature, so that is no
        // failure of the sink.
        if let Some(cause) = failure.filter(|_| !report.is_unsigned_test) {
            self.note_failure(made.sink, cause, error, report.excerpt());
        }
        let (label, result) = (self.label(made.sink), made.outcome.metric_result());
        self.metrics.sink_attempt(label, result, made.took_us);
        if let (AttemptOutcome::Delivered, Some(received_ms)) = (made.outcome, made.received_ms) {
            let latency_ms = made.ended_ms.saturating_sub(received_ms);
            self.metrics.delivery_latency(label, latency_ms);
        }
    }
}
