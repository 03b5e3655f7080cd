//! Finds the silences that all nodes share, because a balancer may send every hook to one of them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::missed::{describe, own_step};
use crate::admin::api::{MissedEvents, MissedPeriod, Resend, WatchedSource};
use crate::platform::gaps::{Cause, Gap, overlap, subtract};
use crate::platform::names::SourceId;

pub(super) fn of_all_nodes(watched: &[WatchedSource], period: &Range<u64>) -> Vec<MissedEvents> {
    let names = |own: &WatchedSource| SourceId::owned(&own.tenant, &own.source);
    let mut active = BTreeMap::<_, Vec<_>>::new();
    for own in watched {
        active
            .entry(names(own))
            .or_default()
            .extend(own.active.iter().map(MissedPeriod::range));
    }
    let next_step = own_step(Cause::Silence).unwrap_or_default();
    let mut found = Vec::new();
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
        if !gaps.is_empty() {
            found.push(describe(&names, &gaps, Resend::Manual, next_step));
        }
    }
    found
}
