//! Makes the dead letters that died before a job started due again, in the order of a [`Walk`].
//!
//! The job stores no cursor: a moved delivery is no longer dead, and one that dies again is too new.

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_delivery::dispatch::LaneState;
use ankusa_delivery::dispatch::retry::dead_code::MISMATCH;
use ankusa_runtime::disk::NodeDisk;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::{Row, RowState};
use ankusa_wal::{Delivery, DeliveryState, Disk, Record, Seq, SinkNo, State};

use super::filters::stays_held_back;
use super::job::{Page, Replayer, Selection, Step};
use super::runner::Handles;
use super::split::{self, Splitter};
use super::walk::Walk;
use crate::jobs::decisions::Finder;
use crate::jobs::revive::Reviver;
use crate::jobs::scan::dead_letters::{died_ms, received_ms};

/// Limit on the rows that one step moves.
const STEP_ROWS: u64 = 256;
/// Limit on the dead letters that one step examines.
pub(super) const SCAN_ROWS_MAX: usize = 2048;

pub struct DeadLetters<D: Disk> {
    shard: Handles<D>,
    /// Without it, hooks whose source was unknown are skipped.
    reviver: Option<Reviver>,
    /// Without it, a batch that is stored whole is not split, and decisions are not recognized.
    pub core: Option<(Rc<Core>, Rc<Shard<NodeDisk>>)>,
    /// The number of steps, which is the cursor, and the position after them.
    position: RefCell<(u64, Walk)>,
}

impl<D: Disk> Replayer for DeadLetters<D> {
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>> {
        Box::pin(async move {
            let (mut step, mut whole) = self.next_page(&page);
            if let Some((core, _)) = &self.core {
                let mut finder = Finder::new(&core.config.borrow(), &self.shard.store);
                if let Some((seq, sinks)) =
                    whole.as_mut().filter(|_| page.selection.skips_decisions)
                {
                    finder
                        .retain(sinks, page.decisions(), |sink| (*seq, *sink))
                        .await;
                }
                step.moved -= finder
                    .retain(&mut step.made_due, page.decisions(), |row| *row)
                    .await;
                step.decisions = finder.tally;
                whole = whole.filter(|(seq, sinks)| {
                    !sinks.is_empty() && step.made_due.iter().any(|(own, _)| own == seq)
                });
            }
            if whole.is_some() && !page.dry_run {
                self.shard.commit.room_for_moves().await?;
            }
            if let (Some((seq, sinks)), Some((core, shard)), Some(replay)) =
                (whole, &self.core, page.replay)
                && Splitter::new(core, shard, replay)
                    .replace(seq, &sinks, &mut step)
                    .await?
            {
                step.made_due.retain(|(own, _)| *own != seq);
                step.moved += sinks.len() as u64 - 1;
            }
            if let Some((core, shard)) = &self.core {
                for (seq, sink) in std::mem::take(&mut step.made_due) {
                    if stays_held_back(core, shard, seq, sink).await {
                        step.moved -= 1;
                        step.skipped += 1;
                    } else {
                        step.made_due.push((seq, sink));
                    }
                }
            }
            let due_ms = self.shard.commit.host().wall_ms();
            for &(seq, sink) in &step.made_due {
                step.batch.record(Record::Delivery(Delivery {
                    seq,
                    sink,
                    attempts: 0,
                    due_ms,
                    state: DeliveryState::Due,
                    reason: 0,
                }));
            }
            Ok(step)
        })
    }
}

impl<D: Disk> DeadLetters<D> {
    pub fn new(shard: Handles<D>, reviver: Option<Reviver>) -> DeadLetters<D> {
        DeadLetters {
            shard,
            reviver,
            core: None,
            position: RefCell::default(),
        }
    }

    /// A page ends at a hook that may be a whole batch. That is returned with the sinks of its selected dead letters.
    fn next_page(&self, page: &Page) -> (Step, Option<(Seq, Vec<SinkNo>)>) {
        let (shard, (steps, mut walk)) = (&self.shard, self.position.take());
        if page.cursor.is_empty() {
            walk = Walk::default();
        }
        let (state, mut whole) = (shard.store.state(), None);
        let (mut step, mut to_revive) = (Step::default(), Vec::new());
        for _ in 0..SCAN_ROWS_MAX {
            if walk.is_ended() || step.moved == STEP_ROWS.min(page.limit as u64) {
                break;
            }
            let Some(row) = walk.advance(&state).map(|row| state.row(row)) else {
                continue;
            };
            let is_selected =
                |row: &Row| is_selected(&state, &page.selection, page.started_at_ms, *row);
            let hook = state.hook(row.slot).filter(|_| is_selected(&row));
            let Some((hook, name)) = hook.zip(state.names().get(row.sink)) else {
                continue;
            };
            let is_unrouted = Reviver::is_waiting(name);
            let can_move = match is_unrouted {
                true => self.reviver.as_ref().is_some_and(|r| r.is_back(name)),
                false => shard.dispatch.sink_state(row.sink) != LaneState::Gone,
            };
            if !can_move {
                step.skipped += 1;
                continue;
            }
            let is_ordered = !is_unrouted && shard.dispatch.is_ordered(row.sink);
            if is_ordered && !page.dry_run && walk.defer(hook.seq, row.sink) {
                continue;
            }
            step.reached = step.reached.max(is_ordered.then_some(hook.id));
            step.moved += 1;
            if is_unrouted {
                to_revive.push((hook.seq, row.sink));
                continue;
            }
            step.made_due.push((hook.seq, row.sink));
            if let Some((core, _)) = &self.core
                && !page.dry_run
                && split::may_be_whole(core, (hook.id, &name.tenant, &name.source))
            {
                let rows = state
                    .rows(row.slot)
                    .map(|row| state.row(row))
                    .filter(is_selected);
                let sinks = rows
                    .map(|row| row.sink)
                    .filter(|sink| shard.dispatch.sink_state(*sink) != LaneState::Gone);
                whole = Some((hook.seq, sinks.collect()));
                break;
            }
        }
        drop(state);
        if let Some(reviver) = &self.reviver
            && !page.dry_run
            && !to_revive.is_empty()
        {
            reviver.start_on(shard.id, &shard.commit, to_revive);
        }
        step.is_end = walk.is_ended();
        self.position.replace((steps + 1, walk));
        step.cursor = steps.to_be_bytes().into();
        (step, whole)
    }
}

/// Whether a row matches the filters, and was a dead letter when the job started.
pub(super) fn is_selected(state: &State, wanted: &Selection, started_at_ms: u64, row: Row) -> bool {
    let (RowState::Dead { at_s, reason }, Some(hook), Some(name)) =
        (row.state, state.hook(row.slot), state.names().get(row.sink))
    else {
        return false;
    };
    u64::from(at_s) * 1000 <= started_at_ms
        && wanted.has_hook(hook.id, received_ms(&hook.id.0))
        && wanted.has_source(&name.tenant, &name.source)
        && wanted.has_sink(&name.name)
        && wanted.has_dead_code(reason)
        && (reason != MISMATCH || wanted.names_mismatch(hook.id))
        && wanted.died_period().contains(&died_ms(at_s, &hook.id.0))
}
