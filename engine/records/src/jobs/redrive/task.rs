//! Runs one job in one shard: paces its steps, commits each with its counts, and pauses the job if most
//! of its deliveries become dead letters again.

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_cores::{Core, Trigger};
use ankusa_delivery::ReplayId;
use ankusa_routing::order::stamp_of;
use ankusa_runtime::budget::Shortage;
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, Host, Seq, SinkNo};

use super::job::{self, Page, Replayer, Selection};
use super::pace::{AUTO_ROW_WAIT_US, AUTO_TICK, AutoPace, Pace, RATE_AUTO, TICK, Watched};
use super::runner::Handles;
use super::{Part, Pause, ReplayState, part_of};

pub const STEP_HOOKS_MAX: usize = 1000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Task<D: Disk> {
    host: Rc<dyn Host>,
    shard: Handles<D>,
    core: Option<Rc<Core>>,
    id: ReplayId,
    selection: Rc<Selection>,
    replayer: Option<Rc<dyn Replayer>>,
    /// The cursor of a job that does not store it.
    cursor: Vec<u8>,
    watched: Watched,
    /// The stamp of [`job::Step::reached`].
    reached: u64,
}

impl<D: Disk> Task<D> {
    pub(super) fn new(
        shard: Handles<D>,
        core: Option<Rc<Core>>,
        id: ReplayId,
        selection: Selection,
        replayer: Option<Rc<dyn Replayer>>,
    ) -> Task<D> {
        Task {
            host: Rc::clone(shard.commit.host()),
            shard,
            core,
            id,
            selection: Rc::new(selection),
            replayer,
            cursor: Vec::new(),
            watched: Watched::default(),
            reached: 0,
        }
    }

    /// `None` once the job's slot has been reused.
    fn part(&self) -> Option<(u16, Part)> {
        let state = self.shard.store.state();
        part_of(self.id, |number| state.meta().counter(number))
    }

    fn is_stopping(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.is_stopping())
    }

    pub(super) async fn run(mut self, shards: u64) {
        self.run_steps(shards).await;
        if !self.is_stopping() {
            self.reached = u64::MAX;
            self.report();
        }
    }

    /// Lets the other shards deliver the hooks that they have replayed, up to those of this one.
    fn report(&self) {
        if !self.selection.kind.stores_copies() {
            self.shard.dispatch.report_replay(self.id, self.reached);
        }
    }

    /// Uses the budget of each tick in as many steps as it takes.
    async fn run_steps(&mut self, shards: u64) {
        let host = Rc::clone(&self.host);
        let runs = |shard: &u64| self.selection.kind.runs_on(*shard as u16);
        let shards = (0..shards).filter(runs).count() as u64;
        let (mut pace, mut budget, mut next_tick_us) = (Pace::default(), 0, 0u64);
        let (mut auto, mut stepped_us) = (AutoPace::default(), 0);
        loop {
            if budget == 0 {
                let wait_us = next_tick_us.saturating_sub(host.mono_us());
                host.sleep(Duration::from_micros(wait_us)).await;
                next_tick_us = host.mono_us() + TICK.as_micros() as u64;
            }
            let Some((slot, mut part)) = self.part() else {
                return;
            };
            if part.state.is_ended() || self.is_stopping() {
                return;
            }
            if part.state == ReplayState::Running {
                self.report();
            }
            if part.state != ReplayState::Running {
                (self.watched, budget) = (Watched::default(), 0);
            } else if self.watched.keeps_dying(&self.shard.store.state()) {
                part.state = ReplayState::Paused(Pause::KeepsDying);
                self.shard.put(part.state_record(slot, host.wall_ms()));
                tracing::warn!(replay = %part.id, shard = %self.shard.id,
                    "replay paused: the resent hooks became dead letters again; fix the sink and resume");
                // A resume can come before the next tick.
                (self.watched, budget) = (Watched::default(), 0);
            } else if budget == 0 && part.per_second == RATE_AUTO {
                let waited_us = host.mono_us() - stepped_us;
                if !self.has_saturated_sink(waited_us) {
                    budget = auto.take(waited_us, STEP_HOOKS_MAX);
                }
                let wait = Duration::from_micros(waited_us / 20).clamp(AUTO_TICK, TICK);
                next_tick_us = host.mono_us() + wait.as_micros() as u64;
            } else if budget == 0 {
                budget = pace.take(part.per_second, shards).min(STEP_HOOKS_MAX);
            } else {
                match self.step(&part, budget).await {
                    Ok(used) => {
                        pace.overdraw(used.saturating_sub(budget));
                        budget = budget.saturating_sub(used);
                        stepped_us = host.mono_us();
                        if part.per_second == RATE_AUTO {
                            // The dispatcher needs a turn to queue the rows.
                            next_tick_us = stepped_us + AUTO_TICK.as_micros() as u64;
                        }
                    }
                    Err(error) => {
                        self.cursor.clear();
                        self.record_error(&error.to_string()).await;
                        host.sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        }
    }

    fn has_saturated_sink(&self, waited_us: u64) -> bool {
        let state = self.shard.store.state();
        self.watched.newest().into_iter().any(|(sink, seq)| {
            let row = state.row_of(seq, sink).map(|row| state.row(row).state);
            let is_pending =
                matches!(row, Some(RowState::Due { .. })) && waited_us < AUTO_ROW_WAIT_US;
            let dispatch = &self.shard.dispatch;
            let is_awaited = !self.selection.kind.stores_copies()
                && dispatch.holds_up_replay(self.id, self.reached, sink, seq);
            dispatch.is_saturated(sink, is_pending && !is_awaited)
        })
    }

    /// How many hooks the next step may store, so that the job yields to new hooks.
    async fn room(&self) -> Result<usize, Shortage> {
        let commit = &self.shard.commit;
        if self.selection.kind.stores_copies() {
            return Ok(commit
                .room_for_copies()
                .await?
                .try_into()
                .unwrap_or(usize::MAX));
        }
        if self.selection.kind == job::Kind::Quarantine || self.selection.has_target() {
            commit.room_for_moves().await?;
        }
        Ok(usize::MAX)
    }

    /// Runs and commits one step. Returns how much of `limit` it used.
    async fn step(&mut self, part: &Part, limit: usize) -> Result<usize, Box<dyn Error>> {
        let (id, stores_cursor) = (self.id, self.selection.stores_cursor());
        let kind = match self.selection.kind {
            job::Kind::Events => "history on disk",
            kind => kind.word(),
        };
        let replayer = self
            .replayer
            .clone()
            .ok_or_else(|| format!("the {kind} is not configured"))?;
        let room = self.room().await?;
        let cursor = match stores_cursor {
            true => job::cursor_of(&self.shard.store.state(), id).to_vec(),
            false => self.cursor.clone(),
        };
        let home = self.core.as_ref().and_then(|core| core.home().ok());
        let sink_names = home.map(|home| home.hold_sink_names());
        let page = Page {
            selection: Rc::clone(&self.selection),
            started_at_ms: part.started_at_ms,
            cursor: cursor.clone(),
            limit: limit.min(room),
            dry_run: false,
            replay: Some(id),
            counts_decisions: false,
        };
        let step = replayer.step(page).await?;
        // A skipped dead letter costs no read, so it does not count against the rate.
        let used =
            (step.moved + if stores_cursor { step.skipped } else { 0 }) as usize + step.extra_hooks;
        let is_idle = used == 0 && !step.is_end && step.cursor == cursor;
        // The job can have been cancelled or replaced in the meantime.
        let Some((slot, mut part)) = self.part().filter(|_| !is_idle) else {
            return Ok(limit);
        };
        let (mut batch, now_ms) = (step.batch, self.host.wall_ms());
        if stores_cursor {
            batch.put(table::REPLAY_CURSORS, job::key(id), step.cursor);
        } else {
            self.cursor = step.cursor;
            if cursor.is_empty() {
                // The search has started again, and meets the skipped rows again.
                part.skipped = 0;
            } else if step.moved + step.skipped == 0 && !step.is_end {
                self.host.yield_now().await;
                return Ok(0);
            }
        }
        if !self.selection.is_by_name() {
            batch.delete(table::REPLAY_CURSORS, job::error_key(id));
        }
        if step.has_gap {
            batch.put(table::REPLAY_CURSORS, job::gap_key(id), "1");
        }
        if step.duplicates > 0 {
            let sum = job::duplicates_of(&self.shard.store.state(), id) + step.duplicates;
            batch.put(
                table::REPLAY_CURSORS,
                job::duplicates_key(id),
                sum.to_be_bytes(),
            );
        }
        part.moved += step.moved;
        part.skipped += step.skipped;
        batch.record(part.count_record(slot, now_ms));
        let has_copies = self.selection.kind.stores_copies() && part.moved > 0;
        let with_backups = (self.core.clone()).filter(|core| has_copies && core.backups.is_on());
        if step.is_end && with_backups.is_none() && !part.state.is_ended() {
            part.state = ReplayState::Done;
            batch.record(part.state_record(slot, now_ms));
        }
        let deliveries = Rc::new(RefCell::new(step.deliveries));
        let (dispatch, added) = (self.shard.dispatch.clone(), Rc::clone(&deliveries));
        let on_delivery = move |seq, sink| {
            dispatch.set_replay_id(seq, sink, id);
            added.borrow_mut().push((seq, sink));
        };
        let written = self.shard.commit.write_rows_with(batch, on_delivery).await;
        // IMPORTANT: also after an error, because a failed write does not take back delivery records.
        self.schedule(&step.made_due);
        drop(sink_names);
        written?;
        if let Some(id) = step.reached {
            // Copies go to the core's home shard.
            let home = self
                .core
                .as_ref()
                .and_then(|core| core.home().ok())
                .filter(|_| stores_cursor);
            match home {
                Some(home) => home.dispatch.until_published(self.id).await,
                None => self.shard.dispatch.until_published(self.id).await,
            }
            self.reached = self.reached.max(stamp_of(id));
            self.report();
        }
        for (seq, sink) in deliveries.take() {
            self.watched.add(seq, sink);
        }
        if part.state == ReplayState::Done {
            self.log_done(&part);
        } else if let Some(core) = with_backups.filter(|_| step.is_end) {
            self.finish_after_backup(&core).await?;
        }
        Ok(used)
    }

    /// Reports those of `rows` that are due to the dispatcher.
    fn schedule(&mut self, rows: &[(Seq, SinkNo)]) {
        for &(seq, sink) in rows {
            let state = self.shard.store.state();
            let row = state.row_of(seq, sink).map(|row| state.row(row).state);
            drop(state);
            if let Some(RowState::Due { .. }) = row {
                self.shard.dispatch.replayed(seq, sink, self.id);
                self.watched.add(seq, sink);
            }
        }
    }

    /// Ends the job once a backup has its deliveries. Returns early if the job stops running.
    async fn finish_after_backup(&self, core: &Core) -> Result<(), Box<dyn Error>> {
        let (host, backups) = (&self.host, &core.backups);
        let begun = backups.begun();
        backups.request_early(Trigger::Admin);
        while let Some((slot, mut part)) = self.part()
            && part.state == ReplayState::Running
            && !self.is_stopping()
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
        // A row would change the format of the store.
        if self.selection.is_by_name() {
            return;
        }
        let mut batch = Batch::default();
        batch.put(table::REPLAY_CURSORS, job::error_key(self.id), error);
        // If the store itself fails, the log line has to do.
        let _ = self.shard.commit.write_rows(batch).await;
    }
}
