//! Runs one replay job in one shard: paces its steps, commits each with its counts, and pauses the job if most of its
//! deliveries become dead letters again. Runs on the shard's core.
//!
//! A *part* is one shard's share of a job, and a *step* moves some of its hooks in one commit. A part that works alone
//! gets a budget of hooks in each tick.
//!
//! A job with parts in several shards is *merged*, so that the oldest hooks of the node go first. Hooks are ordered by
//! the *stamp* in their IDs. The parts meet in [`ankusa_routing::order::Replays`], and send in *rounds*:
//!
//! 1. Each part offers its next hooks.
//! 2. The round grants each part its hooks up to a common limit.
//! 3. The part sends them, waits until their deliveries have started, and offers again.

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use ankusa_commit::rows::{Batch, table};
use ankusa_cores::Core;
use ankusa_delivery::ReplayId;
use ankusa_limits::budget::Shortage;
use ankusa_routing::order::{ENDED, Grant, Replays, stamp_of};
use ankusa_wal::state::RowState;
use ankusa_wal::{Disk, HookId, Host, Seq, SinkNo};

use super::job::{self, Page, Replayer, Selection, Sum};
use super::pace::{self, AUTO_TICK, AutoPace, Pace, RATE_AUTO, ROW_WAIT_US, TICK, Watched};
use super::runner::Handles;
use super::{Part, Pause, ReplayState, part_of};

/// The limit on the hooks that a job may move in one tick.
pub const STEP_HOOKS_MAX: usize = 1000;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How soon a part checks again for a round that is overdue.
const ROUND_POLL: Duration = Duration::from_millis(2);

/// What one step has used of the job's rate.
#[derive(Default)]
struct Used {
    hooks: usize,
    /// How many of `hooks` come from split requests, not counting the first hook of each request.
    elements: usize,
}

/// This part's place in the rounds of a merged job.
#[derive(Default)]
struct Turn {
    /// The part's next hooks. `None` if they must be looked up again.
    upcoming: Option<Vec<HookId>>,
    /// The last hook that the current round grants. `None` while the part has no share of a round.
    until: Option<HookId>,
    /// How many of the part's offered letters the round has counted, and the part has not sent yet.
    counted: usize,
    /// Whether the last step stored the hooks of a split request, in a job with `RATE_AUTO`. The next step then waits
    /// until the sinks can take more.
    has_sent_batch: bool,
}

pub(super) struct Task<D: Disk> {
    host: Rc<dyn Host>,
    shard: Handles<D>,
    core: Option<Rc<Core>>,
    environment: Option<Rc<dyn super::runner::Environment>>,
    id: ReplayId,
    selection: Rc<Selection>,
    replayer: Option<Rc<dyn Replayer>>,
    /// The cursor of a job that does not store it.
    cursor: Vec<u8>,
    watched: Watched,
    /// When the last step ended.
    stepped_us: u64,
    turn: Turn,
    /// This part has sent all its hooks before this stamp.
    reached: u64,
}

impl<D: Disk> Task<D> {
    pub(super) fn new(
        shard: Handles<D>,
        core: Option<Rc<Core>>,
        environment: Option<Rc<dyn super::runner::Environment>>,
        id: ReplayId,
        selection: Selection,
        replayer: Option<Rc<dyn Replayer>>,
    ) -> Task<D> {
        Task {
            host: Rc::clone(shard.commit.host()),
            shard,
            core,
            environment,
            id,
            selection: Rc::new(selection),
            replayer,
            cursor: Vec::new(),
            watched: Watched::default(),
            stepped_us: 0,
            turn: Turn::default(),
            reached: 0,
        }
    }

    /// Returns the job's slot in the shard's counters, and its part. `None` once another job has taken the slot.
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
            self.reached = ENDED;
            self.report();
        }
    }

    /// Where the parts of a merged job form their rounds. `None` unless the job has parts in other shards.
    fn rounds(&self) -> Option<&Replays> {
        (self.shard.dispatch.replays()).filter(|_| !self.selection.kind.stores_copies())
    }

    /// Publishes `reached`, so that the other shards may deliver their replayed hooks up to that stamp.
    fn report(&self) {
        if self.rounds().is_some() {
            self.shard.dispatch.report_replay(self.id, self.reached);
        }
    }

    /// Uses the budget of each tick, or the part's share of each round, in as many steps as it takes.
    async fn run_steps(&mut self, shards: u64) {
        let host = Rc::clone(&self.host);
        let runs = |shard: &u64| self.selection.kind.runs_on(*shard as u16);
        let shards = (0..shards).filter(runs).count() as u64;
        let (mut pace, mut budget, mut next_tick_us) = (Pace::default(), 0, 0u64);
        let mut auto = AutoPace::default();
        loop {
            if budget == 0 {
                let wait_us = next_tick_us.saturating_sub(host.mono_us());
                host.sleep(Duration::from_micros(wait_us)).await;
                next_tick_us = host.mono_us() + TICK.as_micros() as u64;
            }
            let Some((slot, part)) = self.part() else {
                return;
            };
            if part.state.is_ended() || self.is_stopping() {
                return;
            }
            if !self.keeps_running(slot, part) {
                // The operator can resume the job before the next tick. It must then not be paused again for the same
                // dead letters.
                (self.watched, budget) = (Watched::default(), 0);
                self.turn.upcoming = None;
            } else if self.rounds().is_some() {
                let wait = self.take_turn(&part).await;
                next_tick_us = host.mono_us() + wait.as_micros() as u64;
            } else if budget == 0 && part.per_second == RATE_AUTO {
                let waited_us = host.mono_us() - self.stepped_us;
                if !self.has_saturated_sink() {
                    budget = auto.take(waited_us, STEP_HOOKS_MAX);
                }
                next_tick_us = host.mono_us() + self.poll_interval(AUTO_TICK).as_micros() as u64;
            } else if budget == 0 {
                budget = pace.take(part.per_second, shards).min(STEP_HOOKS_MAX);
            } else if let Some(used) = self.try_step(&part, budget).await {
                pace.overdraw(used.hooks.saturating_sub(budget));
                budget = budget.saturating_sub(used.hooks);
                if part.per_second == RATE_AUTO {
                    // Give the dispatcher time to queue the step's deliveries.
                    next_tick_us = self.stepped_us + AUTO_TICK.as_micros() as u64;
                }
            }
        }
    }

    /// Returns whether the part may take a step. Pauses it if most of the deliveries of any part of the job have become
    /// dead letters again.
    fn keeps_running(&self, slot: u16, mut part: Part) -> bool {
        let (id, shard) = (self.id.0, self.shard.id);
        let is_asked = (self.rounds()).is_some_and(|rounds| rounds.take_pause(id, shard));
        if part.state != ReplayState::Running {
            return false;
        }
        self.report();
        if !is_asked {
            if !self.watched.keeps_dying(&self.shard.store.state()) {
                return true;
            }
            self.rounds()
                .inspect(|rounds| rounds.pause_others(id, shard));
            tracing::warn!(replay = %part.id, %shard,
                "replay paused: the resent hooks became dead letters again; fix the sink and resume");
        }
        part.state = ReplayState::Paused(Pause::KeepsDying);
        self.shard.put(part.state_record(slot, self.host.wall_ms()));
        false
    }

    /// Does the next thing for a part of a merged job: finds its next hooks, offers them, or sends those that a round has
    /// granted. Returns how long to wait.
    async fn take_turn(&mut self, part: &Part) -> Duration {
        let limit = pace::round_hooks_max(part.per_second);
        let upcoming = match (self.turn.upcoming.take(), self.replayer.clone()) {
            (None, Some(replayer)) => replayer.upcoming(self.page(part, limit)).await,
            (known, _) => known.unwrap_or_default(),
        };
        let Some(&first) = upcoming.first() else {
            // The part has no hooks left to offer. It runs a step outside the rounds, which records that the part is
            // done.
            self.turn.until = None;
            let used = self.try_step(part, limit).await;
            return if used.is_some() {
                ROUND_POLL
            } else {
                Duration::ZERO
            };
        };
        self.reached = self.reached.max(stamp_of(first));
        self.report();
        self.turn.until.take_if(|until| *until < first);
        if self.turn.until.is_none() {
            let wait = self.offer(part, &upcoming);
            if self.turn.until.is_none() {
                self.turn.upcoming = Some(upcoming);
                return wait;
            }
        }
        if self.turn.has_sent_batch && self.has_saturated_sink() {
            self.turn.upcoming = Some(upcoming);
            return self.poll_interval(ROUND_POLL);
        }
        self.turn.has_sent_batch = false;
        let used = self.try_step(part, limit).await.unwrap_or_default();
        // A step can send more than the round has counted: a split request stores many hooks, and the last hook of an
        // offer can have further dead letters. Those are added to the round, so that they count against the rate.
        let counted = (used.hooks - used.elements).min(self.turn.counted);
        self.turn.counted -= counted;
        if let Some(rounds) = self.rounds().filter(|_| used.hooks > counted) {
            rounds.add_to_round(self.id.0, used.hooks - counted);
        }
        if used.elements > 0 {
            if part.per_second == RATE_AUTO {
                // Keep `turn.until`, so that the part sends the rest of its share without a new round. Otherwise the
                // job would stall. At an ordered sink, the later hooks that other parts have sent in this round wait
                // for that rest, and no new round begins while they wait.
                self.turn.has_sent_batch = true;
                return ROUND_POLL;
            }
            self.turn.until = None;
        }
        Duration::ZERO
    }

    /// Asks for a share of the next round, once the hooks of the last one have started. Otherwise a shard with a short
    /// queue would overtake one with a long queue. Returns how long to wait if the part gets no share.
    fn offer(&mut self, part: &Part, upcoming: &[HookId]) -> Duration {
        let (now_us, per_second) = (self.host.mono_us(), part.per_second);
        // Give the dispatcher time to queue the last step's deliveries.
        let queued = ROUND_POLL.saturating_sub(Duration::from_micros(now_us - self.stepped_us));
        if !queued.is_zero() {
            return queued;
        }
        let is_behind = match per_second {
            RATE_AUTO => self.has_saturated_sink(),
            _ => self.has_unstarted_row(),
        };
        let (now_ms, poll) = (now_us / 1000, self.poll_interval(ROUND_POLL));
        let Some(rounds) = self.rounds().filter(|_| !is_behind) else {
            return poll;
        };
        let size = |last| pace::next_round(last, per_second, now_ms);
        match rounds.offer(self.id.0, self.shard.id, upcoming, now_ms, size) {
            Grant::Until(id) => {
                self.turn.until = Some(id);
                self.turn.counted = upcoming.partition_point(|own| *own <= id);
                Duration::ZERO
            }
            Grant::NotYet(last) => {
                let due_ms = pace::next_round_ms(last, per_second);
                // The longer the other parts are overdue, the less often this one looks.
                let wait_ms = match due_ms.checked_sub(now_ms) {
                    Some(left_ms) => left_ms,
                    None if last.planned == 0 => 0,
                    None => (now_ms - due_ms) / 4,
                };
                Duration::from_millis(wait_ms).clamp(ROUND_POLL, TICK)
            }
        }
    }

    /// How soon to check the sinks again. The interval grows with the time since the last step.
    fn poll_interval(&self, least: Duration) -> Duration {
        Duration::from_micros((self.host.mono_us() - self.stepped_us) / 20).clamp(least, TICK)
    }

    /// Whether the job has waited long enough for the deliveries of its last step. The wait is limited, because a
    /// delivery may never succeed.
    fn has_waited_enough(&self) -> bool {
        self.host.mono_us() - self.stepped_us >= ROW_WAIT_US
    }

    fn has_saturated_sink(&self) -> bool {
        let state = self.shard.store.state();
        self.watched.newest().into_iter().any(|(sink, seq)| {
            let row = state.row_of(seq, sink).map(|row| state.row(row).state);
            // In an ordered sink, a delivery can be blocked by an earlier dead letter. The job does not wait for such a
            // delivery, because it may itself have yet to send that dead letter.
            let is_pending = matches!(row, Some(RowState::Due { .. }))
                && !self.has_waited_enough()
                && self.shard.dispatch.group_wait(seq, sink) != Some("dead_letter");
            self.shard.dispatch.is_saturated(sink, is_pending)
        })
    }

    fn has_unstarted_row(&mut self) -> bool {
        let dispatch = &self.shard.dispatch;
        (self.watched).note_queues(|sink| dispatch.sink_load(sink).0 as usize);
        let is_unstarted =
            |(seq, sink)| dispatch.is_about_to_start(seq, sink, self.watched.queued(sink));
        !self.has_waited_enough() && self.watched.newest_first().any(is_unstarted)
    }

    /// Returns how many hooks the next step may store, so that room remains for new hooks. `usize::MAX` means no limit.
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

    fn page(&self, part: &Part, limit: usize) -> Page {
        Page {
            selection: Rc::clone(&self.selection),
            started_at_ms: part.started_at_ms,
            cursor: match self.selection.stores_cursor() {
                true => job::cursor_of(&self.shard.store.state(), self.id).to_vec(),
                false => self.cursor.clone(),
            },
            limit,
            until: self.turn.until,
            dry_run: false,
            replay: Some(self.id),
            counts_decisions: false,
        }
    }

    /// Runs one step. If it fails, records the error, waits, and returns `None`.
    async fn try_step(&mut self, part: &Part, limit: usize) -> Option<Used> {
        match self.step(part, limit).await {
            Ok(used) => {
                self.stepped_us = self.host.mono_us();
                Some(used)
            }
            Err(error) => {
                self.cursor.clear();
                self.replayer
                    .as_deref()
                    .inspect(|replayer| replayer.rewind());
                self.record_error(&error.to_string()).await;
                self.host.sleep(RETRY_INTERVAL).await;
                None
            }
        }
    }

    /// Runs and commits one step. Returns how much of `limit` it used.
    async fn step(&mut self, part: &Part, limit: usize) -> Result<Used, Box<dyn Error>> {
        let (id, stores_cursor) = (self.id, self.selection.stores_cursor());
        let kind = match self.selection.kind {
            job::Kind::Events => "history on disk",
            kind => kind.word(),
        };
        let replayer = self.replayer.clone().ok_or_else(|| {
            let condition = self.selection.condition.as_deref();
            match condition.and_then(|text| ankusa_routing::Condition::compile(text).err()) {
                Some(error) => format!("the job's `where` is invalid, so cancel the job: {error}"),
                None => format!("the {kind} is not configured"),
            }
        })?;
        let room = self.room().await?;
        let home = self.core.as_ref().and_then(|core| core.home().ok());
        let sink_names = home.as_ref().map(|home| home.hold_sink_names());
        let page = self.page(part, limit.min(room));
        let cursor = page.cursor.clone();
        let step = replayer.step(page).await?;
        // A skipped dead letter costs no read, so it does not count against the rate.
        let handled = step.moved + step.mismatches + if stores_cursor { step.skipped } else { 0 };
        let used = Used {
            hooks: handled as usize + step.extra_hooks,
            elements: step.extra_hooks,
        };
        let is_idle = used.hooks == 0 && !step.is_end && step.cursor == cursor;
        // A step that made no progress is not committed, and neither is one of a job whose slot another job has taken.
        // It uses up the whole limit, so that the task waits before it tries again.
        let Some((slot, mut part)) = self.part().filter(|_| !is_idle) else {
            return Ok(Used {
                hooks: limit,
                elements: 0,
            });
        };
        let (mut batch, now_ms) = (step.batch, self.host.wall_ms());
        if stores_cursor {
            batch.put(table::REPLAY_CURSORS, job::key(id), step.cursor);
        } else {
            self.cursor = step.cursor;
            if cursor.is_empty() {
                // An empty cursor means that the search of the dead letters has started from the beginning. It finds
                // the skipped ones again, so their count is reset.
                part.skipped = 0;
            } else if step.moved + step.skipped == 0 && !step.is_end {
                self.host.yield_now().await;
                return Ok(Used::default());
            }
        }
        if !self.selection.is_by_name() {
            batch.delete(table::REPLAY_CURSORS, job::error_key(id));
        }
        if step.has_gap {
            batch.put(table::REPLAY_CURSORS, job::gap_key(id), "1");
        }
        for (sum, count) in [
            (Sum::Duplicates, step.duplicates),
            (Sum::Mismatches, step.mismatches),
        ] {
            if count > 0 {
                let total = sum.of(&self.shard.store.state(), id) + count;
                batch.put(table::REPLAY_CURSORS, sum.key(id), total.to_be_bytes());
            }
        }
        part.moved += step.moved;
        part.skipped += step.skipped;
        batch.record(part.count_record(slot, now_ms));
        let has_copies = self.selection.kind.stores_copies() && part.moved > 0;
        let with_backups = (self.environment.clone()).filter(|own| has_copies && own.has_backups());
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
        // IMPORTANT: this must also run after an error. The shard keeps the delivery records of a failed write, so the
        // deliveries are due in either case.
        self.schedule(&step.made_due);
        drop(sink_names);
        written?;
        if step.moved > 0 && self.rounds().is_some() {
            // Wait until the other shards can see the step's deliveries to ordered sinks. A job with a stored cursor
            // makes copies of its hooks, and those are in the shard that takes this core's new hooks.
            match home.filter(|_| stores_cursor) {
                Some(home) => home.dispatch.until_published(self.id).await,
                None => self.shard.dispatch.until_published(self.id).await,
            }
        }
        for (seq, sink) in deliveries.take() {
            self.watched.add(seq, sink);
        }
        if part.state == ReplayState::Done {
            self.log_done(&part);
        } else if let Some(environment) = with_backups.filter(|_| step.is_end) {
            self.finish_after_backup(&*environment).await?;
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

    /// Ends the job once a backup has its deliveries. The copies that the job has stored are not in the intake log, so
    /// only a backup protects them from the loss of the host. Returns early if the job stops running.
    async fn finish_after_backup(
        &self,
        environment: &dyn super::runner::Environment,
    ) -> Result<(), Box<dyn Error>> {
        let (host, begun) = (&self.host, environment.request_backup());
        while let Some((slot, mut part)) = self.part()
            && part.state == ReplayState::Running
            && !self.is_stopping()
        {
            match environment.backup_outcome(&begun) {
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
        // A job that selects only by name has no table rows, and adding one would change the format of the store.
        if self.selection.is_by_name() {
            return;
        }
        let mut batch = Batch::default();
        batch.put(table::REPLAY_CURSORS, job::error_key(self.id), error);
        // If this write fails too, the error is only in the log.
        let _ = self.shard.commit.write_rows(batch).await;
    }
}
