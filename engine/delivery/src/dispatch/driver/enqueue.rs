//! Gives each unscheduled row to its next owner. The dispatcher learns of a row from its startup scan
//! of the store, or when the row is *reported* by a commit, a replay or the recovery.
//!
//! A *row* is the delivery of one hook to one sink. The store shows a row as *due* until it is finished
//! or a dead letter, even while it waits for a retry. A row's *owner* is the component that is
//! responsible for its next step: the scheduler, its group, a pull sink's lease, or the list of
//! unscheduled rows. A *slice* is the limited amount of work that a task does before it lets other
//! tasks run.
//!
//! The next owner is normally the scheduler. The row of a sink with `debounce` or `ordered` first waits
//! in its group, and the row of a pull sink may still be leased. The consumers of such a sink fetch its
//! hooks, and a *lease* hides a fetched hook from the other consumers for a time.
//!
//! A row may be reported more than once. That is harmless while it has an owner, because each owner
//! ignores a row that it has already. Runs on the shard's core.

use ankusa_wal::SinkNo;
use ankusa_wal::state::RowId;
use smallvec::SmallVec;

use super::state::unscheduled::Arrival;
use super::{Clocks, Dispatcher, SLICE_ROWS};
use crate::dispatch::scheduler::lanes::LaneState;
use crate::dispatch::store::backlog::Backlog;

/// A row that the store shows as due.
#[derive(Clone, Copy)]
pub(super) struct DueRow {
    pub(super) row: RowId,
    pub(super) sink: SinkNo,
    /// The wall-clock time of its next attempt. 0 means now.
    pub(super) due_ms: u64,
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Schedules a slice of the reported hooks, and a slice of the rows that were reported without the
    /// other rows of their hook. Returns true if more remain. A *new* hook, which this process has just
    /// accepted, may wait a few milliseconds, so that several start as one batch.
    pub(super) fn schedule_reported(&self) -> bool {
        // The rows are collected first, because the store's index is borrowed while it lists them.
        let mut found = SmallVec::<_, 8>::new();
        let now = self.clocks();
        let is_batch_due = self.unscheduled.borrow_mut().take_batch_if_due(now.mono_ms);
        for _ in 0..SLICE_ROWS {
            let Some(hook) = self.unscheduled.borrow_mut().pop_hook(is_batch_due) else {
                break;
            };
            let is_new = hook.arrival == Arrival::New;
            if !is_new {
                // A hook that comes from another node can have dead letters, which may block their
                // groups.
                self.add_dead_letters(hook.seq);
            }
            self.backlog.due_rows(hook.seq, &mut |row, sink, due_ms| {
                found.push(DueRow { row, sink, due_ms });
            });
            for due in found.drain(..) {
                if is_new {
                    self.scheduler
                        .borrow_mut()
                        .count_arrival(due.sink, now.mono_ms);
                }
                self.add(due, now, hook.arrival);
            }
        }
        for _ in 0..SLICE_ROWS {
            let Some(wanted) = self.unscheduled.borrow_mut().pop_row() else {
                break;
            };
            self.backlog.due_rows(wanted.seq, &mut |row, sink, due_ms| {
                if sink == wanted.sink {
                    found.push(DueRow { row, sink, due_ms });
                }
            });
            for due in found.drain(..) {
                self.add(due, now, Arrival::Stored);
            }
        }
        self.unscheduled.borrow().has_due(is_batch_due)
    }

    /// Configures the row's sink if necessary, and gives the row to its group or to the scheduler.
    pub(super) fn add(&self, due: DueRow, now: Clocks, arrival: Arrival) {
        let DueRow { row, sink, .. } = due;
        let is_new = arrival == Arrival::New;
        self.configure_if_outdated(sink);
        if self.lane_state(sink) == LaneState::Unknown {
            self.configure_sink(sink);
            if self.backlog.sink_name(sink).is_none() {
                // A repair of the store has discarded this sink's name, so the hook's destination is unknown.
                // Treating the sink as removed makes the row a dead letter, which the operator can see.
                self.scheduler.borrow_mut().set_sink(sink, LaneState::Gone);
            }
        }
        if let Some(demand) = self.scheduler.borrow().demand(sink) {
            // Only a pull sink has a `demand`. If nobody polls it, it discards the hooks that are older
            // than `discard_after_ms`. Consumers must first have had time to poll for a hook that was
            // already old when it was scheduled, so the sink tracks those ages. Any hook but a new one
            // gets the highest possible age.
            let received_ms = self.backlog.received_ms(row).filter(|_| is_new);
            demand.note_arrival(now.wall_ms.saturating_sub(received_ms.unwrap_or(0)));
        }
        if let Some(sequenced) = self.sequence(sink)
            && let Some(seq) = self.backlog.seq_of(row)
        {
            // The other shards must learn of the row before its group gets it, or they could overtake
            // it.
            self.announce(&sequenced, seq, arrival);
            sequenced.change(|sequence| sequence.add(seq, is_new));
        } else {
            self.schedule(due, now);
        }
    }

    /// Gives the row to the scheduler, unless it is leased. It goes first there if its provider's
    /// request waits for the delivery.
    pub(super) fn schedule(&self, due: DueRow, now: Clocks) {
        let DueRow { row, sink, due_ms } = due;
        let left_ms = due_ms.saturating_sub(now.wall_ms);
        let is_pull = self.scheduler.borrow().demand(sink).is_some();
        if is_pull && self.keeps_leased(row, sink, left_ms) {
            return;
        }
        self.scheduler
            .borrow_mut()
            .add(row, left_ms, now.mono_ms, &self.backlog);
        self.prioritize(row, sink);
    }
}
