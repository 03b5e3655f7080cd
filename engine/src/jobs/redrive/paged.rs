//! Runs the jobs that keep a cursor, one task per job and shard.

use std::cell::RefCell;
use std::collections::HashSet;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::{Host, TaskClass};

use super::job::{self, Page, Replayer, Selection};
use super::runner::{Pace, TICK, Watched, pause_dying};
use super::{Part, ReplayId, ReplayState, part_of, parts, restored};
use crate::commit::rows::{Batch, table};
use crate::cores::Core;
use crate::cores::backups::Trigger;
use crate::platform::disk::NodeDisk;
use crate::platform::metrics::added::AddedMetric;
use crate::shard::Shard;

pub(crate) const STEP_HOOKS_MAX: usize = 1000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the implementation of a job's kind, or `None` if it is not configured.
pub(crate) type Replayers =
    fn(&Rc<Core>, &Rc<Shard<NodeDisk>>, &Selection) -> Option<Rc<dyn Replayer>>;

/// Starts a task for each job of the shard that keeps a cursor, including jobs added later.
/// Requests a backup when a job of any kind ends, and reports the jobs that a restore has paused.
pub(crate) async fn supervise(core: Rc<Core>, shard: Rc<Shard<NodeDisk>>, replayer: Replayers) {
    for id in restored::jobs(&shard.store.state()) {
        let id = id.to_string();
        let text = format!("{} {}", restored::message(&id), restored::next_step(&id));
        let text = core.config.borrow().in_commands(&text);
        tracing::warn!(replay = %id, shard = %shard.id, "replay_restored: {text}");
    }
    let mut seen = HashSet::new();
    while !core.is_stopping() {
        core.host.sleep(TICK).await;
        publish_restored(&core);
        let state = shard.store.state();
        let previous = std::mem::take(&mut seen);
        for (_, part) in parts(&state).filter(|(_, part)| !part.state.is_ended()) {
            seen.insert(part.id);
            if !previous.contains(&part.id)
                && let Some(selection) = job::selection_of(&state, &part)
                && selection.is_paged()
            {
                let task = Task {
                    core: Rc::clone(&core),
                    shard: Rc::clone(&shard),
                    id: part.id,
                    replayer: replayer(&core, &shard, &selection),
                    selection: Rc::new(selection),
                    watched: Watched::default(),
                };
                core.host.start(TaskClass::Dispatch, task.run());
            }
        }
        if !previous.is_subset(&seen) {
            core.backups.request_early(Trigger::Admin);
        }
    }
}

fn publish_restored(core: &Core) {
    let has_jobs = |shard: &Rc<Shard<_>>| !restored::jobs(&shard.store.state()).is_empty();
    let has_jobs = core.shards.borrow().iter().any(has_jobs);
    let metrics = &core.observer.metrics;
    metrics.set_at(AddedMetric::ReplayRestored, 0, has_jobs.into());
}

struct Task {
    core: Rc<Core>,
    shard: Rc<Shard<NodeDisk>>,
    id: ReplayId,
    selection: Rc<Selection>,
    replayer: Option<Rc<dyn Replayer>>,
    watched: Watched,
}

impl Task {
    fn part(&self) -> Option<(u16, Part)> {
        let state = self.shard.store.state();
        part_of(self.id, |number| state.meta().counter(number))
    }

    /// Uses the budget of each tick in as many steps as it takes.
    async fn run(mut self) {
        let host = Rc::clone(&self.core.host);
        let shards = 0..self.core.keeper.facts().shards;
        let shards = shards
            .filter(|shard| self.selection.kind.runs_on(*shard))
            .count() as u64;
        let (mut pace, mut budget, mut next_tick_us) = (Pace::default(), 0, 0u64);
        loop {
            if budget == 0 {
                let wait_us = next_tick_us.saturating_sub(host.mono_us());
                host.sleep(Duration::from_micros(wait_us)).await;
                next_tick_us = host.mono_us() + TICK.as_micros() as u64;
            }
            let Some((slot, part)) = self.part() else {
                return;
            };
            if part.state.is_ended() || self.core.is_stopping() {
                return;
            }
            if part.state != ReplayState::Running {
                (self.watched, budget) = (Watched::default(), 0);
            } else if self.watched.keeps_dying(&self.shard.store.state()) {
                pause_dying(&self.shard, slot, part, host.wall_ms());
                budget = 0;
            } else if budget == 0 {
                budget = pace.take(part.per_second, shards).min(STEP_HOOKS_MAX);
            } else {
                match self.step(&part, budget).await {
                    Ok(used) => budget = budget.saturating_sub(used),
                    Err(error) => {
                        self.record_error(&error.to_string()).await;
                        host.sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        }
    }

    /// Runs and commits one step. Returns how much of `limit` it used.
    async fn step(&mut self, part: &Part, limit: usize) -> Result<usize, Box<dyn Error>> {
        let (id, store) = (self.id, &self.shard.store);
        let kind = match self.selection.kind {
            job::Kind::Events => "history on disk",
            kind => kind.word(),
        };
        let replayer = self
            .replayer
            .clone()
            .ok_or_else(|| format!("the {kind} is not configured"))?;
        let cursor = job::cursor_of(&store.state(), id).to_vec();
        let page = Page {
            selection: Rc::clone(&self.selection),
            started_at_ms: part.started_at_ms,
            cursor: cursor.clone(),
            limit,
            dry_run: false,
            replay: Some(id),
        };
        let step = replayer.step(page).await?;
        let used = (step.moved + step.skipped) as usize;
        let is_idle = used == 0 && !step.is_end && step.cursor == cursor;
        // The job can have been cancelled or replaced in the meantime.
        let Some((slot, mut part)) = self.part().filter(|_| !is_idle) else {
            return Ok(limit);
        };
        let (mut batch, now_ms) = (step.batch, self.core.host.wall_ms());
        part.moved += step.moved;
        part.skipped += step.skipped;
        batch.record(part.count_record(slot, now_ms));
        batch.put(table::REPLAY_CURSORS, job::key(id), step.cursor);
        batch.delete(table::REPLAY_CURSORS, job::error_key(id));
        let needs_backup =
            self.selection.kind.stores_copies() && part.moved > 0 && self.core.backups.is_on();
        if step.is_end && !needs_backup && !part.state.is_ended() {
            part.state = ReplayState::Done;
            batch.record(part.state_record(slot, now_ms));
        }
        let deliveries = Rc::new(RefCell::new(step.deliveries));
        let (dispatch, added) = (self.shard.dispatch.clone(), Rc::clone(&deliveries));
        let on_delivery = move |seq, sink| {
            dispatch.set_replay_id(seq, sink, id);
            added.borrow_mut().push((seq, sink));
        };
        self.shard
            .commit
            .write_rows_with(batch, on_delivery)
            .await?;
        for (seq, sink) in deliveries.take() {
            self.watched.add(seq, sink);
        }
        if part.state == ReplayState::Done {
            self.log_done(&part);
        } else if step.is_end && needs_backup {
            self.finish_after_backup().await?;
        }
        Ok(used)
    }

    /// Ends the job once a backup has its deliveries. Returns early if the job stops running.
    async fn finish_after_backup(&self) -> Result<(), Box<dyn Error>> {
        let (host, backups) = (&self.core.host, &self.core.backups);
        let begun = backups.begun();
        backups.request_early(Trigger::Admin);
        while let Some((slot, mut part)) = self.part()
            && part.state == ReplayState::Running
            && !self.core.is_stopping()
        {
            match backups.outcome_since(&begun) {
                None => {}
                Some(Err(cause)) => {
                    let error = format!("all hooks are queued; waiting for a backup ({cause})");
                    self.record_error(&error).await;
                }
                Some(Ok(())) => {
                    part.state = ReplayState::Done;
                    let mut batch = Batch::default();
                    batch.record(part.state_record(slot, host.wall_ms()));
                    batch.delete(table::REPLAY_CURSORS, job::error_key(self.id));
                    self.shard.commit.write_rows(batch).await?;
                    self.log_done(&part);
                    break;
                }
            }
            host.sleep(TICK).await;
        }
        Ok(())
    }

    fn log_done(&self, part: &Part) {
        tracing::info!(replay = %self.id, shard = %self.shard.id, moved = part.moved,
            skipped = part.skipped, "replay done");
    }

    /// Logs an error and stores it for the admin API, unless it repeats the last one.
    async fn record_error(&self, error: &str) {
        let last = job::error_of(&self.shard.store.state(), self.id);
        if last.as_deref() == Some(error) || self.part().is_none() {
            return;
        }
        tracing::warn!(replay = %self.id, shard = %self.shard.id, error, "replay step failed; retrying");
        let mut batch = Batch::default();
        batch.put(table::REPLAY_CURSORS, job::error_key(self.id), error);
        // If the store itself fails, the log line has to do.
        let _ = self.shard.commit.write_rows(batch).await;
    }
}
