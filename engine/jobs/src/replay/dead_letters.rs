//! The replay of dead letters to their own sinks: makes them due again, oldest first. Runs on the shard's core.
//!
//! A job takes only the deliveries that were dead when it started. It therefore needs no stored cursor: a delivery that
//! it has resent is no longer dead, and one that fails again has a time of death after the job's start.
//!
//! Two kinds of dead letter are not simply made due. A hook that was recovered without its source goes to the
//! [`Reviver`]. A *whole batch*, a request with several events that was stored without being split, is replaced by its
//! elements if the source can split it now.

use std::cell::Cell;
use std::error::Error;
use std::rc::Rc;

use ankusa_delivery::dispatch::LaneState;
use ankusa_wal::host::LocalFuture;
use ankusa_wal::state::Row;
use ankusa_wal::{Delivery, DeliveryState, Disk, HookId, Record, Seq, SinkNo, State};

use super::filters::stays_held_back;
use super::job::{Page, Replayer, Step};
use super::runner::{Handles, Site};
use super::split::{self, Splitter};
use super::walk::{Verdict, Walk, selected};
use crate::decisions::Finder;
use crate::revive::Reviver;

/// Limit on the rows that one step moves.
const STEP_ROWS: u64 = 256;

/// The [`Replayer`] that sends the dead letters of one shard to their own sinks again.
pub struct DeadLetters<D: Disk> {
    shard: Handles<D>,
    /// Resends the hooks that were recovered without their source. If it is `None`, they are skipped.
    reviver: Option<Reviver>,
    /// The core and the shard of the job. If it is `None`, whole batches are not split and decisions are not
    /// recognized.
    pub site: Option<Site>,
    /// The number of steps so far. It is returned as the cursor, so that the job's task sees progress.
    steps: Cell<u64>,
    walk: Cell<Walk>,
}

impl<D: Disk> Replayer for DeadLetters<D> {
    fn step(self: Rc<Self>, page: Page) -> LocalFuture<Result<Step, Box<dyn Error>>> {
        Box::pin(async move {
            let (mut step, mut whole) = self.next_page(&page).await;
            if let Some(Site { core, .. }) = &self.site {
                let mut finder = Finder::new(&core.config(), &self.shard.store);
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
            if let (
                Some((seq, sinks)),
                Some(Site {
                    core,
                    shard,
                    environment,
                }),
                Some(replay),
            ) = (whole, &self.site, page.replay)
                && Splitter::new(core, environment.erased(), shard, replay)
                    .replace(seq, &sinks, &mut step)
                    .await?
            {
                step.made_due.retain(|(own, _)| *own != seq);
                step.moved += sinks.len() as u64 - 1;
            }
            if let Some(Site { core, shard, .. }) = &self.site {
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

    fn upcoming(self: Rc<Self>, page: Page) -> LocalFuture<Vec<HookId>> {
        Box::pin(async move {
            let walk = self.look_ahead(&page).await;
            let ids = walk.upcoming();
            self.walk.set(walk);
            ids
        })
    }

    fn rewind(&self) {
        self.walk.take();
    }
}

impl<D: Disk> DeadLetters<D> {
    /// Creates the state of one job. Without a `reviver`, it skips the hooks whose source was unknown.
    pub fn new(shard: Handles<D>, reviver: Option<Reviver>) -> DeadLetters<D> {
        DeadLetters {
            shard,
            reviver,
            site: None,
            steps: Cell::default(),
            walk: Cell::default(),
        }
    }

    /// A dead letter can be sent if its sink is configured, or if the source that it lacked is back.
    fn judge(&self, state: &State, row: Row) -> Verdict {
        let can_move = match state.names().get(row.sink) {
            Some(name) if Reviver::is_waiting(name) => {
                self.reviver.as_ref().is_some_and(|r| r.is_back(name))
            }
            _ => self.shard.dispatch.sink_state(row.sink) != LaneState::Gone,
        };
        if can_move {
            Verdict::Send
        } else {
            Verdict::Skip
        }
    }

    async fn look_ahead(&self, page: &Page) -> Walk {
        let (mut walk, host) = (self.walk.take(), &**self.shard.commit.host());
        let judge = |state: &State, row| self.judge(state, row);
        walk.look_ahead(&self.shard.store, host, page, &judge).await;
        walk
    }

    /// Selects the dead letters of the next step. If it meets a hook that may be a whole batch, the step ends there,
    /// and the second result has that hook's seq and the sinks of its selected dead letters.
    async fn next_page(&self, page: &Page) -> (Step, Option<(Seq, Vec<SinkNo>)>) {
        let (shard, mut walk) = (&self.shard, self.look_ahead(page).await);
        let (state, mut whole) = (shard.store.state(), None);
        let (mut step, mut to_revive) = (Step::default(), Vec::new());
        let judge = |state: &State, row| self.judge(state, row);
        while step.moved < STEP_ROWS.min(page.limit as u64)
            && let Some((letter, row)) = walk.next(&state, page, &judge)
            && let Some(name) = state.names().get(letter.sink)
        {
            step.moved += 1;
            if Reviver::is_waiting(name) {
                to_revive.push((letter.seq, letter.sink));
                continue;
            }
            step.made_due.push((letter.seq, letter.sink));
            if let Some(Site { core, .. }) = &self.site
                && !page.dry_run
                && split::may_be_whole(core, (letter.id, &name.tenant, &name.source))
            {
                let rows = state.rows(row.slot).map(|row| state.row(row));
                let sinks = rows
                    .filter_map(|row| Some(selected(&state, page, row)?.sink))
                    .filter(|sink| shard.dispatch.sink_state(*sink) != LaneState::Gone);
                whole = Some((letter.seq, sinks.collect()));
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
        step.skipped = std::mem::take(&mut walk.skipped);
        step.mismatches = std::mem::take(&mut walk.mismatches);
        step.is_end = walk.is_ended();
        self.walk.set(walk);
        self.steps.update(|steps| steps + 1);
        step.cursor = self.steps.get().to_be_bytes().into();
        (step, whole)
    }
}
