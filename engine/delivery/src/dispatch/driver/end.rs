//! Records that a delivery or a hook has ended: in the store, the history and the hourly counts.
//!
//! A *row* is the delivery of one hook to one sink. The *store's queue* has the records that wait for a
//! commit group, and that the index does not show yet.
//!
//! The *hourly counts* are counters in the store, for each source and sink. An end counts in the hour
//! in which its hook arrived.
//!
//! Invariant: every end passes through [`Dispatcher::end`] with its reason, whether it is a success, an
//! erasure or a filter. The node's report of whether everything arrived compares these counts with the
//! accepted hooks, so an end that bypassed them would look like a lost hook. A dead letter is not an
//! end, because it can be replayed.
//!
//! Runs on the shard's core.

use ankusa_runtime::metrics::Metric;
use ankusa_wal::state::RowId;
use ankusa_wal::state::tally::{self, Owner};
use ankusa_wal::{Delivery, HookId, SinkNo};

use super::finish::stored_attempts;
use super::{Dispatch, Dispatcher};
use crate::dispatch::store::backlog::Backlog;
use crate::end::{End, Ending};
use crate::history::{Event, EventKind};

impl<B: Backlog + 'static> Dispatch<B> {
    /// Records an end. Returns false, and changes nothing, if the store's queue is full. If the
    /// delivery was waiting in the scheduler, call [`Dispatch::unschedule`] once the store has applied
    /// the record, which takes the row out of the scheduler.
    pub fn end(&self, ending: Ending<'_>, end: End) -> bool {
        self.inner.end(ending, end, self.inner.host.wall_ms())
    }
}

impl<B: Backlog + 'static> Dispatcher<B> {
    #[inline]
    pub(super) fn end(&self, ending: Ending<'_>, end: End, at_ms: u64) -> bool {
        let count = |owner: Owner<'_>, id| {
            self.backlog
                .change_state(|state| tally::add(state, owner, tally::hour_of(id), end.counter()))
        };
        match ending {
            Ending::Unwanted { id, sink } => count(Owner::Sink(sink), id),
            Ending::Delivery {
                seq,
                sink,
                attempts,
                by,
            } => {
                // The store counts this end when it applies the record. If two records end the same
                // delivery, it counts only the first.
                let record = end.delivery(seq, sink, attempts, at_ms);
                if !self.backlog.try_write(record) {
                    return false;
                }
                self.report_end(seq, sink, end);
                self.replayed.forget(seq, sink);
                self.take_cancellation(seq, sink);
                drop(self.take_waiter(Some(seq), sink));
                // Three ends need no event of their own. The history has the successful attempt
                // already, it must not show an erased hook, and a *moved* hook was stored again by a
                // replay or a release from quarantine, so its delivery continues under another seq.
                if !matches!(end, End::Delivered | End::Erased | End::Moved) {
                    self.record_undelivered(&record, end, by);
                }
            }
            Ending::Hook {
                id,
                tenant,
                source,
                dedupe_key,
                body_bytes,
            } => {
                count(Owner::Source(tenant, source), id);
                let kind = match end {
                    End::Filtered => EventKind::Skipped,
                    End::Purged | End::Expired => EventKind::LeftQuarantine(end),
                    _ => return true,
                };
                if end == End::Expired {
                    self.metrics.inc(Metric::QuarantineExpired);
                }
                let event = Event {
                    body_bytes,
                    ..Event::new(id, at_ms, kind)
                };
                self.record_event(event, dedupe_key, &[tenant, source].join(&b'/'));
            }
        }
        true
    }

    /// Ends a row that the caller has taken from the component that held it, such as the scheduler, and
    /// lets the next hook of its group go. For a superseded row, `by` is the newer hook.
    pub(super) fn end_row(
        &self,
        row: RowId,
        sink: SinkNo,
        attempts: u32,
        end: End,
        by: Option<HookId>,
        at_ms: u64,
    ) {
        let Some(seq) = self.backlog.seq_of(row) else {
            return;
        };
        if let Some(sequenced) = self.sequence(sink) {
            sequenced.change(|sequence| sequence.end(seq, false));
        }
        if end == End::Delivered {
            let received_ms = self.backlog.received_ms(row).unwrap_or(at_ms);
            let delay_ms = at_ms.saturating_sub(received_ms);
            self.results.borrow_mut().note_delivery(sink, delay_ms);
        }
        let attempts = stored_attempts(attempts);
        self.end(
            Ending::Delivery {
                seq,
                sink,
                attempts,
                by,
            },
            end,
            at_ms,
        );
    }

    /// Counts a delivery that has ended without reaching its sink, and adds it to the history.
    fn record_undelivered(&self, record: &Delivery, end: End, by: Option<HookId>) {
        match end {
            End::Superseded => self.metrics.add_at(Metric::Superseded, 0, 1),
            End::Discarded => self.metrics.discarded(self.label(record.sink)),
            _ => {}
        }
        let Some(hook) =
            (self.backlog).with_state(|state| state.hook(state.slot_of_seq(record.seq)?))
        else {
            return;
        };
        // The history must stay readable after a downgrade, and earlier releases do not know
        // `PurgedCancelled`, the purge of a cancelled delivery.
        let end = match end {
            End::PurgedCancelled => End::Purged,
            other => other,
        };
        let event = Event {
            sink: record.sink,
            sinks: hook.rows,
            attempt: record.attempts,
            ..Event::new(hook.id, record.due_ms, EventKind::Ended(end))
        };
        let mut buffer = [0; 36];
        by.inspect(|by| by.write_text(&mut buffer));
        let text = by.map_or(&[][..], |_| &buffer);
        self.record_event(event, &[], text);
    }
}
