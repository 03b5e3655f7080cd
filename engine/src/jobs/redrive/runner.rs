//! Runs the dead letter jobs of one shard. Each tick moves a batch of rows, at the job's rate.
//!
//! Invariants: a job queues at most [`SLICE_ROWS`] rows at once. The dispatcher learns of a row only after
//! its record has been applied. A job pauses itself if most of its deliveries become dead letters again. Runs
//! on the shard's core, in the dispatch task class.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::state::{DeadCursor, Row, RowState};
use ankusa_wal::{Delivery, DeliveryState, Disk, Host, Record, Seq, SinkNo, State, TaskClass};

use super::job::{Selection, selection_of};
use super::{Part, Pause, ReplayId, ReplayState};
use crate::delivery::dispatch::LaneState;
use crate::jobs::revive::{Reviver, Sources};
use crate::jobs::scan::dead_letters::{died_ms, received_ms};
use crate::shard::Shard;

/// How often a job gets a new budget.
pub(super) const TICK: Duration = Duration::from_millis(100);
const TICKS_PER_SECOND: u64 = 10;
/// Limit on the rows that a job moves per tick.
const SLICE_ROWS: usize = 256;
/// Most dead letters looked at in one turn.
pub(super) const SCAN_ROWS_MAX: usize = 2048;
/// Further turns per tick for a job whose filters match few dead letters.
const EXTRA_TURNS: usize = 64;
/// A tick is skipped if the store has more queued records than this, so that the moved rows and the counts
/// that follow them fit in one group.
const QUEUED_MAX: usize = 512;
/// How many recently moved rows are monitored for new failures.
const WATCHED_MAX: usize = 256;
/// The minimum number of monitored rows that must be dead again before a job pauses itself.
const DIED_MIN: usize = 10;

/// Starts a shard's runner, which runs until the process exits. `sources` returns a source's current sinks.
pub fn start<D: Disk>(host: &Rc<dyn Host>, shard: Rc<Shard<D>>, shards: u64, sources: Sources) {
    start_with(host, shard, shards, Reviver::new(Rc::clone(host), sources));
}

/// Like [`start`], with a reviver that may apply filters.
pub(crate) fn start_with<D: Disk>(
    host: &Rc<dyn Host>,
    shard: Rc<Shard<D>>,
    shards: u64,
    reviver: Reviver,
) {
    let tick_host = Rc::clone(host);
    host.spawn(
        TaskClass::Dispatch,
        Box::pin(async move {
            let mut runner = Runner::new(shards, Some(reviver));
            loop {
                tick_host.sleep(TICK).await;
                runner.tick(&shard, tick_host.wall_ms());
                for _ in 0..EXTRA_TURNS {
                    if !runner.is_behind() {
                        break;
                    }
                    tick_host.yield_now().await;
                    runner.advance(&shard, tick_host.wall_ms(), false);
                }
            }
        }),
    );
}

/// The in-memory progress of a part between ticks.
struct Walk {
    selection: Option<Selection>,
    /// Rows that it may still move in this tick.
    budget: usize,
    cursor: DeadCursor,
    pace: Pace,
    moved: u64,
    skipped: u64,
    was_running: bool,
    /// Moved rows that have not been reported to the dispatcher yet.
    unannounced: Vec<(Seq, SinkNo)>,
    watched: Watched,
}

/// One shard's share of a node-wide rate. Fractions of a row carry over to the next tick.
#[derive(Default)]
pub(super) struct Pace {
    /// The remainder, in units of `1 / (TICKS_PER_SECOND * shards)` rows.
    credit: u64,
}

impl Pace {
    /// Returns the number of dead letters that may be moved in this tick.
    pub(super) fn take(&mut self, per_second: u16, shards: u64) -> usize {
        let letter = TICKS_PER_SECOND * shards;
        self.credit += u64::from(per_second);
        let whole = self.credit / letter;
        self.credit %= letter;
        whole as usize
    }
}

/// The runner of one shard.
pub struct Runner {
    shards: u64,
    reviver: Option<Reviver>,
    walks: HashMap<ReplayId, Walk>,
}

/// The result of scanning one batch of dead letters.
pub(crate) struct Slice {
    rows: Vec<Delivery>,
    /// Hooks whose source was unknown and is configured again.
    to_revive: Vec<(Seq, SinkNo)>,
    pub skipped: u64,
    pub cursor: DeadCursor,
    pub is_end: bool,
}

impl Slice {
    pub(crate) fn moved(&self) -> usize {
        self.rows.len() + self.to_revive.len()
    }
}

impl Runner {
    /// Creates the runner for one of `shards` shards, which share each job's rate. Without a reviver, hooks
    /// whose source was unknown are skipped.
    pub fn new(shards: u64, reviver: Option<Reviver>) -> Runner {
        Runner {
            shards: shards.max(1),
            reviver,
            walks: HashMap::new(),
        }
    }

    /// Advances every running job of the shard by one slice.
    pub fn tick<D: Disk>(&mut self, shard: &Shard<D>, now_ms: u64) {
        self.advance(shard, now_ms, true);
    }

    /// Whether a job stopped searching before it had used its budget for this tick.
    fn is_behind(&self) -> bool {
        self.walks.values().any(|walk| walk.budget > 0)
    }

    fn advance<D: Disk>(&mut self, shard: &Shard<D>, now_ms: u64, is_new_tick: bool) {
        let parts: Vec<(u16, Part)> = super::parts(&shard.store.state()).collect();
        // This includes jobs whose slot has been reused by another job.
        for (id, walk) in &mut self.walks {
            announce(shard, *id, walk);
        }
        self.walks.retain(|id, walk| {
            let lives = parts
                .iter()
                .any(|(_, part)| part.id == *id && !part.state.is_ended());
            lives || !walk.unannounced.is_empty()
        });
        for (slot, part) in parts {
            let is_running = part.state == ReplayState::Running;
            if is_running && shard.store.queued() <= QUEUED_MAX {
                self.step(shard, slot, part, now_ms, is_new_tick);
            } else if let Some(walk) = self.walks.get_mut(&part.id) {
                walk.was_running &= is_running;
                walk.budget = 0;
            }
        }
    }

    fn step<D: Disk>(
        &mut self,
        shard: &Shard<D>,
        slot: u16,
        mut part: Part,
        now_ms: u64,
        is_new_tick: bool,
    ) {
        let walk = self.walks.entry(part.id).or_insert_with(|| Walk {
            selection: selection_of(&shard.store.state(), &part),
            budget: 0,
            cursor: DeadCursor::NEWEST,
            pace: Pace::default(),
            moved: part.moved,
            skipped: 0,
            was_running: true,
            unannounced: Vec::new(),
            watched: Watched::default(),
        });
        let selection = walk.selection.as_ref();
        if selection.is_some_and(Selection::is_paged) {
            return;
        }
        let mut budget = std::mem::take(&mut walk.budget);
        if !walk.was_running {
            // The job was resumed. Forget the earlier failures, so that they do not pause it again.
            walk.was_running = true;
            walk.watched = Watched::default();
        }
        if walk.watched.keeps_dying(&shard.store.state()) {
            walk.was_running = false;
            return pause_dying(shard, slot, part, now_ms);
        }
        if is_new_tick {
            budget = walk.pace.take(part.per_second, self.shards).min(SLICE_ROWS);
        }
        if budget == 0 {
            return;
        }
        let reviver = self.reviver.as_ref();
        let slice = find_selected(
            shard,
            selection,
            part.started_at_ms,
            walk.cursor,
            budget,
            now_ms,
            reviver,
        );
        if !slice.is_end {
            walk.budget = budget - slice.moved();
        }
        walk.cursor = slice.cursor;
        walk.skipped += slice.skipped;
        for delivery in &slice.rows {
            if !shard.store.enqueue(Record::Delivery(*delivery)) {
                // The queue is full. Restart the scan, which finds the remaining rows again.
                walk.cursor = DeadCursor::NEWEST;
                walk.skipped = 0;
                break;
            }
            walk.moved += 1;
            walk.unannounced.push((delivery.seq, delivery.sink));
        }
        if let Some(reviver) = reviver
            && !slice.to_revive.is_empty()
        {
            walk.moved += slice.to_revive.len() as u64;
            reviver.start(shard, slice.to_revive.clone());
        }
        (part.moved, part.skipped) = (walk.moved, walk.skipped);
        if !slice.rows.is_empty() || !slice.to_revive.is_empty() {
            put(shard, part.count_record(slot, now_ms));
        } else if slice.is_end && walk.unannounced.is_empty() {
            part.state = ReplayState::Done;
            put(shard, part.count_record(slot, now_ms));
            put(shard, part.state_record(slot, now_ms));
            tracing::info!(replay = %part.id, shard = %shard.id, moved = part.moved,
                skipped = part.skipped, "replay done");
        }
    }
}

/// Pauses a job whose deliveries become dead letters again.
pub(super) fn pause_dying<D: Disk>(shard: &Shard<D>, slot: u16, mut part: Part, now_ms: u64) {
    part.state = ReplayState::Paused(Pause::KeepsDying);
    put(shard, part.state_record(slot, now_ms));
    tracing::warn!(replay = %part.id, shard = %shard.id,
        "replay paused: the resent hooks became dead letters again; fix the sink and resume");
}

fn put<D: Disk>(shard: &Shard<D>, record: Record) {
    // If the queue is full, the next tick writes the record.
    shard.store.enqueue(record);
    shard.commit.nudge();
}

/// Reports moved rows to the dispatcher once their records have been applied.
fn announce<D: Disk>(shard: &Shard<D>, replay: ReplayId, walk: &mut Walk) {
    let moved = std::mem::take(&mut walk.unannounced);
    for (seq, sink) in moved {
        let row = {
            let state = shard.store.state();
            state.row_of(seq, sink).map(|row| state.row(row).state)
        };
        match row {
            Some(RowState::Dead { .. }) => walk.unannounced.push((seq, sink)),
            Some(RowState::Due { .. }) => {
                shard.dispatch.replayed(seq, sink, replay);
                walk.watched.add(seq, sink);
            }
            _ => {}
        }
    }
}

/// The deliveries that a job has moved most recently.
#[derive(Default)]
pub(super) struct Watched(VecDeque<(Seq, SinkNo)>);

impl Watched {
    pub(super) fn add(&mut self, seq: Seq, sink: SinkNo) {
        if self.0.len() == WATCHED_MAX {
            self.0.pop_front();
        }
        self.0.push_back((seq, sink));
    }

    /// Whether most of those that have ended are dead letters.
    pub(super) fn keeps_dying(&self, state: &State) -> bool {
        let (mut died, mut ended) = (0, 0);
        for (seq, sink) in &self.0 {
            match state.row_of(*seq, *sink).map(|row| state.row(row).state) {
                Some(RowState::Due { .. }) => {}
                Some(RowState::Dead { .. }) => (died, ended) = (died + 1, ended + 1),
                _ => ended += 1,
            }
        }
        died >= DIED_MIN && died * 2 > ended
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
        && wanted.died_period().contains(&died_ms(at_s, &hook.id.0))
}

/// Finds up to `budget` selected dead letters after `from`. Examines at most [`SCAN_ROWS_MAX`].
pub(crate) fn find_selected<D: Disk>(
    shard: &Shard<D>,
    selection: Option<&Selection>,
    started_at_ms: u64,
    from: DeadCursor,
    budget: usize,
    now_ms: u64,
    reviver: Option<&Reviver>,
) -> Slice {
    let state = shard.store.state();
    let mut slice = Slice {
        rows: Vec::new(),
        to_revive: Vec::new(),
        skipped: 0,
        cursor: from,
        is_end: selection.is_none(),
    };
    for _ in 0..SCAN_ROWS_MAX {
        if slice.is_end || slice.moved() == budget {
            break;
        }
        let (rows, next) = state.dead_letters(slice.cursor, 1);
        let Some(&row_id) = rows.first() else {
            slice.is_end = true;
            break;
        };
        slice.cursor = next;
        let row = state.row(row_id);
        let is_selected = selection.is_some_and(|s| is_selected(&state, s, started_at_ms, row));
        let Some(hook) = state.hook(row.slot).filter(|_| is_selected) else {
            continue;
        };
        let name = state.names().get(row.sink);
        if let Some(name) = name.filter(|name| Reviver::is_waiting(name)) {
            match reviver.is_some_and(|reviver| reviver.is_back(name)) {
                true => slice.to_revive.push((hook.seq, row.sink)),
                false => slice.skipped += 1,
            }
            continue;
        }
        if shard.dispatch.sink_state(row.sink) == LaneState::Gone {
            slice.skipped += 1;
            continue;
        }
        slice.rows.push(Delivery {
            seq: hook.seq,
            sink: row.sink,
            attempts: 0,
            due_ms: now_ms,
            state: DeliveryState::Due,
            reason: 0,
        });
    }
    slice
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: with one row per shard and tick as a minimum, a rate of 1 per second became 160.
    #[test]
    fn all_shards_together_keep_the_pace() {
        for (per_second, shards) in [(1, 16), (5, 2), (200, 16), (200, 64), (1_000, 1)] {
            let mut pace = Pace::default();
            let ticks = 100 * TICKS_PER_SECOND;
            let moved: usize = (0..ticks).map(|_| pace.take(per_second, shards)).sum();
            let asked = 100 * u64::from(per_second) / shards;
            assert_eq!(moved as u64, asked, "{per_second}/s over {shards} shards");
        }
    }
}
