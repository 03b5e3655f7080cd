//! What a shard notes about its own counts: since when it has them, and which hours are inexact.
//!
//! These *marks* are stored like the hourly counts, as counters of the shard itself, and so reach the disk and the
//! backups with them. A mark can only be raised. Hours are numbered from 1970.
//!
//! A [`Gap`] here is a range of hours with inexact counts. It is not the gap of `ankusa_runtime::gaps`, in which events
//! may have been missed. The functions change only the shard's state in memory, and run on its core.

use std::ops::Range;

use ankusa_cores::ingest::Unverified;
use ankusa_wal::state::tally::{self, Hourly};
use ankusa_wal::{HookId, State, TableId};
use serde::{Deserialize, Serialize};

/// How long counts are kept.
pub const RETENTION_HOURS: u32 = 90 * 24;

// The counters of the shard itself. Their numbers, and those of `Cause`, are stored.
/// A mark in the first hour whose counts are kept. Earlier hours have been deleted.
const KEPT_FROM: u8 = 32;
/// These three counters show how the previous run ended. `STARTS` is the number of starts, and `STOPS` is the value
/// that `STARTS` had at the last clean stop. `INCARNATION` is the store's incarnation number at a start. A restore
/// raises that number, so a change is taken for a restore.
const STARTS: u8 = 33;
const STOPS: u8 = 34;
const INCARNATION: u8 = 35;
/// Marks an hour in which the node ran. A value of N means that the node could change the counts of that hour and of
/// the N - 1 hours before it, so a crash makes all of them inexact. N can be more than 1, because a hook that leaves
/// quarantine is counted in the hour in which it was received.
const RUNNING: u8 = 36;
/// The sum of all *differences*, the hooks and deliveries that the counts cannot account for. It is noted in each
/// hour in which it changed.
const DIFFERENCE: u8 = 37;
/// The longest plausible time between the last `RUNNING` mark and a crash. A node notes every hour in which it
/// runs, so a longer time is downtime or a wrong clock.
const DISTANCE_HOURS_MAX: u32 = 24;
const ALL_HOURS: Range<u32> = 0..u32::MAX;

/// Why counts are inexact. Each cause is also a counter: a value of N in some hour marks that hour and the N - 1
/// hours before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The process ended without a clean stop, and lost the counts that it had not stored.
    Crash = 40,
    /// The store was restored after a loss of hooks, and lacks the counts since its backup.
    HostLoss = 41,
    /// The shard did not keep counts yet.
    NotCounted = 42,
    /// Stored data was damaged, and hooks may have been lost together with their counts.
    DataLoss = 43,
}

/// Hours whose counts are inexact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    /// What made the counts inexact.
    pub cause: Cause,
    /// The first affected hour, counted from 1970.
    pub first: u32,
    /// The last affected hour, which is included.
    pub last: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Marks {
    pub kept_from: u32,
    pub gaps: Vec<Gap>,
    /// The requests and connections that ended before their verification, as hour, kind and number.
    #[serde(default)]
    pub unverified: Vec<(u32, Unverified, u64)>,
}

impl Marks {
    pub fn read(state: &State, now: u32) -> Marks {
        let own = tally::of_shard(state);
        let gap = |(last, counter, hours): (u32, u8, u64)| {
            let mut causes = [
                Cause::Crash,
                Cause::HostLoss,
                Cause::NotCounted,
                Cause::DataLoss,
            ]
            .into_iter();
            let cause = causes.find(|cause| *cause as u8 == counter)?;
            Some(Gap {
                cause,
                first: (last + 1).saturating_sub(hours as u32),
                last,
            })
        };
        let mut gaps = Vec::from_iter(own.range(ALL_HOURS).filter_map(gap));
        let kept_from = kept_from(&own, now);
        if kept_from.is_none() {
            gaps.push(Gap {
                cause: Cause::NotCounted,
                first: 0,
                last: now,
            });
        }
        let unverified = [
            Unverified::Dropped,
            Unverified::FailedHandshake,
            Unverified::DroppedOfVerifiedClient,
        ]
        .into_iter()
        .flat_map(|kind| entries(&own, kind as u8).map(move |(hour, count)| (hour, kind, count)));
        Marks {
            kept_from: kept_from.unwrap_or(0),
            unverified: unverified.collect(),
            gaps,
        }
    }

    /// Whether the shard has counted every hook of this hour that it has stored.
    pub(super) fn is_complete(&self, hour: u32) -> bool {
        !self
            .gaps
            .iter()
            .any(|gap| gap.cause == Cause::NotCounted && hour <= gap.last)
    }
}

/// The hour and value of each entry of a counter.
fn entries(own: &Hourly, counter: u8) -> impl DoubleEndedIterator<Item = (u32, u64)> {
    own.range(ALL_HOURS)
        .filter(move |entry| entry.1 == counter)
        .map(|(hour, _, value)| (hour, value))
}

fn highest(own: &Hourly, counter: u8) -> u64 {
    entries(own, counter)
        .map(|(_, value)| value)
        .max()
        .unwrap_or(0)
}

/// The first hour whose counts are kept. A mark after `now` is ignored, because a wrong clock has written it.
fn kept_from(own: &Hourly, now: u32) -> Option<u32> {
    entries(own, KEPT_FROM)
        .map(|(hour, _)| hour)
        .rfind(|hour| *hour <= now)
}

pub(super) fn has_started(state: &State) -> bool {
    highest(&tally::of_shard(state), STARTS) > 0
}

/// Notes a start, and the hours that the previous run has left inexact. `is_new` means that the shard has no hooks from
/// before it kept counts. `is_lossy` means that a restore has probably lost hooks, in which case the cause is
/// `HostLoss`. A restore without such a loss is treated like a crash.
pub(super) fn start(state: &mut State, now: u32, incarnation: u32, is_new: bool, is_lossy: bool) {
    let own = tally::of_shard(state);
    let starts = highest(&own, STARTS);
    if starts == 0 && is_new {
        keep_from(state, now.saturating_sub(RETENTION_HOURS));
    }
    let cause = match highest(&own, INCARNATION) == u64::from(incarnation) || !is_lossy {
        true => (highest(&own, STOPS) < starts).then_some(Cause::Crash),
        false => Some(Cause::HostLoss),
    };
    let plausible = entries(&own, RUNNING).rfind(|(hour, _)| *hour <= now + DISTANCE_HOURS_MAX);
    let last_run = plausible.or_else(|| entries(&own, RUNNING).next_back());
    if let Some((cause, (hour, reach))) = cause.zip(last_run) {
        let end = match cause {
            Cause::Crash => now.min(hour + DISTANCE_HOURS_MAX),
            _ => now,
        };
        let hours = u64::from(end.abs_diff(hour)) + reach;
        tally::raise(state, end.max(hour), cause as u8, hours);
    }
    tally::raise(state, now, STARTS, starts + 1);
    tally::raise(state, now, INCARNATION, incarnation.into());
    run(state, now);
}

/// Notes that the node runs in the hour `now`. Call it in every hour, because it also repeats the marks that the
/// retention would otherwise delete.
pub(super) fn run(state: &mut State, now: u32) {
    let own = tally::of_shard(state);
    if kept_from(&own, now).is_none() {
        keep_from(state, now.saturating_sub(RETENTION_HOURS));
        tally::raise(state, now, Cause::NotCounted as u8, now.into());
    }
    for counter in [STARTS, INCARNATION] {
        tally::raise(state, now, counter, highest(&own, counter));
    }
    let oldest = state.table(TableId::QUARANTINE).iter().next();
    let oldest = oldest.and_then(|(id, _)| Some(tally::hour_of(HookId(id.try_into().ok()?))));
    tally::raise(
        state,
        now,
        RUNNING,
        u64::from(now.saturating_sub(oldest.unwrap_or(now))) + 1,
    );
}

pub(super) fn stop(state: &mut State, now: u32) {
    let starts = highest(&tally::of_shard(state), STARTS);
    tally::raise(state, now, STOPS, starts);
}

/// Notes that hooks of any age may have been lost in the hour `at`, together with their counts.
pub(super) fn data_loss(state: &mut State, at: u32) {
    tally::raise(state, at, Cause::DataLoss as u8, at.into());
}

pub(super) fn keep_from(state: &mut State, hour: u32) {
    tally::raise(state, hour, KEPT_FROM, 1);
}

/// Notes the sum of all differences, and returns the hour since which it has had this value.
pub(super) fn difference_since(state: &mut State, now: u32, sum: u64) -> u32 {
    let last = entries(&tally::of_shard(state), DIFFERENCE).next_back();
    match last {
        Some((hour, known)) if known == sum => hour,
        _ => {
            tally::raise(state, now, DIFFERENCE, sum);
            now
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const H: u32 = 500_000;

    fn gaps(state: &State, now: u32) -> Vec<(Cause, u32, u32)> {
        Marks::read(state, now)
            .gaps
            .iter()
            .map(|gap| (gap.cause, gap.first, gap.last))
            .collect()
    }

    #[test]
    fn only_a_crash_or_a_lossy_restore_leaves_a_gap() {
        let state = &mut State::new(0);
        start(state, H, 1, true, true);
        stop(state, H + 1);
        start(state, H + 1, 1, false, true);
        run(state, H + 5);
        assert_eq!(gaps(state, H + 5), []);
        start(state, H + 7, 1, false, true);
        stop(state, H + 7);
        start(state, H + 9, 2, false, true);
        stop(state, H + 9);
        start(state, H + 11, 3, false, false);
        assert_eq!(
            gaps(state, H + 11),
            [
                (Cause::Crash, H + 5, H + 7),
                (Cause::HostLoss, H + 7, H + 9)
            ]
        );
    }

    #[test]
    fn counting_begins_after_an_upgrade_and_after_a_wrong_clock() {
        let (upgraded, ahead) = (&mut State::new(0), &mut State::new(0));
        start(upgraded, H, 1, false, true);
        start(ahead, H + 10_000, 1, true, true);
        run(ahead, H);
        for state in [upgraded, ahead] {
            let marks = Marks::read(state, H);
            assert_eq!(marks.kept_from, H - RETENTION_HOURS);
            assert_eq!(
                [H, H + 1].map(|hour| marks.is_complete(hour)),
                [false, true]
            );
        }
    }
}
