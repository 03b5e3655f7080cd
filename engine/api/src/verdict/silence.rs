//! Finds the silences that all nodes share. Pure.
//!
//! A *silence* is a period longer than `expect_every_ms` in which a source received no hook. A load balancer may send
//! every hook to one node, so a silence on one node is a gap only where no other node received a hook either.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ankusa_runtime::gaps::{Cause, Gap, overlap, subtract};
use ankusa_runtime::names::SourceId;

use super::advice::own_step;
use super::missed::{describe, is_open};
use crate::{MissedEvents, MissedPeriod, Resend, WatchedSource};

/// The shared silences of the watched sources.
#[derive(Default)]
pub struct Silences {
    /// The silences that no operator has settled, by source.
    pub open: Vec<MissedEvents>,
    pub(super) settled: Vec<MissedEvents>,
}

/// What all nodes know about one source.
#[derive(Default)]
struct Activity {
    /// The periods in which some node received hooks of the source.
    receiving: Vec<Range<u64>>,
    /// The periods in which a lack of hooks is not reported as a silence: those in `receiving`, and the gaps with other
    /// causes, such as an outage, which are reported separately.
    active: Vec<Range<u64>>,
}

impl Activity {
    fn add(&mut self, node: &WatchedSource) {
        let receiving = node.receiving.as_ref().unwrap_or(&node.active);
        self.receiving
            .extend(receiving.iter().map(MissedPeriod::range));
        self.active
            .extend(node.active.iter().map(MissedPeriod::range));
    }

    /// Returns the parts of one node's silence that count as gaps. A hook on another node divides the silence, and each
    /// piece must exceed `expect_every_ms` by itself. A gap with another cause is only left out, so the times before
    /// and after it are added up.
    fn unexplained(&self, silence: Range<u64>, expect_every_ms: u64) -> Vec<Range<u64>> {
        let mut found = Vec::new();
        for shared in subtract(silence.clone(), self.receiving.clone()) {
            let parts = subtract(shared, self.active.clone());
            let length_ms: u64 = parts.iter().map(|part| part.end - part.start).sum();
            // If nothing was subtracted, the silence exceeded the limit that applied at the time. It stays a gap even
            // if the limit has been raised since.
            if parts.first() == Some(&silence) || length_ms > expect_every_ms {
                found.extend(parts);
            }
        }
        found
    }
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

/// The shared silences that overlap `period`. `watched` has one entry for each node and source.
pub fn of_all_nodes(watched: &[WatchedSource], period: &Range<u64>) -> Silences {
    let names = |own: &WatchedSource| SourceId::owned(&own.tenant, &own.source);
    let mut activity = BTreeMap::<_, Activity>::new();
    for own in watched {
        activity.entry(names(own)).or_default().add(own);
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
        let parts = own
            .silent
            .iter()
            .flat_map(|silence| activity[&names].unexplained(silence.range(), own.expect_every_ms));
        let gaps = parts
            .filter(|part| overlap(part, period))
            .map(|part| Gap::new(Cause::Silence, part));
        let (open, settled): (Vec<_>, Vec<_>) =
            gaps.partition(|gap| own.is_open(gap.period(), period));
        if !open.is_empty() {
            found.open.push(MissedEvents {
                continues: own.is_silent == Some(true) && !receiving.contains(&names),
                ..describe(&names, &open, Resend::Manual).with_advice(next_step.into())
            });
        }
        if !settled.is_empty() {
            found
                .settled
                .push(describe(&names, &settled, Resend::Manual).into_settled());
        }
    }
    found
}
