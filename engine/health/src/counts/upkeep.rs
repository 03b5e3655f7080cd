//! Saves, expires and checks the counts of a core's shards. Runs on that core.
//!
//! The hourly counts change in memory, and are saved with the shard's commits. The *check* compares what has entered
//! each sink with what has ended or is still stored, and gives any *difference* to `status`. Each start and clean stop
//! is noted, so that the next start can mark the hours that a crash has left inexact.

use std::rc::Rc;
use std::time::Duration;

use ankusa_cores::Core;
use ankusa_cores::shard::Shard;
use ankusa_routing::yield_if_due;
use ankusa_runtime::metrics::Metric;
use ankusa_wal::state::tally;
use ankusa_wal::{Disk, Host, State, TaskClass};

use super::marks::{self, Marks, RETENTION_HOURS};
use super::{Cursor, Scope, sum_by};
use crate::losses::was_restore_lossy;
use crate::{Health, gaps};

/// How often changed counts are queued for the shard's next commit.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The counts are checked after this many saves, plus one save for every `ENTRIES_PER_SAVE` counts that the shard
/// has.
const SAVES_PER_CHECK: usize = 10;
const ENTRIES_PER_SAVE: usize = 2000;
/// The limit on the counts of a shard. Above it, the oldest hours are deleted early.
const ENTRIES_MAX: usize = 1 << 21;
/// How long `status` shows a difference that does not change.
const VISIBLE_HOURS: u32 = 24;

/// Notes the start in each shard of the core, and starts the tasks that save, expire and check the counts. Call it
/// before the core accepts requests.
pub fn start(core: &Rc<Core>, health: &Health) {
    let (now, incarnation) = (
        tally::hour_at(core.host().wall_ms()),
        core.store().facts().incarnation,
    );
    for shard in core.shards().iter() {
        let mut state = shard.store.state_mut();
        // `is_new` means that the shard has no uncounted hooks from an earlier run. That is also true of a shard that
        // this process has just created, even if it has already been filled from the intake log.
        let has_hooks = state.live_hooks() > 0 || state.finished().parts() > 0;
        let is_new = shard.report.fresh || !has_hooks;
        let uptime = health.uptime();
        if has_hooks || marks::has_started(&state) {
            uptime.note_earlier_run();
        }
        if shard.id.0 == 0 {
            uptime.note_store(|| gaps::copy::read(&state));
        }
        tally::add_live_sinks(&mut state);
        marks::start(
            &mut state,
            now,
            incarnation,
            is_new,
            was_restore_lossy(core, health),
        );
        note_loss(core, &mut state);
        // The start is written even if no hook follows. Otherwise a crash would look like the last clean stop.
        write_now(shard, &mut state);
        core.host().start(
            TaskClass::Maintenance,
            run(Rc::clone(core), Rc::clone(shard), now),
        );
    }
}

/// Queues the changed counts and starts a commit, instead of waiting for the commit of the next hook.
fn write_now<D: Disk>(shard: &Shard<D>, state: &mut State) {
    tally::request_save(state);
    while let Some(record) = tally::take_unsaved(state) {
        shard.store.enqueue(record);
    }
    shard.commit.nudge();
}

/// Marks the counts as inexact if `status` reports that stored hooks may have been lost. A loss by a restore also sets
/// `PossibleLossResendFrom`. It is skipped here, because `start` marks it.
fn note_loss(core: &Core, state: &mut State) {
    let gauge = |metric| core.registry().total(metric, 0);
    let at_s = gauge(Metric::PossibleLoss);
    if at_s > 0 && gauge(Metric::PossibleLossResendFrom) == 0 {
        marks::data_loss(state, tally::hour_at(at_s * 1000));
    }
}

/// Notes a clean stop in the shard. Call it before the final checkpoint.
pub fn stop<D: Disk>(core: &Core, shard: &Shard<D>) {
    // A node that has not served has not checked whether the previous run crashed. A note of a clean stop would hide
    // that crash.
    if core.ingest().is_some() {
        marks::stop(
            &mut shard.store.state_mut(),
            tally::hour_at(core.host().wall_ms()),
        );
    }
}

async fn run<D: Disk>(core: Rc<Core>, shard: Rc<Shard<D>>, mut hour: u32) {
    let (host, mut saves_left) = (core.host(), 0);
    while !core.is_stopping() {
        let now = tally::hour_at(host.wall_ms());
        if std::mem::replace(&mut hour, now) != now {
            marks::run(&mut shard.store.state_mut(), now);
        }
        if saves_left == 0 {
            note_loss(&core, &mut shard.store.state_mut());
            expire(host, &shard, tally::hour_at(host.expiry_ms())).await;
            check(&core, &shard, now).await;
            saves_left = SAVES_PER_CHECK + tally::entries(&shard.store.state()) / ENTRIES_PER_SAVE;
        }
        saves_left -= 1;
        tally::request_save(&mut shard.store.state_mut());
        host.sleep(SAVE_INTERVAL).await;
    }
}

/// The hour before which counts must be deleted next, if any. Counts expire after `RETENTION_HOURS`. If the shard has
/// more than `ENTRIES_MAX` entries, the oldest sixteenth of the kept hours is deleted too.
fn next_cutoff(kept_from: u32, now: u32, entries: usize) -> Option<u32> {
    let oldest = now.saturating_sub(RETENTION_HOURS);
    match kept_from < oldest {
        true => Some(oldest),
        false => (entries > ENTRIES_MAX && kept_from < now)
            .then(|| kept_from + (now - kept_from).div_ceil(16)),
    }
}

async fn expire<D: Disk>(host: &dyn Host, shard: &Shard<D>, now: u32) {
    let mut kept_from = Marks::read(&shard.store.state(), now).kept_from;
    let entries = || tally::entries(&shard.store.state());
    while let Some(cutoff) = next_cutoff(kept_from, now, entries()) {
        kept_from = cutoff;
        marks::keep_from(&mut shard.store.state_mut(), cutoff);
        for _ in (0..).take_while(|at| tally::trim(&mut shard.store.state_mut(), *at, cutoff)) {
            yield_if_due(host).await;
        }
    }
}

async fn check<D: Disk>(core: &Core, shard: &Shard<D>, now: u32) {
    let sum = sum_by(core.host(), shard, &Scope::all(), Cursor::next_series).await;
    let rows = sum
        .rows
        .into_iter()
        .map(|(name, counts)| (name, counts.difference));
    let mut found = Vec::from_iter(rows.filter(|(_, difference)| *difference > 0));
    let total = found.iter().map(|(_, difference)| difference).sum();
    if total > 0
        && marks::difference_since(&mut shard.store.state_mut(), now, total) + VISIBLE_HOURS < now
    {
        found.clear();
    }
    shard.differences.replace(found);
    core.gaps().record().load(sum.record);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_kept_for_90_days_unless_they_exceed_their_limit() {
        let (now, oldest) = (500_000, 500_000 - 2160);
        assert_eq!(next_cutoff(oldest - 1, now, 0), Some(oldest));
        assert_eq!(next_cutoff(oldest, now, ENTRIES_MAX), None);
        assert_eq!(
            next_cutoff(oldest, now, ENTRIES_MAX + 1),
            Some(oldest + 135)
        );
        assert_eq!(next_cutoff(now, now, usize::MAX), None);
    }
}
