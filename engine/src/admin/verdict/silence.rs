//! Finds the silences that all nodes share, because a balancer may send every hook to one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::missed::{describe, is_open, own_step};
use crate::admin::api::{MissedEvents, MissedPeriod, Resend, WatchedSource};
use crate::platform::gaps::{Cause, Gap, overlap, subtract};
use crate::platform::names::SourceId;

#[derive(Default)]
pub(in crate::admin) struct Silences {
    pub(in crate::admin) open: Vec<MissedEvents>,
    pub(super) settled: Vec<MissedEvents>,
}

impl WatchedSource {
    pub(super) fn is_open(&self, silence: Range<u64>, period: &Range<u64>) -> bool {
        is_open(
            silence,
            period,
            &Vec::from_iter(self.settled.iter().map(MissedPeriod::range)),
        )
    }
}

pub(in crate::admin) fn of_all_nodes(watched: &[WatchedSource], period: &Range<u64>) -> Silences {
    let names = |own: &WatchedSource| SourceId::owned(&own.tenant, &own.source);
    let mut active = BTreeMap::<_, Vec<_>>::new();
    for own in watched {
        active
            .entry(names(own))
            .or_default()
            .extend(own.active.iter().map(MissedPeriod::range));
    }
    let next_step = own_step(Cause::Silence).unwrap_or_default();
    let receiving = BTreeSet::from_iter(
        watched
            .iter()
            .filter(|own| own.is_silent == Some(false))
            .map(names),
    );
    let mut found = Silences::default();
    for own in watched {
        let names = names(own);
        let mut gaps = Vec::new();
        for silence in own.silent.iter().map(MissedPeriod::range) {
            for part in subtract(silence.clone(), active[&names].clone()) {
                // A whole silence was too long at its time, even if the limit is now higher.
                let is_long = part == silence || part.end - part.start > own.expect_every_ms;
                gaps.extend(
                    (is_long && overlap(&part, period)).then(|| Gap::new(Cause::Silence, part)),
                );
            }
        }
        let (open, settled): (Vec<_>, Vec<_>) = gaps
            .into_iter()
            .partition(|gap| own.is_open(gap.period(), period));
        if !open.is_empty() {
            found.open.push(MissedEvents {
                continues: own.is_silent == Some(true) && !receiving.contains(&names),
                ..describe(&names, &open, Resend::Manual, next_step)
            });
        }
        if !settled.is_empty() {
            found
                .settled
                .push(describe(&names, &settled, Resend::Manual, ""));
        }
    }
    found
}
