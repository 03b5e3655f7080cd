//! Adds up counts, and compares what entered a sink with what ended or is still stored.
//!
//! Every delivery that has entered a sink must have ended, or still be stored. The amount by which an hour's counts
//! break that rule is its *difference*. For a source, the difference is the number of hooks that were acknowledged but
//! not stored. Both are 0 unless hooks or counts were lost.
//!
//! Hours are numbered from 1970. `marks` are a shard's notes on which hours are inexact. This file does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ankusa_cores::ingest::{ACKNOWLEDGED, EXPIRED_STRAY, REFUSAL_MINUTES, REFUSED, Unverified};
use ankusa_delivery::End;
use ankusa_jobs::replay::Wanted;
use ankusa_runtime::gaps::Record;
use ankusa_runtime::names::{SinkId, SourceId};
use ankusa_wal::state::tally::{
    ACCEPTED, CALLER, DAMAGED, DEAD, ENDED, REPLAYED, TAKEN_OVER, WAITING,
};

use super::marks::{Cause, Gap, Marks};
use super::{Rows, refusals};

/// The counter of the hooks or deliveries that a repair removed as damaged and then stored again. They were counted
/// both as `DAMAGED` and a second time as `ACCEPTED`, so `cancel_restored` subtracts them from both.
pub(super) const RESTORED: u8 = REFUSED + 1;

const COUNTERS: usize = EXPIRED_STRAY as usize + 1;

/// The values of all counters of a source or sink, over some hours.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    by_counter: [u64; COUNTERS],
    /// The hooks or deliveries that are unaccounted for. The amount is computed for each hour and shard and then
    /// added up, so that a surplus and a shortfall do not cancel out.
    pub difference: u64,
}

/// Which counts to read.
#[derive(Clone)]
pub struct Scope {
    /// The hours to add up, counted from 1970.
    pub hours: Range<u32>,
    /// The tenant, source and sink to which the counts are limited.
    pub wanted: Wanted,
}

/// The counts within a [`Scope`], added up over shards.
#[derive(Default)]
pub struct Sum {
    /// The counts by `tenant/source` and sink name. The source's own counts have an empty sink name.
    pub rows: BTreeMap<(String, String), Counts>,
    /// For each hour, the total of all sources and the total of all sinks, in this order.
    pub hours: BTreeMap<u32, [Counts; 2]>,
    /// The hours with inexact counts, also those outside the scope. See [`Sum::gaps_in`].
    pub gaps: BTreeSet<Gap>,
    /// The first hour for which every shard still has its counts.
    pub kept_from: u32,
    /// The total of all sinks for the hours before the scope. Only its `WAITING` and `DEAD` counters are complete,
    /// because the other counters of those hours may not have been read.
    pub older: Counts,
    /// The periods in which a provider's events may not have been stored, including those before the scope. It has only
    /// the periods that can be read from the counts. They are unrelated to `gaps`, which is about the accuracy of the
    /// counts.
    pub record: Record,
    /// The requests and connections that ended before they could be verified, by kind.
    pub unverified: BTreeMap<Unverified, u64>,
}

impl Default for Counts {
    fn default() -> Counts {
        Counts {
            by_counter: [0; COUNTERS],
            difference: 0,
        }
    }
}

impl Counts {
    /// The value of a counter, such as `tally::ACCEPTED`. Panics if the number is above that of the last counter.
    pub fn get(&self, counter: u8) -> u64 {
        self.by_counter[usize::from(counter)]
    }

    /// How many deliveries have ended in this way.
    pub fn ended(&self, end: End) -> u64 {
        self.get(end.counter())
    }

    /// Adds each counter of `other`, and its difference.
    pub fn add(&mut self, other: &Counts) {
        for (own, other) in self.by_counter.iter_mut().zip(other.by_counter) {
            *own += other;
        }
        self.difference += other.difference;
    }

    fn cancel_restored(&mut self, is_sink: bool) {
        let most = self.get(if is_sink { DAMAGED } else { ACCEPTED });
        let restored = self.get(RESTORED).min(most);
        for counter in [ACCEPTED, DAMAGED] {
            self.by_counter[usize::from(counter)] = self.get(counter).saturating_sub(restored);
        }
    }

    /// Returns the difference of these counts, which must be those of one hour in one shard.
    fn compare(&self, is_sink: bool) -> u64 {
        if !is_sink {
            // Only a shortfall of stored hooks is a difference, because a hook can be stored without being
            // acknowledged.
            return self.get(ACKNOWLEDGED).saturating_sub(self.get(ACCEPTED));
        }
        let entered: u64 = [ACCEPTED, REPLAYED, TAKEN_OVER]
            .map(|counter| self.get(counter))
            .iter()
            .sum();
        // The counters in this range are the ways in which a delivery can end. `Filtered` is left out, because a hook
        // that the sink's filter skips never enters the sink.
        let ends = (ENDED..CALLER).filter(|counter| *counter != End::Filtered.counter());
        entered.abs_diff(
            ends.chain([WAITING, DEAD, DAMAGED])
                .map(|counter| self.get(counter))
                .sum(),
        )
    }
}

impl Scope {
    pub(super) fn all() -> Scope {
        Scope {
            hours: 0..u32::MAX,
            wanted: Wanted::default(),
        }
    }

    /// Whether the scope includes this sink. An empty sink name stands for the counts of the source itself.
    pub fn has(&self, names: SinkId<&[u8]>) -> bool {
        let is = |wanted: &Option<String>, name| {
            wanted.as_ref().is_none_or(|own| own.as_bytes() == name)
        };
        !names.source.is_empty()
            && is(&self.wanted.tenant, names.tenant)
            && is(&self.wanted.source, names.source)
            && (names.sink.is_empty() || is(&self.wanted.sink, names.sink))
    }
}

impl Sum {
    /// Adds what a shard has noted about itself. Call it once for each shard.
    pub fn add_marks(&mut self, scope: &Scope, marks: &Marks) {
        for (hour, kind, count) in &marks.unverified {
            if scope.hours.contains(hour) {
                *self.unverified.entry(*kind).or_default() += count;
            }
        }
        self.gaps.extend(&marks.gaps);
        self.kept_from = self.kept_from.max(marks.kept_from);
    }

    /// Adds the rows of a shard with these `marks`.
    pub fn add(&mut self, scope: &Scope, marks: &Marks, rows: &Rows) {
        for (names @ SinkId { tenant, source, .. }, entries) in rows {
            if !scope.has(names.map(String::as_bytes)) {
                continue;
            }
            let mut total = None;
            for of_hour in entries.chunk_by(|a, b| a.0 == b.0) {
                let (hour, mut counts) = (of_hour[0].0, Counts::default());
                for &(_, counter, value) in of_hour {
                    if counter == REFUSAL_MINUTES {
                        for gap in refusals::gaps(hour, value) {
                            self.record.add(Some(SourceId::new(tenant, source)), gap);
                        }
                    } else if let Some(count) = counts.by_counter.get_mut(usize::from(counter)) {
                        *count += value;
                    }
                }
                if hour < marks.kept_from.max(scope.hours.start) {
                    if !names.sink.is_empty() {
                        self.older.add(&counts);
                    }
                    continue;
                }
                if hour >= scope.hours.end {
                    continue;
                }
                if marks.is_complete(hour) {
                    counts.difference = counts.compare(!names.sink.is_empty());
                }
                counts.cancel_restored(!names.sink.is_empty());
                if counts.get(DAMAGED) > 0 {
                    self.gaps.insert(Gap {
                        cause: Cause::DataLoss,
                        first: hour,
                        last: hour,
                    });
                }
                self.hours.entry(hour).or_default()[usize::from(!names.sink.is_empty())]
                    .add(&counts);
                total.get_or_insert_with(Counts::default).add(&counts);
            }
            if let Some(total) = total {
                self.rows
                    .entry((format!("{tenant}/{source}"), names.sink.clone()))
                    .or_default()
                    .add(&total);
            }
        }
    }

    /// The gaps within `hours`. Those of one cause that touch are joined.
    pub fn gaps_in(&self, hours: &Range<u32>) -> Vec<Gap> {
        let mut all = Vec::<Gap>::new();
        for gap in self
            .gaps
            .iter()
            .filter(|gap| gap.last >= hours.start && gap.first < hours.end)
        {
            let (first, last) = (gap.first.max(hours.start), gap.last.min(hours.end - 1));
            match all.last_mut() {
                Some(open) if open.cause == gap.cause && first <= open.last + 1 => {
                    open.last = open.last.max(last)
                }
                _ => all.push(Gap {
                    first,
                    last,
                    ..*gap
                }),
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_of_the_whole_node_are_limited_to_the_period() {
        let state = &mut ankusa_wal::State::new(0);
        for (hour, kind) in [
            (4, Unverified::Dropped),
            (5, Unverified::Dropped),
            (6, Unverified::Dropped),
            (6, Unverified::FailedHandshake),
        ] {
            ankusa_wal::state::tally::raise(state, hour, kind as u8, 3);
        }
        let mut sum = Sum::default();
        sum.add_marks(
            &Scope {
                hours: 5..7,
                ..Scope::all()
            },
            &Marks::read(state, 6),
        );
        assert_eq!(
            Vec::from_iter(sum.unverified),
            [(Unverified::Dropped, 6), (Unverified::FailedHandshake, 3)]
        );
    }

    #[test]
    fn a_difference_is_never_balanced_by_another_hour() {
        let filtered = End::Filtered.counter();
        let cases: [(&str, &[_], u64); 7] = [
            (
                "app",
                &[
                    (5, ACCEPTED, 3),
                    (5, REPLAYED, 1),
                    (5, ENDED, 2),
                    (5, DEAD, 2),
                    (5, filtered, 9),
                ],
                0,
            ),
            ("app", &[(5, ACCEPTED, 3), (5, ENDED, 2)], 1),
            ("app", &[(5, ACCEPTED, 1), (6, ENDED, 1)], 2),
            // Before the counts began, and in a crash's hour.
            ("app", &[(3, WAITING, 7)], 0),
            ("app", &[(4, WAITING, 7)], 7),
            ("", &[(5, ACCEPTED, 2), (5, ACKNOWLEDGED, 3)], 1),
            ("", &[(5, ACCEPTED, 3), (5, ACKNOWLEDGED, 2)], 0),
        ];
        let gaps = [(Cause::NotCounted, 3), (Cause::Crash, 4)].map(|(cause, last)| Gap {
            cause,
            first: 0,
            last,
        });
        let marks = Marks {
            kept_from: 1,
            gaps: gaps.into(),
            ..Marks::default()
        };
        for (sink, entries, difference) in cases {
            let mut sum = Sum::default();
            sum.add(
                &Scope::all(),
                &marks,
                &vec![(SinkId::owned("t", "s", sink), entries.to_vec())],
            );
            assert_eq!(
                sum.rows[&("t/s".into(), sink.into())].difference,
                difference,
                "{entries:?}"
            );
        }
    }
}
