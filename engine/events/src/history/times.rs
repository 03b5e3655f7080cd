//! A set of milliseconds, which limits a scan to the times at which it can find something.
//!
//! A hook's id begins with its time of receipt, so a set of times also selects ids. This file does no I/O.

use ankusa_jobs::scan::dead_letters::received_ms;
use ankusa_wal::HookId;

use crate::archive::layout::Period;

/// The lowest id of a millisecond.
pub(crate) fn first_id(ms: u64) -> HookId {
    HookId((u128::from(ms.min((1 << 48) - 1)) << 80).to_be_bytes())
}

pub(crate) fn time(id: HookId) -> u64 {
    received_ms(&id.0)
}

/// Ascending periods, with a gap between any two.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Times(Vec<[u64; 2]>);

impl FromIterator<Period> for Times {
    fn from_iter<I: IntoIterator<Item = Period>>(periods: I) -> Times {
        let periods = periods.into_iter().filter(|period| !period.is_empty());
        let mut all = Vec::from_iter(periods.map(|period| [*period.start(), *period.end()]));
        all.sort();
        all.dedup_by(|later, earlier| {
            let touches = later[0] <= earlier[1].saturating_add(1);
            if touches {
                earlier[1] = earlier[1].max(later[1]);
            }
            touches
        });
        Times(all)
    }
}

impl Times {
    pub(crate) fn of_ids(ids: impl IntoIterator<Item = HookId>) -> Times {
        ids.into_iter().map(|id| time(id)..=time(id)).collect()
    }

    /// From the first time to the last.
    pub(crate) fn span(&self) -> Option<Period> {
        Some(self.0.first()?[0]..=self.0.last()?[1])
    }

    /// The parts that are in `period`.
    pub(crate) fn within(&self, period: Period) -> impl DoubleEndedIterator<Item = Period> {
        let (first, last) = period.into_inner();
        let rest = &self.0[self.0.partition_point(|own| own[1] < first)..];
        let overlapping = &rest[..rest.partition_point(|own| own[0] <= last)];
        overlapping
            .iter()
            .map(move |own| own[0].max(first)..=own[1].min(last))
    }

    pub(crate) fn latest_in(&self, period: Period) -> Option<u64> {
        self.within(period).next_back().map(|own| *own.end())
    }

    pub(crate) fn contains(&self, ms: u64) -> bool {
        self.latest_in(ms..=ms).is_some()
    }
}
