//! Gives new and replayed rows to the scheduler.

use super::*;

/// How the dispatcher has learned of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    /// This process has accepted or released its hook.
    New,
    /// A replay, a rescue or the recovery has just stored its hook.
    Copied,
    /// It was in the store already.
    Stored,
}

impl<B: Backlog + 'static> Dispatcher<B> {
    /// Schedules a row that is due at the wall-clock time `due_ms`.
    pub(super) fn add(&self, row: RowId, sink: SinkNo, due_ms: u64, now: Clocks, arrival: Arrival) {
        let is_new = arrival == Arrival::New;
        self.configure_if_outdated(sink);
        if self.scheduler.borrow().sink(sink) == LaneState::Unknown {
            self.configure_sink(sink);
            if self.backlog.sink_name(sink).is_none() {
                // A repair discarded this sink's name, and a number with rows is not reused, so the hook's
                // destination is unknown. Make it a dead letter, where the operator can see it.
                let mut scheduler = self.scheduler.borrow_mut();
                scheduler.set_sink(sink, LaneState::Gone);
            }
        }
        if let Some(demand) = self.scheduler.borrow().demand(sink) {
            // A replayed or rescued hook always counts as old.
            let received_ms = self.backlog.received_ms(row).filter(|_| is_new);
            demand.note_arrival(now.wall_ms.saturating_sub(received_ms.unwrap_or(0)));
        }
        match self
            .sequence(sink)
            .and_then(|sequenced| Some((sequenced, self.backlog.seq_of(row)?)))
        {
            Some((sequenced, seq)) => {
                self.announce(&sequenced, seq, arrival);
                sequenced.change(|sequence| sequence.add(seq, is_new));
            }
            None => self.schedule(row, sink, due_ms, now),
        }
    }

    pub(super) fn schedule(&self, row: RowId, sink: SinkNo, due_ms: u64, now: Clocks) {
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

    /// Schedules a batch of newly durable hooks and replayed rows. Returns true if more remain.
    pub(super) fn schedule_reported(&self) -> bool {
        let (mut found, now) = (smallvec::SmallVec::<[_; 8]>::new(), self.clocks());
        let is_batch_due = self.batching.take_if_due(now.mono_ms);
        let is_due = |range: &(Seq, Seq, bool)| is_batch_due || !range.2;
        for _ in 0..SLICE_ROWS {
            let mut ranges = self.durable.borrow_mut();
            let Some((first, last, is_new)) = ranges.front_mut().filter(|range| is_due(range))
            else {
                break;
            };
            let (seq, is_new) = (*first, *is_new);
            *first = first.next();
            if *first > *last {
                ranges.pop_front();
            }
            drop(ranges);
            if !is_new {
                self.add_dead_letters(seq);
            }
            self.backlog.due_rows(seq, &mut |row, sink, due_ms| {
                found.push((row, sink, due_ms))
            });
            for (row, sink, due_ms) in found.drain(..) {
                if is_new {
                    self.scheduler.borrow_mut().count_arrival(sink, now.mono_ms);
                }
                let arrival = if is_new {
                    Arrival::New
                } else {
                    Arrival::Copied
                };
                self.add(row, sink, due_ms, now, arrival);
            }
        }
        for _ in 0..SLICE_ROWS {
            let Some((seq, wanted)) = self.requeued.borrow_mut().pop_front() else {
                break;
            };
            self.backlog.due_rows(seq, &mut |row, sink, due_ms| {
                if sink == wanted {
                    found.push((row, sink, due_ms));
                }
            });
            for (row, sink, due_ms) in found.drain(..) {
                self.add(row, sink, due_ms, now, Arrival::Stored);
            }
        }
        self.durable.borrow().front().is_some_and(is_due) || !self.requeued.borrow().is_empty()
    }
}
